//! Writes that are sent twice because the reply to the first one was lost.

use std::time::Duration;

use dtq::store::{ActionOutcome, ActionRequest, RenewOutcome, SettleOutcome, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Actor, Status};
use dtq_tests::{LEASE, World, failure, info, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);

/// Settles twice, and expects the same reply and no second change, event or failure.
async fn twice(w: &World, transition: Transition) {
    let delivery = w.running(task("a")).await;
    let id = &delivery.lease.task_id;
    let first = w.settle(&delivery, transition.clone()).await;
    assert_eq!(first, SettleOutcome::Applied(transition.status(true)));
    let before = (w.snapshot(id).await, w.events_of(id).await);
    assert_eq!(w.settle(&delivery, transition).await, first);
    assert_eq!((w.snapshot(id).await, w.events_of(id).await), before);
}

async fn a_success_can_be_settled_twice(w: &World) {
    twice(w, Transition::Succeeded { result: Some("1".into()) }).await;
    twice(w, Transition::Succeeded { result: None }).await;
}

async fn a_retry_can_be_settled_twice(w: &World) {
    twice(w, Transition::Retry { delay: MINUTE, failure: failure("x") }).await;
}

async fn a_snooze_can_be_settled_twice(w: &World) {
    twice(w, Transition::Snooze { delay: MINUTE }).await;
}

async fn a_refused_call_can_be_settled_twice(w: &World) {
    twice(w, Transition::RateLimited { delay: MINUTE, failure: failure("x") }).await;
}

async fn a_failure_can_be_settled_twice(w: &World) {
    twice(w, Transition::Failed { failure: failure("x") }).await;
    assert_eq!(w.dead_letters().await.len(), 1);
}

async fn a_drop_can_be_settled_twice(w: &World) {
    twice(w, Transition::Cancelled { reason: "moot".into() }).await;
}

async fn a_release_can_be_settled_twice(w: &World) {
    twice(w, Transition::Release).await;
    assert_eq!(w.claim(10).await.len(), 1, "one release, one task");
}

/// Settles, lets the task be claimed again, and sends the first settlement once more.
async fn late_copy(w: &World, transition: Transition) {
    let first = w.running(task("a")).await;
    let id = &first.lease.task_id;
    w.settle(&first, transition.clone()).await;
    w.advance(MINUTE);
    let second = w.claim_one().await;
    let before = w.snapshot(id).await;
    // The store may or may not recognise the first settlement by now. It must not apply it again.
    w.settle(&first, transition).await;
    assert_eq!(w.snapshot(id).await, before);
    assert_eq!(w.renew(&[&second.lease]).await, [RenewOutcome::Renewed]);
    assert!(w.claim(10).await.is_empty(), "the copy made a second one");
    w.succeed(&second).await;
}

async fn a_late_copy_of_a_retry_does_not_disturb_the_next_attempt(w: &World) {
    late_copy(w, Transition::Retry { delay: MINUTE, failure: failure("x") }).await;
}

async fn a_late_copy_of_a_snooze_does_not_disturb_the_next_grant(w: &World) {
    late_copy(w, Transition::Snooze { delay: MINUTE }).await;
}

async fn a_late_copy_of_a_release_does_not_disturb_the_next_grant(w: &World) {
    late_copy(w, Transition::Release).await;
}

async fn a_late_copy_of_a_retry_does_not_disturb_the_queued_task(w: &World) {
    let first = w.running(task("a")).await;
    let transition = Transition::Retry { delay: MINUTE, failure: failure("x") };
    w.settle(&first, transition.clone()).await;
    w.advance(MINUTE);
    // Promoted, but not delivered.
    w.claim(0).await;
    w.settle(&first, transition).await;
    let second = w.claim_one().await;
    assert_eq!(second.lease.attempt, 2);
    assert!(w.claim(10).await.is_empty());
    assert_eq!(w.stats().await.retries, 1);
}

async fn a_copy_of_a_success_without_retention_brings_nothing_back(w: &World) {
    let delivery = w.running(task("a").retention(Duration::ZERO)).await;
    let transition = Transition::Succeeded { result: Some("1".into()) };
    w.settle(&delivery, transition.clone()).await;
    let before = w.snapshot(&delivery.lease.task_id).await;
    w.settle(&delivery, transition).await;
    assert_eq!(w.snapshot(&delivery.lease.task_id).await, before);
    assert_eq!(before.record, None);
    assert_eq!(before.stats.succeeded, 1);
}

async fn a_claim_whose_reply_was_lost_gives_other_tasks_the_second_time(w: &World) {
    w.enqueue_many(4, || task("a")).await;
    let unseen = w.claim(2).await;
    let seen = w.claim(2).await;
    assert_eq!(seen.len(), 2);
    assert!(seen.iter().all(|a| unseen.iter().all(|b| a.lease.task_id != b.lease.task_id)));
    w.advance(LEASE - Duration::from_secs(1));
    w.renew(&seen.iter().map(|delivery| &delivery.lease).collect::<Vec<_>>()).await;
    w.advance(Duration::from_secs(2));
    let mut back: Vec<_> = w.sweep(10).await.into_iter().map(|delivery| delivery.lease.task_id).collect();
    back.sort();
    let mut lost: Vec<_> = unseen.into_iter().map(|delivery| delivery.lease.task_id).collect();
    lost.sort();
    assert_eq!(back, lost);
}

async fn a_cancellation_can_be_sent_twice(w: &World) {
    let id = w.enqueue(task("a")).await;
    assert_eq!(w.cancel(&id).await, ActionOutcome::Done);
    let before = (w.snapshot(&id).await, w.events_of(&id).await);
    assert_eq!(w.cancel(&id).await, ActionOutcome::InvalidStatus(Status::Cancelled));
    assert_eq!((w.snapshot(&id).await, w.events_of(&id).await), before);
}

async fn a_running_task_can_be_asked_twice(w: &World) {
    let held = w.running(task("a")).await;
    assert_eq!(w.cancel(&held.lease.task_id).await, ActionOutcome::Requested);
    let before = (w.snapshot(&held.lease.task_id).await, w.events_of(&held.lease.task_id).await);
    let again = ActionRequest::cancel(&held.lease.task_id, false, Actor::new("tests", "withdrawn"));
    assert_eq!(again.send_one(&*w.store()).await.unwrap(), ActionOutcome::Requested);
    assert_eq!((w.snapshot(&held.lease.task_id).await, w.events_of(&held.lease.task_id).await), before);
}

async fn a_renewal_can_be_sent_twice(w: &World) {
    let held = w.running(task("a")).await;
    for _ in 0..2 {
        assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::Renewed]);
    }
    assert_eq!(w.renew(&[&held.lease, &held.lease]).await, [RenewOutcome::Renewed, RenewOutcome::Renewed]);
}

async fn a_stale_settlement_sent_twice_changes_nothing_twice(w: &World) {
    let lost = w.running(task("a")).await;
    w.advance(LEASE + MINUTE);
    let taken = w.sweep(1).await.remove(0);
    let before = w.snapshot(&lost.lease.task_id).await;
    for _ in 0..2 {
        assert_eq!(w.settle(&lost, Transition::Release).await, SettleOutcome::Stale);
        assert_eq!(w.snapshot(&lost.lease.task_id).await, before);
    }
    w.succeed(&taken).await;
}

async fn heartbeat_and_deregistration_can_be_sent_twice(w: &World) {
    for _ in 0..2 {
        w.heartbeat(info("w1"), MINUTE).await;
    }
    assert_eq!(w.store().fleet().await.unwrap().workers.len(), 1);
    for _ in 0..2 {
        w.store().deregister("w1").await.unwrap();
    }
    let kinds: Vec<_> = w.events(&[]).await.into_iter().map(|event| event.kind).collect();
    assert_eq!(kinds, [EventKind::WorkerStarted, EventKind::WorkerStopped]);
}

on_all_stores! {
    a_success_can_be_settled_twice,
    a_retry_can_be_settled_twice,
    a_snooze_can_be_settled_twice,
    a_refused_call_can_be_settled_twice,
    a_failure_can_be_settled_twice,
    a_drop_can_be_settled_twice,
    a_release_can_be_settled_twice,
    a_late_copy_of_a_retry_does_not_disturb_the_next_attempt,
    a_late_copy_of_a_snooze_does_not_disturb_the_next_grant,
    a_late_copy_of_a_release_does_not_disturb_the_next_grant,
    a_late_copy_of_a_retry_does_not_disturb_the_queued_task,
    a_copy_of_a_success_without_retention_brings_nothing_back,
    a_claim_whose_reply_was_lost_gives_other_tasks_the_second_time,
    a_cancellation_can_be_sent_twice,
    a_running_task_can_be_asked_twice,
    a_renewal_can_be_sent_twice,
    a_stale_settlement_sent_twice_changes_nothing_twice,
    heartbeat_and_deregistration_can_be_sent_twice,
}
