//! Unique keys that merge calls: one task runs, one waits, and the latest call runs last.

use std::time::Duration;

use dtq::store::{SettleOutcome, TaskQuery, Transition};
use dtq::types::limits::LimitChanges;
use dtq::types::{Delivery, Record, Status, TaskId, UniqueMode};
use dtq_tests::{LEASE, Reply, TaskBuilder, World, existing, failure, on_all_stores, queue, task};

const MINUTE: Duration = Duration::from_secs(60);

pub(crate) fn call(version: u32) -> TaskBuilder {
    task("sync").latest("k").payload(version.to_string())
}

/// Claims the only task that may start.
pub(crate) async fn runs(w: &World, id: &TaskId, version: u32) -> Delivery {
    let [running] = w.claim(10).await.try_into().unwrap();
    assert_eq!((&running.lease.task_id, &running.payload[..]), (id, version.to_string().as_bytes()));
    running
}

async fn calls_during_a_run_cause_one_more_run_after_it(w: &World) {
    let first = w.running(call(1)).await;
    let second = w.enqueue(call(2)).await;
    assert_eq!(w.enqueue_again(call(3)).await, existing(&second));
    assert_eq!(w.record(&second).await.waits_for.as_deref(), Some(Record::WAITS_FOR_KEY));
    assert_eq!(w.status(&w.record(&second).await.blocked_by.unwrap()).await, Status::Running);
    let found = w.store().find_by_key(&queue("default"), "k").await.unwrap();
    assert_eq!(found.unique["sync"], [second.clone(), first.lease.task_id.clone()]);
    assert!(w.claim(10).await.is_empty());

    w.succeed(&first).await;
    w.succeed(&runs(w, &second, 3).await).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn a_successor_that_becomes_due_still_waits_for_the_run(w: &World) {
    let first = w.running(call(1)).await;
    let debounced = |version| call(version).unique_as("k", UniqueMode::debounce(MINUTE));
    let second = w.enqueue(debounced(2)).await;
    w.advance(MINUTE);
    assert!(w.claim(10).await.is_empty());
    assert_eq!(w.status(&second).await, Status::Waiting);

    w.enqueue_again(debounced(3)).await;
    w.succeed(&first).await;
    assert!(w.claim(10).await.is_empty(), "the last call has postponed it");
    w.advance(MINUTE);
    runs(w, &second, 3).await;
}

async fn an_attempt_without_success_is_superseded(w: &World) {
    let (delay, failure) = (Duration::ZERO, || failure("down"));
    for transition in [
        Transition::Retry { delay, failure: failure() },
        Transition::Failed { failure: failure() },
        Transition::Snooze { delay: 60 * MINUTE },
        Transition::Postpone { delay: 60 * MINUTE, failure: failure() },
        Transition::RateLimited { delay, failure: failure() },
        Transition::Release,
    ] {
        let old = w.running(call(1).priority(8)).await;
        let new = w.enqueue(call(2)).await;
        for _ in 0..2 {
            assert_eq!(
                w.settle(&old, transition.clone()).await,
                SettleOutcome::Applied(Status::Cancelled),
                "{transition:?}"
            );
        }
        assert_eq!(w.record(&old.lease.task_id).await.superseded_by().as_ref(), Some(&new));
        let running = runs(w, &new, 2).await;
        assert_eq!(running.priority.level(), 8);
        w.succeed(&running).await;
    }
    let stats = w.stats().await;
    assert_eq!((stats.unfinished(), stats.dead_letters), (0, 0));
}

async fn a_crashed_task_is_superseded(w: &World) {
    let old = w.running(call(1)).await;
    let new = w.enqueue(call(2)).await;
    w.advance(LEASE + MINUTE);
    let [running] = w.sweep(10).await.try_into().unwrap();
    assert_eq!(running.lease.task_id, new);
    assert_eq!(w.record(&old.lease.task_id).await.superseded_by(), Some(new));
}

async fn a_poison_key_is_isolated_and_becomes_a_dead_letter_despite_calls(w: &World) {
    let debounced = || task("sync").unique_as("k", UniqueMode::debounce(MINUTE)).delay(MINUTE);
    let mut running = w.running(call(0)).await;
    for crashes in 1..5 {
        w.enqueue(call(crashes)).await;
        w.advance(2 * LEASE);
        if crashes == 3 {
            w.sweep(0).await;
            w.enqueue_again(debounced().priority(9)).await;
        }
        running = w.sweep(1).await.remove(0);
        assert_eq!(running.suspect, crashes > 1);
    }
    let last = w.enqueue(call(5)).await;
    w.advance(2 * LEASE);
    assert_eq!(w.sweep(1).await[0].lease.task_id, last);
    assert_eq!(w.status(&running.lease.task_id).await, Status::DeadLettered);
}

async fn a_call_brings_the_policy_of_a_new_deployment(w: &World) {
    let id = w.enqueue(call(1).no_dead_letter()).await;
    for (version, timeout) in [(2, Some(MINUTE)), (3, None)] {
        let mut new = call(version).max_crashes(version).build();
        new.policy.timeout = timeout;
        w.store().enqueue(vec![new]).await.unwrap();
        let running = runs(w, &id, version).await;
        let policy = running.policy;
        assert_eq!((policy.timeout, policy.max_crashes, policy.dead_letter), (timeout, version, true));
        w.retry(&running, Duration::ZERO).await;
    }
}

async fn a_longer_time_to_live_does_not_shorten_a_backoff(w: &World) {
    let first = w.running(call(2).ttl(10 * MINUTE)).await;
    w.retry(&first, 60 * MINUTE).await;
    w.enqueue_again(call(2)).await;
    w.advance(30 * MINUTE);
    assert!(w.claim(1).await.is_empty());
    w.advance(31 * MINUTE);
    runs(w, &first.lease.task_id, 2).await;
}

async fn an_expired_successor_is_not_revived(w: &World) {
    let first = w.running(call(1)).await;
    let expired = w.enqueue(call(2).ttl(Duration::from_secs(1))).await;
    w.advance(Duration::from_secs(2));
    w.retry(&first, Duration::ZERO).await;
    assert_eq!(w.status(&expired).await, Status::Expired);
    w.enqueue_again(call(3)).await;
    runs(w, &first.lease.task_id, 3).await;
}

async fn an_equal_call_continues_a_backoff_and_gets_all_its_attempts(w: &World) {
    let old = w.running(call(1).max_attempts(3)).await;
    let new = w.enqueue(call(1).max_attempts(3).delay(600 * MINUTE)).await;
    w.settle(&old, Transition::Retry { delay: 10 * MINUTE, failure: failure("down") }).await;
    for attempt in [2, 3] {
        assert_eq!(w.enqueue_again(call(1).max_attempts(3).priority(9)).await, existing(&new));
        assert_eq!(w.stats().await.retrying, 1);
        w.advance(9 * MINUTE);
        assert!(w.claim(10).await.is_empty());
        w.advance(MINUTE);
        let running = runs(w, &new, 1).await;
        assert_eq!((running.lease.attempt, running.policy.max_attempts), (attempt, Some(attempt + 2)));
        w.retry(&running, 10 * MINUTE).await;
    }
}

async fn a_call_passes_on_its_priority_and_its_due_time(w: &World) {
    w.enqueue_many(3, || task("backfill").priority(0)).await;
    for delay in [Duration::ZERO, 60 * MINUTE] {
        let id = w.enqueue(call(1).priority(0).delay(delay)).await;
        w.enqueue_again(call(2).priority(9)).await;
        w.enqueue_again(call(3).priority(0).delay(MINUTE)).await;
        assert_eq!(w.record(&id).await.priority.level(), 9);
        let running = w.claim(1).await.remove(0);
        assert_eq!((&running.lease.task_id, &running.payload[..]), (&id, &b"3"[..]));
        w.succeed(&running).await;
    }
}

async fn a_call_discards_the_checkpoint_of_the_old_arguments(w: &World) {
    let old = w.running(call(1)).await;
    w.report_everything(&old).await;
    w.release(&old).await;
    w.enqueue_again(call(2)).await;
    assert!(!runs(w, &old.lease.task_id, 2).await.resumes);
    assert_eq!(w.record(&old.lease.task_id).await.checkpoint, None);
}

async fn a_cancelled_successor_supersedes_nothing(w: &World) {
    let old = w.running(call(1)).await;
    w.cancel(&w.enqueue(call(2)).await).await;
    w.retry(&old, Duration::ZERO).await;
    assert_eq!(w.enqueue_again(call(3)).await, existing(&old.lease.task_id));
}

async fn a_task_that_skips_calls_is_never_changed(w: &World) {
    w.enqueue(task("sync").unique("k")).await;
    assert!(w.enqueue_again(call(1)).await.is_new());
}

async fn a_listing_shows_the_unique_key_of_a_task_with_both_keys(w: &World) {
    let id = w.enqueue(call(1).key("request")).await;
    let record = w.record(&id).await;
    let listed = w.list(TaskQuery::new(id.queue().clone(), Status::Queued, 1)).await;
    assert_eq!(listed[0].key(), record.unique_key.as_deref());
}

/// Returns the time from the last failure of a task to its retry, in seconds.
async fn backoff(w: &World, id: &TaskId) -> u64 {
    let record = w.record(id).await;
    record.due_at.unwrap().since(record.attempts.last().unwrap().ended_at).as_secs()
}

async fn changed_arguments_get_a_short_backoff_that_still_grows(w: &World) {
    let mut running = w.running(call(0)).await;
    for (version, seconds) in (1..).zip([1, 2, 4, 8, 16, 32, 60, 60]) {
        let successor = w.enqueue(call(version)).await;
        w.settle(&running, Transition::Retry { delay: 60 * MINUTE, failure: failure("down") }).await;
        assert_eq!(backoff(w, &successor).await, seconds);
        w.advance(MINUTE);
        running = runs(w, &successor, version).await;
    }

    let id = &running.lease.task_id;
    w.retry(&running, 60 * MINUTE).await;
    for (call, minutes) in [(call(8), 60), (call(9).delay(10 * MINUTE), 10), (call(10), 1), (call(11), 1)] {
        w.enqueue_again(call).await;
        assert_eq!(backoff(w, id).await / 60, minutes);
    }
    w.advance(MINUTE);
    runs(w, id, 11).await;
}

pub(crate) fn secret(text: &str) -> String {
    format!(r#"{{"token":{{"$secret":"k:{text}"}}}}"#)
}

async fn a_new_secret_is_tried_soon_and_keeps_the_checkpoint(w: &World) {
    let first = w.running(call(0).payload(secret("AA"))).await;
    w.report_everything(&first).await;
    w.enqueue(call(0).payload(secret("BB"))).await;
    w.retry(&first, 60 * MINUTE).await;
    assert_eq!(w.record(&first.lease.task_id).await.payload, secret("BB"));

    w.enqueue_again(call(0).payload(secret("CC"))).await;
    w.advance(MINUTE);
    let again = w.claim_one().await;
    assert!(again.resumes && again.payload == secret("CC"));
}

async fn a_task_with_a_checkpoint_finishes_despite_equal_calls(w: &World) {
    let mut running = w.running(call(1)).await;
    let id = running.lease.task_id.clone();
    w.report_everything(&running).await;
    let successor = w.enqueue(call(1)).await;
    let (delay, failure) = (MINUTE, || failure("down"));
    for transition in [
        Transition::Snooze { delay },
        Transition::Retry { delay, failure: failure() },
        Transition::RateLimited { delay, failure: failure() },
        Transition::Release,
    ] {
        w.settle(&running, transition).await;
        assert_eq!(w.enqueue_again(call(1)).await, existing(&successor));
        w.advance(2 * delay);
        running = runs(w, &id, 1).await;
        assert!(running.resumes);
    }
    w.advance(2 * LEASE);
    let [reclaimed] = w.sweep(10).await.try_into().unwrap();
    assert!(reclaimed.resumes);

    w.succeed(&reclaimed).await;
    assert!(!runs(w, &successor, 1).await.resumes);
}

async fn only_changed_arguments_restart_a_task_that_snoozes_at_a_checkpoint(w: &World) {
    let first = w.running(call(1)).await;
    w.report_everything(&first).await;
    w.settle(&first, Transition::Snooze { delay: 60 * MINUTE }).await;
    w.set_limits(LimitChanges::new().depth(1)).await;
    let successor = w.enqueue(call(1)).await;
    assert!(w.claim(10).await.is_empty());

    assert_eq!(w.enqueue_again(call(2)).await, existing(&successor));
    assert!(!runs(w, &first.lease.task_id, 2).await.resumes);
}

async fn a_checkpoint_saves_no_task_that_is_outdated_or_cannot_run_again(w: &World) {
    for (version, end) in
        [(2, Some(Transition::Release)), (1, Some(Transition::Failed { failure: failure("no") })), (1, None)]
    {
        let old = w.running(call(1).max_attempts(1)).await;
        w.report_everything(&old).await;
        let new = w.enqueue(call(version)).await;
        match end {
            Some(transition) => assert_eq!(w.settle(&old, transition).await, SettleOutcome::Applied(Status::Cancelled)),
            None => w.advance(2 * LEASE),
        }
        w.succeed(&w.sweep(1).await[0]).await;
        assert_eq!(w.record(&old.lease.task_id).await.superseded_by(), Some(new));
    }
}

on_all_stores! {
    changed_arguments_get_a_short_backoff_that_still_grows,
    a_new_secret_is_tried_soon_and_keeps_the_checkpoint,
    a_task_with_a_checkpoint_finishes_despite_equal_calls,
    only_changed_arguments_restart_a_task_that_snoozes_at_a_checkpoint,
    a_checkpoint_saves_no_task_that_is_outdated_or_cannot_run_again,
    calls_during_a_run_cause_one_more_run_after_it,
    a_successor_that_becomes_due_still_waits_for_the_run,
    an_attempt_without_success_is_superseded,
    a_crashed_task_is_superseded,
    a_poison_key_is_isolated_and_becomes_a_dead_letter_despite_calls,
    a_call_brings_the_policy_of_a_new_deployment,
    a_longer_time_to_live_does_not_shorten_a_backoff,
    an_expired_successor_is_not_revived,
    an_equal_call_continues_a_backoff_and_gets_all_its_attempts,
    a_call_passes_on_its_priority_and_its_due_time,
    a_call_discards_the_checkpoint_of_the_old_arguments,
    a_cancelled_successor_supersedes_nothing,
    a_task_that_skips_calls_is_never_changed,
    a_listing_shows_the_unique_key_of_a_task_with_both_keys,
}
