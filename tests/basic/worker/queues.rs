//! Paused, limited and full queues, seen by workers and producers.

use std::time::Duration;

use dtq::EnqueueError;
use dtq::prelude::*;
use dtq::store::WaitRequest;
use dtq::types::Status;
use dtq::types::limits::{Limit, LimitChanges};
use dtq_tests::{Bench, DEFAULT, PATIENCE, Probe, World, eventually, on_both_stores, queue};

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
    let mut config = Bench::config().queues([queue(DEFAULT), queue(NARROW)]);
    config.poll = Duration::from_secs(600);
    config
}

async fn a_paused_queue_starts_nothing_and_continues_at_once(w: &World) {
    let b = Bench::new(w);
    assert!(b.client.queue(DEFAULT).pause("a release").await.unwrap());
    let worker = b.worker_with(sleepy()).await;
    let handle = wide::enqueue().on(&b.client).await.unwrap();
    // Long enough for a worker that is not idle.
    let wait = WaitRequest { queues: vec![queue("other")], timeout: Duration::from_millis(200), unknown: Vec::new() };
    w.store().wait(wait).await.unwrap();
    assert_eq!((handle.status().await.unwrap(), b.probe.notes()), (Some(Status::Queued), vec![]));
    assert!(b.client.queue(DEFAULT).resume("it is out").await.unwrap());
    handle.result(PATIENCE).await.unwrap();
    worker.stop().await;
}

async fn a_declared_limit_holds_over_all_workers_and_others_continue(w: &World) {
    let b = Bench::new(w);
    let workers = [b.worker_with(sleepy()).await, b.worker_with(sleepy()).await];
    let narrows = narrow::enqueue_many((0..6).map(|_| ())).on(&b.client).await.unwrap();
    let wide = wide::enqueue().on(&b.client).await.unwrap();
    b.probe.noted("narrow", 2).await;
    wide.result(PATIENCE).await.unwrap();
    let limits = b.client.queue(NARROW).limits().await.unwrap();
    let [task] = &limits.tasks[..] else { panic!("{limits:?}") };
    assert_eq!((task.task.as_str(), task.declared, task.set), ("narrow", Some(2), None));
    assert_eq!((task.running, limits.depth), (2, 4));
    b.probe.open(6);
    for handle in &narrows {
        handle.result(PATIENCE).await.unwrap();
    }
    assert_eq!((b.probe.count("narrow"), b.probe.most_inside()), (6, 2));
    for worker in workers {
        worker.stop().await;
    }
}

async fn what_is_set_by_hand_outlives_the_workers(w: &World) {
    let b = Bench::new(w);
    let changes = LimitChanges::new().task_concurrency("narrow", 1);
    b.client.queue(NARROW).set_limits(changes, "the other side is slow").await.unwrap();
    let first = b.worker_with(sleepy()).await;
    first.stop().await;
    let second = b.worker_with(sleepy()).await;
    let narrows = narrow::enqueue_many((0..3).map(|_| ())).on(&b.client).await.unwrap();
    b.probe.open(3);
    for handle in &narrows {
        handle.result(PATIENCE).await.unwrap();
    }
    assert_eq!(b.probe.most_inside(), 1);
    let limits = b.client.queue(NARROW).limits().await.unwrap();
    assert_eq!(limits.tasks[0].set, Some(Limit::AtMost(1)));
    second.stop().await;
}

async fn a_limit_that_no_version_declares_any_more_ends(w: &World) {
    let b = Bench::new(w);
    w.declare_limit("wide", Some(1)).await;
    w.declare_limit("wide_before", Some(1)).await;
    assert_eq!(w.limits().await.tasks.len(), 2);
    let worker = b.worker().await;
    eventually("nothing is limited", || async { w.limits().await.tasks.is_empty().then_some(()) }).await;
    worker.stop().await;
}

async fn a_full_queue_is_an_error_that_says_what_to_do(w: &World) {
    let b = Bench::new(w);
    b.client.queue(DEFAULT).set_limits(LimitChanges::new().depth(2), "a small disk").await.unwrap();
    wide::enqueue().on(&b.client).await.unwrap();
    let mut call = wide::enqueue().idempotency_key("k").on(&b.client);
    let first = (&mut call).await.unwrap();
    let error = wide::enqueue().on(&b.client).await.unwrap_err();
    let EnqueueError::QueueFull { queue: name, depth, limit, accepted } = &error else { panic!("{error:?}") };
    assert_eq!((name, *depth, *limit, accepted.len()), (&queue(DEFAULT), 2, 2, 0));
    let expected = "queue \"default\" is full: its backlog is 2 tasks, and its limit is 2; try again later, or \
                raise the limit with Queue::set_limits";
    assert_eq!(error.to_string(), expected);
    // A call with a known key does not need space in the queue.
    let again = (&mut call).await.unwrap_err();
    assert!(matches!(&again, EnqueueError::InProgress { id, .. } if id == first.id()), "{again:?}");
}

async fn a_large_batch_reports_what_of_it_was_accepted(w: &World) {
    let b = Bench::new(w);
    b.client.queue(DEFAULT).set_limits(LimitChanges::new().depth(200), "a small disk").await.unwrap();
    let mut calls = wide::enqueue_many((0..256).map(|_| ())).on(&b.client);
    let error = (&mut calls).await.unwrap_err();
    let EnqueueError::QueueFull { accepted, .. } = &error else { panic!("{error:?}") };
    assert_eq!((accepted.len(), w.stats().await.queued), (200, 200));
    assert!(error.to_string().ends_with("(200 tasks of this call were accepted)"), "{error}");
    b.client.queue(DEFAULT).set_limits(LimitChanges::new().depth(300), "a larger disk").await.unwrap();
    let answers = calls.enqueue_each().await.unwrap();
    assert_eq!((answers.len(), w.stats().await.queued), (256, 300));
    let taken = |answer: &Result<Handle<()>, _>| answer.as_ref().is_ok_and(|handle| !accepted.contains(handle.id()));
    assert!(answers[..100].iter().all(taken) && answers[100..].iter().all(Result::is_err), "each call has its answer");
}

async fn a_task_name_that_no_task_can_have_is_refused(w: &World) {
    let b = Bench::new(w);
    let changes = LimitChanges::new().task_concurrency("no name", 1);
    let error = b.client.queue(DEFAULT).set_limits(changes, "x").await.unwrap_err();
    assert!(error.is_call_specific() && error.to_string().contains("task name \"no name\""), "{error}");
}

on_both_stores! {
    a_paused_queue_starts_nothing_and_continues_at_once,
    a_declared_limit_holds_over_all_workers_and_others_continue,
    what_is_set_by_hand_outlives_the_workers,
    a_limit_that_no_version_declares_any_more_ends,
    a_full_queue_is_an_error_that_says_what_to_do,
    a_large_batch_reports_what_of_it_was_accepted,
    a_task_name_that_no_task_can_have_is_refused,
}
