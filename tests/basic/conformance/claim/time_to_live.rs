//! Time to live.

use std::time::Duration;

use dtq::store::Transition;
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq_tests::{DEFAULT, LEASE, World, claim_request, failure, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

async fn a_queued_task_past_its_time_expires_and_is_not_delivered(w: &World) {
    let id = w.enqueue(task("a").ttl(MINUTE)).await;
    w.advance(MINUTE + SECOND);
    assert!(w.claim(10).await.is_empty());
    let record = w.record(&id).await;
    assert_eq!((record.status, record.attempt), (Status::Expired, 1));
    w.assert_passed(record.finished_at.unwrap().since(record.enqueued_at), MINUTE + SECOND);
    assert_eq!(w.events_of(&id).await, [EventKind::Queued, EventKind::Expired]);
    let stats = w.stats().await;
    assert_eq!((stats.expired, stats.queued, stats.cancelled), (1, 0, 0));
}

async fn a_task_within_its_time_is_delivered(w: &World) {
    let id = w.enqueue(task("a").ttl(MINUTE)).await;
    w.advance(MINUTE - w.slack() - SECOND);
    assert_eq!(w.claim_one().await.lease.task_id, id);
}

async fn a_running_task_does_not_expire(w: &World) {
    let delivery = w.running(task("a").ttl(MINUTE)).await;
    w.advance(MINUTE * 2);
    assert!(w.sweep(1).await.is_empty());
    w.succeed(&delivery).await;
}

async fn a_lost_task_past_its_time_is_reclaimed_because_it_had_started(w: &World) {
    let lost = w.running(task("a").ttl(MINUTE)).await;
    w.advance(LEASE + MINUTE);
    let taken = w.sweep(1).await;
    assert_eq!(taken.len(), 1, "running to expired is no allowed move");
    assert_eq!((&taken[0].lease.task_id, taken[0].lease.attempt), (&lost.lease.task_id, 2));
}

async fn a_delayed_task_expires_when_its_time_ends_and_not_when_it_is_due(w: &World) {
    let id = w.enqueue(task("a").ttl(MINUTE).delay(MINUTE * 5)).await;
    let claimed = w.claim_with(claim_request(1)).await;
    w.assert_left(claimed.next_due, MINUTE);
    let record = w.record(&id).await;
    w.assert_same_step(record.due_at.unwrap(), record.enqueued_at.plus(MINUTE));
    w.advance(MINUTE);
    assert!(w.claim(10).await.is_empty());
    assert_eq!(w.status(&id).await, Status::Expired);
    assert_eq!(w.events_of(&id).await.last(), Some(&EventKind::Expired));
    assert!(!w.events_of(&id).await.contains(&EventKind::Started));
    assert_eq!((w.stats().await.delayed, w.stats().await.queued, w.stats().await.expired), (0, 0, 1));
}

async fn a_retrying_task_expires_when_its_time_ends_and_not_when_it_is_due(w: &World) {
    let delivery = w.running(task("a").ttl(MINUTE)).await;
    w.settle(&delivery, Transition::Retry { delay: MINUTE * 2, failure: failure("x") }).await;
    w.assert_left(w.claim_with(claim_request(1)).await.next_due, MINUTE);
    w.advance(MINUTE);
    assert!(w.claim(10).await.is_empty());
    let record = w.record(&delivery.lease.task_id).await;
    assert_eq!((record.status, record.attempts.len()), (Status::Expired, 1));
    assert_eq!((w.stats().await.retrying, w.stats().await.expired), (0, 1));
}

async fn a_snoozed_task_expires_when_its_time_ends(w: &World) {
    let delivery = w.running(task("a").ttl(MINUTE)).await;
    w.snooze(&delivery, MINUTE * 2).await;
    w.advance(MINUTE);
    assert!(w.claim(10).await.is_empty());
    assert_eq!(w.status(&delivery.lease.task_id).await, Status::Expired);
}

async fn the_time_to_live_counts_from_acceptance(w: &World) {
    let id = w.enqueue(task("a").ttl(MINUTE * 3).delay(MINUTE * 2)).await;
    w.advance(MINUTE * 2);
    assert_eq!(w.claim_one().await.lease.task_id, id);
    let late = w.enqueue(task("b").ttl(MINUTE * 3).delay(MINUTE * 2)).await;
    w.advance(MINUTE * 3 + SECOND);
    assert!(w.claim(1).await.is_empty());
    assert_eq!(w.status(&late).await, Status::Expired);
}

async fn expired_tasks_use_no_slot_in_a_claim(w: &World) {
    w.enqueue_many(5, || task("old").ttl(MINUTE)).await;
    let live = w.enqueue(task("live")).await;
    w.advance(MINUTE + SECOND);
    assert_eq!(w.claim_one().await.lease.task_id, live);
    assert!(w.drain(claim_request(1)).await.is_empty());
    assert_eq!(w.stats().await.expired, 5);
}

async fn an_expired_task_stays_expired(w: &World) {
    let id = w.create_with_status(Status::Expired).await.id;
    w.advance(LEASE * 2);
    assert!(
        w.drain(dtq::store::Claim { queue: id.queue().clone(), sweep: true, ..claim_request(10) }).await.is_empty()
    );
    assert_eq!(w.status(&id).await, Status::Expired);
}

async fn many_expired_tasks_are_cleared_in_the_end(w: &World) {
    w.enqueue_many(300, || task("old").ttl(MINUTE)).await;
    w.advance(MINUTE + SECOND);
    let live = w.enqueue(task("live")).await;
    let mut got = Vec::new();
    // Each call does a bounded amount of work, so the live task may need several calls.
    for _ in 0..10 {
        got.extend(w.claim(1).await);
    }
    assert_eq!(got.len(), 1);
    assert_eq!(got[0].lease.task_id, live);
    assert_eq!((w.stats().await.expired, w.stats().await.queued), (300, 0));
}

async fn an_expired_task_is_forgotten_after_its_retention(w: &World) {
    let id = w.enqueue(task("a").ttl(MINUTE).retention(MINUTE)).await;
    w.advance(MINUTE + SECOND);
    w.claim(1).await;
    assert_eq!(w.status(&id).await, Status::Expired);
    w.advance(MINUTE + SECOND);
    assert_eq!(w.get(&id).await, None);
}

async fn a_task_expires_in_a_paused_group_and_behind_other_tasks(w: &World) {
    w.client().queue(DEFAULT).group("A").pause("it is down").await.unwrap();
    w.enqueue_many(2, || task("a").group("A")).await;
    w.enqueue_many(5, || task("a")).await;
    w.enqueue(task("a").group("A").ttl(MINUTE)).await;
    w.enqueue(task("a").ttl(MINUTE)).await;
    w.assert_left(w.claim_with(claim_request(1)).await.next_due, MINUTE);
    w.advance(MINUTE + SECOND);
    assert_eq!(w.claim_with(claim_request(1)).await.next_due, None);
    assert_eq!(w.stats().await.expired, 2);
}

async fn a_merged_call_postpones_the_expiry_of_a_queued_task(w: &World) {
    let id = w.enqueue(task("a").latest("k").ttl(MINUTE)).await;
    w.store().enqueue(vec![task("a").latest("k").ttl(3 * MINUTE).build()]).await.unwrap();
    for status in [Status::Queued, Status::Expired] {
        w.advance(2 * MINUTE);
        w.claim(0).await;
        assert_eq!(w.status(&id).await, status);
    }
}

on_all_stores! {
    a_task_expires_in_a_paused_group_and_behind_other_tasks,
    a_merged_call_postpones_the_expiry_of_a_queued_task,
    a_queued_task_past_its_time_expires_and_is_not_delivered,
    a_task_within_its_time_is_delivered,
    a_running_task_does_not_expire,
    a_lost_task_past_its_time_is_reclaimed_because_it_had_started,
    a_delayed_task_expires_when_its_time_ends_and_not_when_it_is_due,
    a_retrying_task_expires_when_its_time_ends_and_not_when_it_is_due,
    a_snoozed_task_expires_when_its_time_ends,
    the_time_to_live_counts_from_acceptance,
    expired_tasks_use_no_slot_in_a_claim,
    an_expired_task_stays_expired,
    many_expired_tasks_are_cleared_in_the_end,
    an_expired_task_is_forgotten_after_its_retention,
}
