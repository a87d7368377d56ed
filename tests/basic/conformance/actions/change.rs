//! Changing the options of tasks in the backlog.

use std::time::Duration;

use dtq::admin::{BulkError, ChangeError, ChangeRefusal, TaskChanges};
use dtq::store::{ActionOutcome, Claim};
use dtq::types::event::EventKind;
use dtq::types::{AuditAction, OnDeadLetter, Status, TaskId, Timestamp};
use dtq_tests::{DEFAULT, TaskBuilder, World, claim_request, existing, on_all_stores, task};

const HOUR: Duration = Duration::from_secs(3600);

fn to() -> TaskChanges {
    TaskChanges::new()
}

async fn change(w: &World, id: &TaskId, changes: TaskChanges) {
    assert_eq!(w.client().change(id, changes, "").await.unwrap(), ActionOutcome::Done);
}

/// Also asks for another priority, which the task must not get either.
async fn assert_refused(w: &World, id: &TaskId, changes: TaskChanges, outcome: ActionOutcome) {
    let before = w.snapshot(id).await;
    assert_eq!(w.client().change(id, changes.priority(1), "").await.unwrap(), outcome);
    assert_eq!(w.snapshot(id).await, before, "{outcome}");
}

/// Runs the ready tasks one at a time, and returns their ids.
async fn run_all(w: &World) -> Vec<TaskId> {
    let mut ids = Vec::new();
    while let Some(delivery) = w.claim(1).await.pop() {
        w.succeed(&delivery).await;
        ids.push(delivery.lease.task_id);
    }
    ids
}

async fn a_queued_task_moves_up_or_down(w: &World) {
    w.declare_limit("limited", Some(1)).await;
    let kinds: [fn() -> TaskBuilder; 4] =
        [|| task("a"), || task("a").group("g"), || task("limited"), || task("a").ttl(HOUR)];
    for kind in kinds {
        let ids = w.enqueue_many(5, kind).await;
        change(w, &ids[0], to().priority(9)).await;
        change(w, &ids[0], to().priority(0)).await;
        change(w, &ids[1], to().max_attempts(7)).await;
        change(w, &ids[2], to().priority(5).delay(Duration::ZERO)).await;
        change(w, &ids[4], to().priority(9)).await;
        assert_eq!(w.stats().await.queued, 5);
        assert_eq!(run_all(w).await, [4, 2, 3, 1, 0].map(|index| ids[index].clone()));
        assert_eq!(w.record(&ids[0]).await.priority.level(), 0);
    }
}

async fn the_next_attempt_has_the_new_options(w: &World) {
    for status in [Status::Queued, Status::Delayed, Status::Retrying] {
        for (attempts, limit) in [(2, Some(2)), (dtq::UNLIMITED_ATTEMPTS, None)] {
            let id = w.create_as(status, task("a")).await.id;
            let due_at = w.record(&id).await.due_at;
            change(w, &id, to().priority(1).max_attempts(attempts)).await;
            assert_eq!((w.status(&id).await, w.record(&id).await.due_at), (status, due_at));

            change(w, &id, to().at(w.now().minus(HOUR))).await;
            let delivery = w.claim_one().await;
            assert_eq!(
                (&delivery.lease.task_id, delivery.priority.level(), delivery.policy.max_attempts),
                (&id, 1, limit)
            );
            w.succeed(&delivery).await;
        }
    }
}

fn stored_by_mistake() -> TaskBuilder {
    task("a").ttl(3 * HOUR).retention(Duration::ZERO).no_dead_letter()
}

fn correction() -> TaskChanges {
    to().extend_ttl(9 * HOUR).extend_retention(2 * HOUR).dead_letter().max_crashes(7)
}

async fn a_corrected_task_outlives_its_old_time_to_live(w: &World) {
    for status in [Status::Queued, Status::Delayed, Status::Retrying] {
        let id = w.create_as(status, stored_by_mistake()).await.id;
        let due_at = w.record(&id).await.due_at;
        change(w, &id, correction()).await;
        assert_eq!((w.status(&id).await, w.record(&id).await.due_at), (status, due_at));

        w.advance(8 * HOUR);
        let delivery = w.claim_one().await;
        let policy = delivery.policy;
        assert_eq!((policy.ttl, policy.retention, policy.max_crashes), (Some(9 * HOUR), 2 * HOUR, 7));
        w.fail(&delivery).await;
        assert_eq!(w.status(&id).await, Status::DeadLettered);
    }
}

async fn a_longer_time_to_live_ends_too_and_keeps_an_order(w: &World) {
    let ids = w.enqueue_many(2, || stored_by_mistake().ordered("g", OnDeadLetter::Release)).await;
    w.claim_one().await;
    change(w, &ids[1], correction()).await;
    for (hours, status) in [(8, Status::Waiting), (1, Status::Expired)] {
        w.advance(hours * HOUR);
        w.store().claim(Claim { reclaim_until: None, ..claim_request(1) }).await.unwrap();
        assert_eq!(w.status(&ids[1]).await, status);
    }
}

async fn a_retry_beyond_the_old_time_to_live_keeps_its_backoff(w: &World) {
    let delivery = w.running(stored_by_mistake().ordered("g", OnDeadLetter::Release)).await;
    w.retry(&delivery, 5 * HOUR).await;
    let id = delivery.lease.task_id;
    change(w, &id, correction()).await;
    w.advance(4 * HOUR);
    assert!(w.claim(1).await.is_empty());
    w.advance(HOUR);
    assert_eq!(run_all(w).await, [id]);
}

async fn an_overdue_task_is_saved_until_a_claim_has_expired_it(w: &World) {
    let ordered = w.enqueue_many(2, || stored_by_mistake().ordered("g", OnDeadLetter::Release)).await;
    let first = w.claim_one().await;
    let mut ids = vec![ordered[1].clone()];
    for status in [Status::Retrying, Status::Delayed, Status::Queued] {
        ids.push(w.create_as(status, stored_by_mistake()).await.id);
    }
    w.advance(4 * HOUR);
    w.succeed(&first).await;
    assert_refused(w, &ids[1], to().extend_ttl(4 * HOUR), ActionOutcome::InvalidStatus(Status::Expired)).await;
    for id in &ids {
        change(w, id, correction()).await;
    }
    let mut started = run_all(w).await;
    started.sort();
    assert_eq!(started, ids);
}

async fn a_bulk_correction_shortens_nothing(w: &World) {
    w.enqueue_many(3, stored_by_mistake).await;
    let generous = w.enqueue(task("a").retention(9 * HOUR)).await;
    for done in [4, 0] {
        assert_eq!(w.client().tasks().change(correction(), "").await.unwrap().done, done);
    }
    let policy = w.record(&generous).await.policy;
    assert_eq!((policy.ttl, policy.retention, policy.max_crashes), (None, 9 * HOUR, 7));
}

async fn a_task_starts_at_its_new_time(w: &World) {
    for (status, afterwards, attempt) in [
        (Status::Queued, Status::Delayed, 1),
        (Status::Delayed, Status::Delayed, 1),
        (Status::Retrying, Status::Retrying, 2),
    ] {
        let id = w.create_as(status, task("a").unique("k")).await.id;
        for hours in [1, 9, 3] {
            change(w, &id, to().delay(hours * HOUR)).await;
        }
        assert_eq!(w.enqueue_again(task("a").unique("k")).await, existing(&id));
        w.advance(2 * HOUR);
        assert!(w.claim(1).await.is_empty());
        assert_eq!(w.status(&id).await, afterwards);

        w.advance(HOUR);
        let delivery = w.claim_one().await;
        assert_eq!((&delivery.lease.task_id, delivery.lease.attempt), (&id, attempt));
        w.succeed(&delivery).await;
    }
    assert_eq!(w.stats().await.retries, 1);
}

async fn only_a_delay_begins_again_after_the_clock_is_set_back(w: &World) {
    let mut delayed = Vec::new();
    for status in [Status::Retrying, Status::Delayed] {
        change(w, &w.create_as(status, task("a")).await.id, to().at(w.now().plus(HOUR))).await;
        let id = w.create_as(status, task("a")).await.id;
        change(w, &id, to().delay(HOUR)).await;
        delayed.push(id);
    }
    w.set_back(5 * HOUR);
    assert_eq!(run_all(w).await, []);
    w.advance(2 * HOUR);
    let mut started = run_all(w).await;
    started.sort();
    assert_eq!(started, delayed);
}

async fn an_ordered_task_stays_in_its_order(w: &World) {
    let ordered = w.enqueue_many(2, || task("a").ordered("g", OnDeadLetter::Release)).await;
    let other = w.enqueue(task("b").priority(3)).await;
    change(w, &ordered[1], to().priority(9)).await;
    change(w, &ordered[0], to().priority(0)).await;
    for id in &ordered {
        assert_refused(w, id, to().delay(HOUR), ActionOutcome::Unchangeable(ChangeRefusal::Ordered)).await;
    }
    assert_eq!(run_all(w).await, [other, ordered[0].clone(), ordered[1].clone()]);
    assert_eq!(w.record(&ordered[1]).await.priority.level(), 9);
}

async fn a_successor_still_waits_for_the_running_task(w: &World) {
    let running = w.running(task("a").latest("k")).await;
    let id = w.enqueue(task("a").latest("k")).await;
    change(w, &id, to().delay(HOUR)).await;
    assert_eq!(w.events_of(&id).await, [EventKind::Queued, EventKind::RetryScheduled]);
    change(w, &id, to().delay(Duration::ZERO).priority(2)).await;
    assert_eq!(w.status(&id).await, Status::Waiting);
    w.succeed(&running).await;
    assert_eq!(w.claim_one().await.priority.level(), 2);
}

async fn a_running_finished_or_overdue_task_is_unchanged(w: &World) {
    for status in Status::ALL.into_iter().filter(|status| !Status::BACKLOG.contains(status)) {
        assert_refused(w, &w.create_with_status(status).await.id, to(), ActionOutcome::InvalidStatus(status)).await;
    }
    let overdue = w.enqueue(task("a").ttl(HOUR)).await;
    change(w, &overdue, to().priority(2)).await;
    w.advance(HOUR);
    assert_refused(w, &overdue, to(), ActionOutcome::InvalidStatus(Status::Expired)).await;
}

async fn a_conflict_changes_no_option(w: &World) {
    let cases = [
        (w.create_as(Status::Retrying, task("a")).await.id, to().max_attempts(1), ChangeRefusal::NoAttemptLeft),
        (w.enqueue(task("a").workflow()).await, to().max_attempts(3), ChangeRefusal::WorkflowAttempts),
        (w.enqueue(task("a").ttl(HOUR)).await, to().delay(HOUR), ChangeRefusal::WouldExpire),
        (w.enqueue(task("a").workflow()).await, to().max_crashes(3), ChangeRefusal::WorkflowAttempts),
        (w.enqueue(task("a").ttl(HOUR)).await, to().extend_ttl(2 * HOUR).delay(2 * HOUR), ChangeRefusal::WouldExpire),
    ];
    for (id, changes, reason) in cases {
        assert_refused(w, &id, changes, ActionOutcome::Unchangeable(reason)).await;
    }
}

async fn invalid_changes_are_errors(w: &World) {
    let id = w.enqueue(task("a")).await;
    let out_of_range = [to().priority(10), to().max_attempts(0), to().max_crashes(0), to().extend_ttl(Duration::MAX)];
    for changes in [to(), to().delay(9000 * HOUR), to().at(Timestamp::MAX)].into_iter().chain(out_of_range) {
        assert!(
            matches!(w.client().change(&id, changes, "").await, Err(ChangeError::InvalidChanges(_))),
            "{changes:?}"
        );
        assert!(
            matches!(w.client().tasks().change(changes, "").await, Err(BulkError::InvalidChanges(_))),
            "{changes:?}"
        );
    }
}

async fn a_bulk_change_reaches_each_task_once_and_keeps_their_order(w: &World) {
    let ids = w.enqueue_many(7, || task("a")).await;
    let tasks = w.client().tasks().max_scan(2);
    assert_eq!(tasks.change(to().priority(2), "").await.unwrap().done, 7);
    let queued = tasks.clone().status(Status::Queued).list(9).await.unwrap();
    assert_eq!(Vec::from_iter(queued.into_iter().map(|task| task.id)), ids);

    assert_eq!(tasks.change(to().priority(2), "").await.unwrap().done, 0);
    for changes in [to().max_attempts(9), to().delay(HOUR), to().at(w.now().plus(2 * HOUR)), to().delay(Duration::ZERO)]
    {
        assert_eq!(tasks.change(changes, "").await.unwrap().done, 7, "{changes:?}");
    }
    assert_eq!(run_all(w).await.len(), 7);
}

async fn the_audit_log_has_the_new_options(w: &World) {
    let id = w.enqueue(task("a")).await;
    change(w, &id, to().priority(2).delay(HOUR).max_attempts(4)).await;
    let entry = w.client().queue(DEFAULT).audit(None, 1).await.unwrap().remove(0);
    assert_eq!(
        (entry.action, entry.target),
        (AuditAction::Change, format!("{id} (priority 2, delay 1h, max_attempts 4)"))
    );
}

async fn a_reclaimed_task_keeps_its_place(w: &World) {
    let id = w.running(task("a")).await.lease.task_id;
    w.advance(HOUR);
    w.store()
        .claim(Claim { unknown: ["a".into()].into(), sweep: true, worker: dtq_tests::worker("w2"), ..claim_request(1) })
        .await
        .unwrap();
    assert_refused(w, &id, to(), ActionOutcome::Unchangeable(ChangeRefusal::Reclaimed)).await;
}

on_all_stores! {
    a_queued_task_moves_up_or_down,
    the_next_attempt_has_the_new_options,
    a_corrected_task_outlives_its_old_time_to_live,
    a_longer_time_to_live_ends_too_and_keeps_an_order,
    a_retry_beyond_the_old_time_to_live_keeps_its_backoff,
    an_overdue_task_is_saved_until_a_claim_has_expired_it,
    a_bulk_correction_shortens_nothing,
    a_task_starts_at_its_new_time,
    only_a_delay_begins_again_after_the_clock_is_set_back,
    an_ordered_task_stays_in_its_order,
    a_successor_still_waits_for_the_running_task,
    a_running_finished_or_overdue_task_is_unchanged,
    a_conflict_changes_no_option,
    invalid_changes_are_errors,
    a_bulk_change_reaches_each_task_once_and_keeps_their_order,
    the_audit_log_has_the_new_options,
    a_reclaimed_task_keeps_its_place,
}
