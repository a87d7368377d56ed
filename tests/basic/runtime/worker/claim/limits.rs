//! Paused, limited and full queues, seen by workers and producers.

use std::time::Duration;

use dtq::EnqueueError;
use dtq::prelude::*;
use dtq::store::{ClaimKind, WaitRequest};
use dtq::types::Status;
use dtq::types::limits::{Limit, LimitChanges};
use dtq_tests::{DEFAULT, Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, queue};

/// The queue of the limited task. Only the workers of this test read it, so the limit affects no other test.
const NARROW: &str = "narrow";

/// At most two of these run at once, across all workers.
#[dtq::task(queue = "narrow", concurrency = 2)]
async fn narrow(#[state] probe: &Probe) {
    probe.note("narrow");
    probe.inside(probe.gate()).await;
}

#[dtq::task(aliases = ["wide_before"])]
async fn wide(#[state] probe: &Probe) {
    probe.note("wide");
}

/// Polls so rarely that only a notification helps.
fn sleepy() -> dtq::WorkerConfig {
    let mut config = WorkerFixture::config().queues([queue(DEFAULT), queue(NARROW)]);
    config.poll = Duration::from_secs(600);
    config
}

async fn a_paused_queue_starts_nothing_and_continues_at_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    assert!(fixture.client.queue(DEFAULT).pause("a release").await.unwrap());
    let worker = fixture.worker_with(sleepy()).await;
    let handle = wide::enqueue().on(&fixture.client).await.unwrap();
    // Long enough for a worker that is not idle.
    let wait = WaitRequest {
        kind: ClaimKind::Tasks,
        queues: vec![queue("other")],
        timeout: Duration::from_millis(200),
        unknown: Vec::new(),
    };
    w.store().wait(wait).await.unwrap();
    assert_eq!((handle.status().await.unwrap(), fixture.probe.notes()), (Some(Status::Queued), vec![]));
    assert!(fixture.client.queue(DEFAULT).resume("it is out").await.unwrap());
    handle.result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

async fn a_declared_limit_holds_over_all_workers_and_others_continue(w: &World) {
    let fixture = WorkerFixture::new(w);
    let workers = [fixture.worker_with(sleepy()).await, fixture.worker_with(sleepy()).await];
    let narrows = narrow::enqueue_many((0..6).map(|_| ())).on(&fixture.client).await.unwrap();
    let wide = wide::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("narrow", 2).await;
    wide.result(TIMEOUT).await.unwrap();
    let limits = fixture.client.queue(NARROW).limits().await.unwrap();
    let [task] = &limits.tasks[..] else { panic!("{limits:?}") };
    assert_eq!((task.task.as_str(), task.declared_concurrency, task.concurrency_override), ("narrow", Some(2), None));
    assert_eq!((task.running, limits.depth), (2, 4));
    fixture.probe.open(6);
    for handle in &narrows {
        handle.result(TIMEOUT).await.unwrap();
    }
    assert_eq!((fixture.probe.count("narrow"), fixture.probe.most_inside()), (6, 2));
    for worker in workers {
        worker.stop().await;
    }
}

async fn what_is_set_by_hand_outlives_the_workers(w: &World) {
    let fixture = WorkerFixture::new(w);
    let changes = LimitChanges::new().task_concurrency("narrow", 1);
    fixture.client.queue(NARROW).set_limits(changes, "the other side is slow").await.unwrap();
    let first = fixture.worker_with(sleepy()).await;
    first.stop().await;
    let second = fixture.worker_with(sleepy()).await;
    let narrows = narrow::enqueue_many((0..3).map(|_| ())).on(&fixture.client).await.unwrap();
    fixture.probe.open(3);
    for handle in &narrows {
        handle.result(TIMEOUT).await.unwrap();
    }
    assert_eq!(fixture.probe.most_inside(), 1);
    let limits = fixture.client.queue(NARROW).limits().await.unwrap();
    assert_eq!(limits.tasks[0].concurrency_override, Some(Limit::AtMost(1)));
    second.stop().await;
}

async fn a_limit_that_no_version_declares_any_more_ends(w: &World) {
    let fixture = WorkerFixture::new(w);
    w.declare_limit("wide", Some(1)).await;
    w.declare_limit("wide_before", Some(1)).await;
    assert_eq!(w.limits().await.tasks.len(), 2);
    let worker = fixture.worker().await;
    eventually("nothing is limited", || async { w.limits().await.tasks.is_empty().then_some(()) }).await;
    worker.stop().await;
}

async fn a_full_queue_is_an_error_that_says_what_to_do(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.client.queue(DEFAULT).set_limits(LimitChanges::new().depth(2), "a small disk").await.unwrap();
    wide::enqueue().on(&fixture.client).await.unwrap();
    let mut call = wide::enqueue().idempotency_key("k").on(&fixture.client);
    let first = (&mut call).await.unwrap();
    let error = wide::enqueue().on(&fixture.client).await.unwrap_err();
    let EnqueueError::QueueFull { queue: name, depth, limit, enqueued: accepted } = &error else { panic!("{error:?}") };
    assert_eq!((name, *depth, *limit, accepted.len()), (&queue(DEFAULT), 2, 2, 0));
    let expected = "queue \"default\" is full: its backlog is 2 and its depth limit is 2; try again later, or raise \
         the limit with Queue::set_limits";
    assert_eq!(error.to_string(), expected);
    // A call with a known key does not need space in the queue.
    let again = (&mut call).await.unwrap_err();
    assert!(matches!(&again, EnqueueError::InProgress { id, .. } if id == first.id()), "{again:?}");
}

async fn a_large_batch_reports_what_of_it_was_accepted(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.client.queue(DEFAULT).set_limits(LimitChanges::new().depth(200), "a small disk").await.unwrap();
    let mut calls = wide::enqueue_many((0..256).map(|_| ())).on(&fixture.client);
    let error = (&mut calls).await.unwrap_err();
    let EnqueueError::QueueFull { enqueued: accepted, .. } = &error else { panic!("{error:?}") };
    assert_eq!((accepted.len(), w.stats().await.queued), (200, 200));
    assert!(error.to_string().ends_with("(this call enqueued 200 of its tasks)"), "{error}");
    fixture.client.queue(DEFAULT).set_limits(LimitChanges::new().depth(300), "a larger disk").await.unwrap();
    let answers = calls.enqueue_each().await.unwrap();
    assert_eq!((answers.len(), w.stats().await.queued), (256, 300));
    let taken = |answer: &Result<Handle<()>, _>| answer.as_ref().is_ok_and(|handle| !accepted.contains(handle.id()));
    assert!(answers[..100].iter().all(taken) && answers[100..].iter().all(Result::is_err), "each call has its answer");
}

async fn a_task_name_that_no_task_can_have_is_refused(w: &World) {
    let fixture = WorkerFixture::new(w);
    let changes = LimitChanges::new().task_concurrency("no name", 1);
    let error = fixture.client.queue(DEFAULT).set_limits(changes, "x").await.unwrap_err();
    assert!(error.is_call_specific() && error.to_string().contains("task name \"no name\""), "{error}");
}

on_all_stores! {
    a_paused_queue_starts_nothing_and_continues_at_once,
    a_declared_limit_holds_over_all_workers_and_others_continue,
    what_is_set_by_hand_outlives_the_workers,
    a_limit_that_no_version_declares_any_more_ends,
    a_full_queue_is_an_error_that_says_what_to_do,
    a_large_batch_reports_what_of_it_was_accepted,
    a_task_name_that_no_task_can_have_is_refused,
}
