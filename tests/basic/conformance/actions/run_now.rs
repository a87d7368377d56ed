//! Running delayed and retrying tasks before they are due.

use std::time::Duration;

use dtq::store::{ActionOutcome, TaskAction};
use dtq::types::event::EventKind;
use dtq::types::{AuditAction, Status};
use dtq_tests::{DEFAULT, World, existing, on_all_stores, queue, task};

const HOUR: Duration = Duration::from_secs(3600);

async fn a_delayed_task_is_queued_once(w: &World) {
    let id = w.enqueue(task("a").delay(HOUR)).await;
    assert_eq!(w.act_on(&id, TaskAction::RunNow).await, ActionOutcome::Done);
    assert_eq!(w.act_on(&id, TaskAction::RunNow).await, ActionOutcome::InvalidStatus(Status::Queued));
    assert_eq!((w.stats().await.delayed, w.stats().await.queued), (0, 1));
    assert_eq!(w.store().queue_status(&queue(DEFAULT)).await.unwrap().next_due, None);

    let delivery = w.claim_one().await;
    assert_eq!((&delivery.lease.task_id, delivery.lease.attempt), (&id, 1));
    w.succeed(&delivery).await;
    w.advance(2 * HOUR);
    assert!(w.claim(1).await.is_empty(), "its former due time has no effect");

    let log = dtq::Client::with_store(w.store()).queue(DEFAULT).audit(None, 9).await.unwrap();
    assert_eq!(log.iter().map(|entry| (entry.action, entry.tasks)).collect::<Vec<_>>(), [(AuditAction::RunNow, 1)]);
}

async fn a_retry_starts_its_next_attempt(w: &World) {
    let id = w.create_as(Status::Retrying, task("a")).await.id;
    assert_eq!(w.act_on(&id, TaskAction::RunNow).await, ActionOutcome::Done);
    assert_eq!(w.events_of(&id).await.last(), Some(&EventKind::Retried));
    assert_eq!(w.claim_one().await.lease.attempt, 2);
    assert_eq!(w.record(&id).await.attempts.len(), 1);
}

async fn tasks_with_another_status_are_unchanged(w: &World) {
    for status in Status::ALL.into_iter().filter(|status| !matches!(status, Status::Delayed | Status::Retrying)) {
        let id = w.create_with_status(status).await.id;
        let before = w.snapshot(&id).await;
        assert_eq!(w.act_on(&id, TaskAction::RunNow).await, ActionOutcome::InvalidStatus(status));
        assert_eq!(w.snapshot(&id).await, before, "{status}");
    }
}

async fn a_task_past_its_time_to_live_expires(w: &World) {
    let late = w.enqueue(task("a").delay(2 * HOUR).ttl(HOUR / 4)).await;
    let in_time = w.enqueue(task("a").delay(2 * HOUR).ttl(HOUR)).await;
    w.advance(HOUR / 2);
    assert_eq!(w.act_on(&late, TaskAction::RunNow).await, ActionOutcome::InvalidStatus(Status::Expired));
    assert_eq!(w.act_on(&in_time, TaskAction::RunNow).await, ActionOutcome::Done);
    assert_eq!((w.status(&late).await, w.status(&in_time).await), (Status::Delayed, Status::Queued));
    w.store().claim(dtq_tests::claim_request(2)).await.unwrap();
    assert_eq!((w.status(&late).await, w.status(&in_time).await), (Status::Expired, Status::Running));
}

async fn pauses_and_limits_still_apply(w: &World) {
    w.declare_limit("a", Some(1)).await;
    let running = w.running(task("a")).await;
    let id = w.enqueue(task("a").delay(HOUR)).await;
    w.pause(DEFAULT).await;
    assert_eq!(w.act_on(&id, TaskAction::RunNow).await, ActionOutcome::Done);
    assert!(w.claim(1).await.is_empty());
    w.resume(DEFAULT).await;
    assert!(w.claim(1).await.is_empty());
    w.succeed(&running).await;
    assert_eq!(w.claim_one().await.lease.task_id, id);
}

async fn the_task_keeps_its_unique_key(w: &World) {
    let call = || task("a").unique("k").delay(HOUR);
    let id = w.enqueue(call()).await;
    w.act_on(&id, TaskAction::RunNow).await;
    assert_eq!(w.enqueue_again(call()).await, existing(&id));
}

on_all_stores! {
    a_delayed_task_is_queued_once,
    a_retry_starts_its_next_attempt,
    tasks_with_another_status_are_unchanged,
    a_task_past_its_time_to_live_expires,
    pauses_and_limits_still_apply,
    the_task_keeps_its_unique_key,
}
