//! Waiting for results.

use std::time::Duration;

use dtq::ResultError;
use dtq::prelude::*;
use dtq::types::{ErrorKind, Status};
use dtq_tests::{
    DEFAULT, Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, promptly, queue, unknown_id,
};

#[dtq::task]
async fn answers_late(#[state] probe: &Probe, n: u64) -> u64 {
    probe.gate().await;
    n
}

#[dtq::task]
pub(crate) async fn answers_at_once() {}

/// Ends in each way in which an attempt can end.
#[dtq::task(max_attempts = 1)]
async fn ends_badly(how: String) -> Result<u32, TaskError> {
    match how.as_str() {
        "permanent" => Err(TaskError::permanent("no such account")),
        "panic" => panic!("in the handler"),
        "timeout" => std::future::pending().await,
        "drop" => Ok(0),
        _ => Err(TaskError::new("the other side hung up")),
    }
}

async fn errors_come_back_by_kind(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let ends = [
        ("error", ErrorKind::Error, "the other side hung up"),
        ("permanent", ErrorKind::Permanent, "no such account"),
        ("panic", ErrorKind::Panic, "in the handler"),
        ("timeout", ErrorKind::Timeout, "ran longer than its timeout of 50ms"),
    ];
    for (how, kind, words) in ends {
        let call = ends_badly::enqueue(how.into()).timeout(Duration::from_millis(50));
        let error = call.on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap_err();
        assert_eq!((error.kind(), error.status()), (Some(kind), Some(Status::DeadLettered)));
        assert!(error.failure().unwrap().message.contains(words), "{error}");
    }
    worker.stop().await;
}

async fn a_result_that_is_not_kept_and_an_unknown_one_are_different_errors(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = answers_late::enqueue(7).retention(Duration::ZERO).on(&fixture.client).await.unwrap();
    let waiter = tokio::spawn({
        let handle = handle.clone();
        async move { handle.result(TIMEOUT).await }
    });
    let _ = handle.result(Duration::from_millis(300)).await;
    fixture.probe.open(1);
    let error = promptly("the waiter wakes", waiter).await.unwrap().unwrap_err();
    assert!(matches!(error, ResultError::ResultExpired { .. }), "{error}");
    assert_eq!(error.status(), Some(Status::Succeeded));
    worker.stop().await;
}

async fn a_result_that_does_not_come_in_time_is_an_error_and_the_task_continues(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = answers_late::enqueue(7).on(&fixture.client).await.unwrap();
    let error = handle.result(Duration::from_millis(30)).await.unwrap_err();
    assert!(matches!(error, ResultError::Timeout { .. }), "{error:?}");
    assert!(error.to_string().contains("did not finish within 30ms"), "{error}");
    assert!(matches!(handle.result(Duration::ZERO).await, Err(ResultError::Timeout { .. })));
    fixture.probe.open(1);
    assert_eq!(promptly("the result", handle.result(Duration::MAX)).await.unwrap(), 7);
    worker.stop().await;
}

async fn a_result_of_another_type_and_of_an_unknown_task_are_errors(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = answers_late::enqueue(7).on(&fixture.client).await.unwrap();
    fixture.probe.open(1);
    handle.result(TIMEOUT).await.unwrap();
    let wrong = fixture.client.handle::<Vec<String>>(handle.id().clone());
    let error = wrong.result(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, ResultError::Undecodable { .. }), "{error:?}");
    let unknown = fixture.client.handle::<u64>(unknown_id(DEFAULT));
    let error = unknown.result(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, ResultError::NotFound { .. }), "{error:?}");
    worker.stop().await;
}

async fn a_result_is_kept_for_its_retention(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = answers_late::enqueue(7).retention(Duration::from_secs(600)).on(&fixture.client).await.unwrap();
    fixture.probe.open(1);
    handle.result(TIMEOUT).await.unwrap();
    w.advance(Duration::from_secs(500));
    handle.result(TIMEOUT).await.unwrap();
    w.advance(Duration::from_secs(101));
    // A client that has seen the end by now gets the result, too.
    assert!(matches!(
        handle.result(TIMEOUT).await,
        Err(ResultError::NotFound { .. } | ResultError::ResultExpired { .. })
    ));
    worker.stop().await;
}

async fn waiting_clients_get_the_end_of_a_task_without_retention(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = answers_late::enqueue(7).retention(Duration::ZERO).on(&fixture.client).await.unwrap();
    let waiter = tokio::spawn({
        let handle = fixture.client.handle::<()>(handle.id().clone());
        async move { handle.result(TIMEOUT).await }
    });
    // The client has checked the status at least once, because another client's timeout has passed.
    let _ = handle.result(Duration::from_millis(300)).await;
    fixture.probe.open(1);
    let answer = promptly("the waiter wakes", waiter).await.unwrap();
    // Its result is deleted, but the client knows how it ended. For a unit result, that is enough.
    answer.unwrap();
    assert_eq!(handle.status().await.unwrap(), None);
    worker.stop().await;
}

async fn a_hundred_waiting_clients_all_get_their_result(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(100)).await;
    let handles = answers_late::enqueue_many(0..100).on(&fixture.client).await.unwrap();
    let waiters: Vec<_> =
        handles.into_iter().map(|handle| tokio::spawn(async move { handle.result(TIMEOUT).await })).collect();
    fixture.probe.open(100);
    for (n, waiter) in waiters.into_iter().enumerate() {
        assert_eq!(promptly("a waiter wakes", waiter).await.unwrap().unwrap(), n as u64);
    }
    worker.stop().await;
}

async fn a_hundred_clients_that_wait_for_one_task_all_get_its_result(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = answers_late::enqueue(7).on(&fixture.client).await.unwrap();
    let waiters: Vec<_> = (0..100)
        .map(|_| {
            let handle = handle.clone();
            tokio::spawn(async move { handle.result(TIMEOUT).await })
        })
        .collect();
    fixture.probe.open(1);
    for waiter in waiters {
        assert_eq!(promptly("a waiter wakes", waiter).await.unwrap().unwrap(), 7);
    }
    worker.stop().await;
}

async fn clients_that_wait_in_another_queue_get_their_result_too(w: &World) {
    let fixture = WorkerFixture::new(w);
    let first = answers_late::enqueue(1).on(&fixture.client).await.unwrap();
    let waiter = tokio::spawn(async move { first.result(TIMEOUT).await });
    let second = answers_at_once::enqueue().queue("second").on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().queues([queue(DEFAULT), queue("second")])).await;
    second.result(TIMEOUT).await.unwrap();
    fixture.probe.open(1);
    assert_eq!(promptly("the first one returns", waiter).await.unwrap().unwrap(), 1);
    assert_eq!(second.status().await.unwrap(), Some(Status::Succeeded));
    worker.stop().await;
}

#[dtq::task]
async fn never_started(n: u64) -> u64 {
    n
}

/// On a busy machine, the store may answer too late for the error to have a status.
async fn timeout_with_status(handle: &Handle<u64>) -> ResultError {
    eventually("the store answers in time", || async {
        let error = handle.result(Duration::ZERO).await.unwrap_err();
        (!matches!(error, ResultError::Timeout { status: None, .. })).then_some(error)
    })
    .await
}

async fn a_timeout_says_that_the_task_waits_for_a_worker(w: &World) {
    let fixture = WorkerFixture::new(w);
    let queued = never_started::enqueue(1).on(&fixture.client).await.unwrap();
    let error = timeout_with_status(&queued).await;
    assert!(matches!(error, ResultError::Timeout { status: Some(Status::Queued), .. }), "{error:?}");
    assert!(error.to_string().contains("it is waiting for a worker"), "{error}");
    let delayed = never_started::enqueue(2).delay(Duration::from_secs(60)).on(&fixture.client).await.unwrap();
    let error = timeout_with_status(&delayed).await;
    assert!(error.to_string().ends_with("it is not due yet"), "{error}");
}

on_all_stores! {
    errors_come_back_by_kind,
    a_result_that_is_not_kept_and_an_unknown_one_are_different_errors,
    a_result_that_does_not_come_in_time_is_an_error_and_the_task_continues,
    a_result_of_another_type_and_of_an_unknown_task_are_errors,
    a_result_is_kept_for_its_retention,
    waiting_clients_get_the_end_of_a_task_without_retention,
    a_hundred_waiting_clients_all_get_their_result,
    a_hundred_clients_that_wait_for_one_task_all_get_its_result,
    clients_that_wait_in_another_queue_get_their_result_too,
    a_timeout_says_that_the_task_waits_for_a_worker,
}

#[cfg(feature = "standard")]
mod redis_only {
    use dtq_tests::{commands_sent, eventually, lasting};

    use super::*;
    use crate::handler::functions::gives_seven;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_thousand_waiting_clients_share_one_connection_and_do_not_poll() {
        const MANY: u64 = 1000;
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let handles = answers_late::enqueue_many(0..MANY).on(&fixture.client).await.unwrap();
        let waiters: Vec<_> =
            handles.into_iter().map(|handle| tokio::spawn(async move { handle.result(10 * TIMEOUT).await })).collect();
        eventually("each client has read its task", || async { (commands_sent(&w, "fcall") >= MANY).then_some(()) })
            .await;
        lasting(Duration::from_secs(2)).await;
        // A client reads its task once more when the shared reader has found the end of the event log.
        let calls = commands_sent(&w, "fcall");
        assert!(calls <= 2 * MANY + 20, "no client polls: {calls} calls");
        // The server may still count the connection of an earlier question.
        eventually("one connection is for all calls, one waits, and one asks this question", || async {
            let info = w.server().command::<String>(&["INFO", "clients"]);
            ["blocked_clients:1\r", "connected_clients:3\r"].iter().all(|line| info.contains(line)).then_some(())
        })
        .await;
        // The worker has its own client.
        let apart =
            WorkerFixture { client: Client::with_store(w.second_store().await), probe: fixture.probe.clone(), w: &w };
        let worker = apart.worker_with(WorkerFixture::config().concurrency(1000)).await;
        fixture.probe.open(usize::try_from(MANY).unwrap());
        for (n, waiter) in waiters.into_iter().enumerate() {
            assert_eq!(promptly("a waiter wakes", waiter).await.unwrap().unwrap(), n as u64);
        }
        worker.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_that_does_not_reply_does_not_hold_a_waiter_past_its_timeout() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let handle = gives_seven::enqueue().on(&fixture.client).await.unwrap();
        w.server().pause();
        // The store's own time limit is longer than that of `promptly`.
        let error = promptly("the wait", handle.result(Duration::from_millis(300))).await.unwrap_err();
        assert!(matches!(error, ResultError::Timeout { .. }), "{error}");
    }
}
