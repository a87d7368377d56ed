//! Paused, limited and full queues, seen by workers and producers.

use std::time::Duration;

use dtq::EnqueueError;
use dtq::prelude::*;
use dtq::store::{BATCH, ClaimKind, DECLARATION_TTL, ManifestPart, QueueManifest, WaitRequest};
use dtq::types::Status;
use dtq::types::limits::{DeclaredQueueLimits, Limit, LimitChanges};
use dtq_tests::{DEFAULT, Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, queue, with};

/// The queue of the limited task. Only the workers of this test read it, so the limit affects no other test.
const NARROW: &str = "narrow";

/// At most two of these run at once, across all workers.
#[dtq::task(queue = "narrow", concurrency = 2)]
async fn narrow(#[state] probe: &Probe) {
    probe.note("narrow");
    probe.inside(probe.gate()).await;
}

#[dtq::task(aliases = ["renamed_before"])]
async fn renamed_since() {}

#[dtq::task]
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
    w.declare_limit("renamed_before", Some(1)).await;
    assert_eq!(w.limits().await.tasks.len(), 2);
    w.advance(DECLARATION_TTL);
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
    let EnqueueError::QueueFull { queue: name, depth, limit, enqueued: accepted, .. } = &error else {
        panic!("{error:?}")
    };
    assert_eq!((name, *depth, *limit, accepted.len()), (&queue(DEFAULT), 2, 2, 0));
    let expected = "queue \"default\" is full: its backlog is 2 and its depth limit is 2; try again later, or raise \
         the limit with Queue::set_limits";
    assert_eq!(error.to_string(), expected);
    // A call with a known key does not need space in the queue.
    assert_eq!((&mut call).await.unwrap().id(), first.id());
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

async fn the_last_worker_of_a_version_withdraws_its_limits(w: &World) {
    let fixture = WorkerFixture::new(w);
    let manifest =
        QueueManifest { limits: vec![("narrow".into(), Default::default())], ..QueueManifest::new(queue(NARROW)) };
    w.declare_part(ManifestPart::Queue(manifest)).await;
    let mut config = sleepy();
    config.heartbeat = TIMEOUT;
    let workers = [fixture.worker_with(config.clone()).await, fixture.worker_with(config).await];
    let is_limited = async || !fixture.client.queue(NARROW).limits().await.unwrap().tasks.is_empty();
    let are_registered = async || w.store().fleet().await.unwrap().workers.len() == 2;
    eventually("both have started", || async { (are_registered().await && is_limited().await).then_some(()) }).await;
    for worker in workers {
        assert!(is_limited().await);
        worker.stop().await;
    }
    assert!(!is_limited().await);
}

async fn a_queue_that_only_calls_name_has_its_limits(w: &World) {
    const BULK: dtq::QueueDef = dtq::queue!(name = "only-in-calls", concurrency = 1);
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().queues([queue(BULK.name)])).await;
    wide::enqueue().queue(BULK).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.client.queue(BULK).limits().await.unwrap().concurrency, Some(1));
    worker.stop().await;
}

async fn a_limited_task_cannot_leave_its_queue(w: &World) {
    let error = narrow::enqueue().queue(DEFAULT).on(&w.client()).await.unwrap_err();
    assert!(matches!(error, EnqueueError::Invalid { option: "queue", .. }), "{error}");
    narrow::enqueue().queue(NARROW).on(&w.client()).await.unwrap();
}

async fn a_full_worker_promotes_all_due_tasks(w: &World) {
    let fixture = WorkerFixture::new(w);
    let delay = Duration::from_secs(3600);
    narrow::enqueue_many(vec![(); 20 * BATCH]).delay(delay).on(&fixture.client).await.unwrap();
    let last = narrow::enqueue().delay(2 * delay).on(&fixture.client).await.unwrap();
    w.advance(3 * delay);
    let worker = fixture.worker_with(sleepy().concurrency(1)).await;
    fixture.reaches(&last, Status::Queued).await;
    w.pause(NARROW).await;
    fixture.probe.open(1);
    worker.stop().await;
}

async fn a_worker_without_tasks_in_a_queue_ends_its_former_limits(w: &World) {
    let fixture = WorkerFixture::new(w);
    let queue_limits = Some(with!(DeclaredQueueLimits::default(), concurrency = Some(1)));
    w.declare_part(ManifestPart::Queue(QueueManifest { queue_limits, ..QueueManifest::new(queue("former")) })).await;
    w.advance(DECLARATION_TTL);
    let worker = fixture.worker_with(WorkerFixture::config().queues([queue("former")])).await;
    wide::enqueue().queue("former").on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    w.advance(DECLARATION_TTL);
    let limits = async || fixture.client.queue("former").limits().await.unwrap();
    eventually("the limit has ended", || async { limits().await.concurrency.is_none().then_some(()) }).await;
    worker.stop().await;
}

async fn a_limit_applies_to_tasks_that_an_earlier_version_left_in_another_queue(w: &World) {
    let fixture = WorkerFixture::new(w);
    w.enqueue_new(vec![dtq_tests::task("narrow").payload("{}").build(); 6]).await;
    let worker = fixture.worker().await;
    fixture.probe.wait_for("narrow", 2).await;
    assert_eq!(w.stats().await.running, 2);
    fixture.probe.open(6);
    fixture.probe.wait_for("narrow", 6).await;
    assert_eq!(fixture.probe.most_inside(), 2);
    worker.stop().await;
}

on_all_stores! {
    a_limit_applies_to_tasks_that_an_earlier_version_left_in_another_queue,
    a_worker_without_tasks_in_a_queue_ends_its_former_limits,
    the_last_worker_of_a_version_withdraws_its_limits,
    a_queue_that_only_calls_name_has_its_limits,
    a_limited_task_cannot_leave_its_queue,
    a_full_worker_promotes_all_due_tasks,
    a_paused_queue_starts_nothing_and_continues_at_once,
    a_declared_limit_holds_over_all_workers_and_others_continue,
    what_is_set_by_hand_outlives_the_workers,
    a_limit_that_no_version_declares_any_more_ends,
    a_full_queue_is_an_error_that_says_what_to_do,
    a_large_batch_reports_what_of_it_was_accepted,
    a_task_name_that_no_task_can_have_is_refused,
}
