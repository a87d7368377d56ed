//! The order in which the server writes the end of an attempt.

use std::time::Duration;

use dtq::store::{ClaimKind, Settlement, Transition};
use dtq::types::Status;
use dtq_tests::{LEASE, Monitor, TaskBuilder, World, failure, task};

use super::key_lifetimes::{copy_entry, retried};

/// What a command writes for the end of a task; `None` for data of the whole queue: counters, notifications, reads.
fn step(line: &str) -> Option<&'static str> {
    let mut words = line.split('"').skip(1).step_by(2);
    let name = words.next()?.to_uppercase();
    let key = words.next()?;
    let speaks_of = |part: &str| key.contains(part);
    match name.as_str() {
        "SET" | "PEXPIRE" | "DEL" if speaks_of(":idempotency:") => Some("idempotency key"),
        "SET" | "DEL" if speaks_of(":unique:") => Some("unique key"),
        "SET" | "HSET" if speaks_of(":done:") => Some("record"),
        "HSET" if speaks_of(":tasks") => Some("record"),
        "XADD" if speaks_of(":dead") => Some("dead letter"),
        "XADD" if speaks_of(":events") => Some("event"),
        "XADD" if speaks_of(":p") => Some("entry"),
        // `due:urgent` is only a hint.
        "ZADD" if speaks_of(":due") && !speaks_of(":due:urgent") => Some("due time"),
        "XACK" => Some("XACK"),
        "XDEL" => Some("XDEL"),
        _ => None,
    }
}

/// What the server wrote for the end of a task while `act` ran.
pub(super) async fn written(w: &World, act: impl AsyncFnOnce()) -> Vec<&'static str> {
    let mut monitor = Monitor::start(w.server());
    act().await;
    let seen = monitor.seen(w.server());
    seen.iter().filter_map(|line| step(line)).collect()
}

/// The same for the settlement of this task.
async fn settled(task: TaskBuilder, transition: Transition) -> Vec<&'static str> {
    let w = World::redis().await;
    let held = w.running(task).await;
    written(&w, async || {
        w.settle(&held, transition).await;
    })
    .await
}

fn failed() -> Transition {
    Transition::Failed { failure: failure("x") }
}

fn retry() -> Transition {
    Transition::Retry { delay: Duration::from_secs(60), failure: failure("x") }
}

#[tokio::test]
async fn raw_keys_write_order_of_a_success_with_a_result() {
    let steps = settled(task("a"), Transition::Succeeded { result: Some("1".into()) }).await;
    assert_eq!(steps, ["record", "event", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_success_without_a_result() {
    let steps = settled(task("a"), Transition::Succeeded { result: None }).await;
    assert_eq!(steps, ["record", "event", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_success_that_is_not_kept() {
    let steps = settled(task("a").retention(Duration::ZERO), Transition::Succeeded { result: Some("1".into()) }).await;
    assert_eq!(steps, ["event", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_retry() {
    assert_eq!(settled(task("a"), retry()).await, ["record", "event", "due time", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_snooze() {
    let steps = settled(task("a"), Transition::Snooze { delay: Duration::from_secs(60) }).await;
    assert_eq!(steps, ["record", "event", "due time", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_failure_with_a_dead_letter() {
    assert_eq!(settled(task("a"), failed()).await, ["dead letter", "record", "event", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_failure_without_a_dead_letter() {
    assert_eq!(settled(task("a").no_dead_letter(), failed()).await, ["record", "event", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_cancellation_by_the_handler() {
    let steps = settled(task("a"), Transition::Cancelled { reason: "moot".into() }).await;
    assert_eq!(steps, ["record", "event", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_cancellation_that_is_obeyed() {
    for transition in [Transition::Cancelled { reason: "withdrawn".into() }, retry(), Transition::Release] {
        let w = World::redis().await;
        let held = w.running(task("a")).await;
        w.cancel(&held.lease.task_id).await;
        let steps = written(&w, async || w.settle_to(&held, transition.clone(), Status::Cancelled).await).await;
        assert_eq!(steps, ["record", "event", "XACK", "XDEL"], "{transition:?}");
    }
}

#[tokio::test]
async fn raw_keys_write_order_of_a_release() {
    let steps = settled(task("a"), Transition::Release).await;
    assert_eq!(steps, ["entry", "record", "event", "XACK", "XDEL"], "the new entry is there before the old one goes");
}

#[tokio::test]
async fn raw_keys_write_order_of_an_expiry() {
    let w = World::redis().await;
    w.enqueue(task("a").ttl(Duration::from_secs(30))).await;
    w.advance(Duration::from_secs(31));
    let steps = written(&w, async || assert!(w.claim(1).await.is_empty())).await;
    assert_eq!(steps, ["record", "event", "XACK", "XDEL"]);
}

/// What a sweep writes for this task, whose lease has ended.
async fn swept(task: TaskBuilder, asked_to_stop: bool) -> Vec<&'static str> {
    let w = World::redis().await;
    let held = w.running(task).await;
    if asked_to_stop {
        w.cancel(&held.lease.task_id).await;
    }
    w.advance(LEASE + Duration::from_secs(1));
    written(&w, async || assert!(w.sweep(1).await.is_empty())).await
}

#[tokio::test]
async fn raw_keys_write_order_of_a_last_attempt_that_was_lost() {
    let steps = swept(task("a").max_attempts(1), false).await;
    assert_eq!(steps, ["dead letter", "record", "event", "XACK", "XDEL"]);
    let steps = swept(task("a").max_attempts(1).no_dead_letter(), false).await;
    assert_eq!(steps, ["record", "event", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_lost_task_that_was_to_stop() {
    assert_eq!(swept(task("a"), true).await, ["record", "event", "XACK", "XDEL"]);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_duplicate_entry() {
    let w = World::redis().await;
    let held = retried(&w).await;
    copy_entry(w.server());
    let steps = written(&w, async || assert!(w.sweep(1).await.is_empty())).await;
    assert_eq!(steps, ["event", "XACK", "XDEL"]);
    w.succeed(&held).await;
}

#[tokio::test]
async fn raw_keys_acknowledgements_of_a_batch_come_after_every_other_write() {
    let w = World::redis().await;
    w.enqueue_many(6, || task("a")).await;
    let deliveries = w.claim(6).await;
    let transitions = [retry(), failed(), Transition::Succeeded { result: Some("1".into()) }];
    let settlements: Vec<_> = deliveries
        .into_iter()
        .zip(transitions.into_iter().cycle())
        .map(|(delivery, transition)| Settlement { delivery, transition })
        .collect();
    let steps = written(&w, async || drop(w.store().settle(settlements).await.unwrap())).await;
    let first = steps.iter().position(|&step| step == "XACK").unwrap();
    assert!(steps[first..].iter().all(|step| step.starts_with('X')), "{steps:?}");
    // Tasks that succeeded often share a hash, which one command writes.
    assert!(steps[..first].iter().filter(|&&step| step == "record").count() >= 5, "{steps:?}");
}

#[tokio::test]
async fn raw_keys_waiting_workers_cost_the_server_almost_nothing() {
    let w = World::redis().await;
    w.claim(1).await;
    let mut monitor = Monitor::start(w.server());
    let wait = dtq::store::WaitRequest {
        kind: ClaimKind::Tasks,
        queues: vec![dtq_tests::queue("default")],
        timeout: Duration::from_millis(300),
        unknown: Vec::new(),
    };
    w.store().wait(wait).await.unwrap();
    let seen = monitor.seen(w.server());
    assert!(seen.len() <= 12, "{} commands for one wait: {seen:#?}", seen.len());
}
