//! Unique keys that skip calls: when a task owns its key, and when it releases it.

use std::time::Duration;

use dtq::store::{SettleOutcome, Transition};
use dtq::types::{Status, TaskId, UniqueMode};
use dtq_tests::{LEASE, Reply, TaskBuilder, World, existing, in_progress, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);
const PERIOD: UniqueMode = UniqueMode::Period(Duration::from_secs(7200));

fn keyed(until: UniqueMode) -> TaskBuilder {
    task("a").unique_as("k", until)
}

/// The task that owns the key, found by a call that changes nothing.
async fn assert_owned_by(w: &World, owner: &TaskId) {
    let before = w.snapshot(owner).await;
    assert_eq!(w.enqueue_again(keyed(UniqueMode::UntilFinished)).await, existing(owner));
    assert_eq!(w.snapshot(owner).await, before);
    assert_eq!(before.record.and_then(|record| record.unique_key).as_deref(), Some("k"));
}

/// Asserts that the key is free, and leaves it free.
async fn assert_free(w: &World) {
    let id = w.enqueue(keyed(UniqueMode::UntilFinished)).await;
    w.cancel(&id).await;
}

async fn every_end_frees(w: &World, until: UniqueMode) {
    for status in Status::ALL {
        let brought = w.create_as(status, keyed(until)).await;
        if status.is_terminal() {
            assert_free(w).await;
            continue;
        }
        assert_owned_by(w, &brought.id).await;
        match brought.delivery.filter(|_| status == Status::Running) {
            Some(delivery) => w.succeed(&delivery).await,
            None => drop(w.cancel(&brought.id).await),
        }
        assert_free(w).await;
    }
}

async fn a_key_is_owned_until_the_task_ends_in_whatever_way(w: &World) {
    every_end_frees(w, UniqueMode::UntilFinished).await;
}

async fn a_key_is_free_once_its_task_is_not_kept(w: &World) {
    for transition in [
        Transition::Succeeded { result: None },
        Transition::Succeeded { result: Some("1".into()) },
        Transition::Cancelled { reason: "moot".into() },
        Transition::Failed { failure: dtq_tests::failure("x") },
    ] {
        let held = w.running(keyed(UniqueMode::UntilFinished).retention(Duration::ZERO).no_dead_letter()).await;
        assert_owned_by(w, &held.lease.task_id).await;
        w.settle(&held, transition).await;
        assert_eq!(w.get(&held.lease.task_id).await, None);
        assert_free(w).await;
    }
}

async fn a_key_is_owned_through_retries_snoozes_releases_and_reclaims(w: &World) {
    let id = w.enqueue(keyed(UniqueMode::UntilFinished)).await;
    w.retry(&w.claim_one().await, MINUTE).await;
    assert_owned_by(w, &id).await;
    w.advance(MINUTE);
    w.snooze(&w.claim_one().await, MINUTE).await;
    assert_owned_by(w, &id).await;
    w.advance(MINUTE);
    w.release(&w.claim_one().await).await;
    assert_owned_by(w, &id).await;
    let stale = w.claim_one().await;
    w.advance(LEASE + MINUTE);
    // The redelivered task is not blocked by its own key, and owns it until its end.
    let taken = w.sweep(1).await.remove(0);
    assert_eq!((&taken.lease.task_id, taken.reclaimed), (&id, true));
    assert_owned_by(w, &id).await;
    assert_eq!(w.settle(&stale, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    assert_owned_by(w, &id).await;
    w.succeed(&taken).await;
    assert_free(w).await;
}

async fn a_stale_worker_cannot_free_the_key_of_another_task(w: &World) {
    let stale = w.running(keyed(UniqueMode::UntilFinished).max_attempts(1)).await;
    w.advance(LEASE + MINUTE);
    assert!(w.sweep(1).await.is_empty());
    let second = w.enqueue(keyed(UniqueMode::UntilFinished)).await;
    for transition in
        [Transition::Succeeded { result: None }, Transition::Release, Transition::Snooze { delay: MINUTE }]
    {
        assert_eq!(w.settle(&stale, transition).await, SettleOutcome::Stale);
        assert_owned_by(w, &second).await;
    }
}

async fn a_task_that_obeys_a_cancellation_frees_its_key(w: &World) {
    for transition in [Transition::Release, Transition::Cancelled { reason: "requested".into() }] {
        let held = w.running(keyed(UniqueMode::UntilFinished)).await;
        assert_owned_by(w, &held.lease.task_id).await;
        w.cancel(&held.lease.task_id).await;
        w.settle_to(&held, transition, Status::Cancelled).await;
        assert_free(w).await;
    }
    let lost = w.running(keyed(UniqueMode::UntilFinished)).await;
    w.cancel(&lost.lease.task_id).await;
    w.advance(LEASE + MINUTE);
    assert!(w.sweep(1).await.is_empty());
    assert_free(w).await;
}

async fn a_waiting_retry_that_expires_frees_its_key(w: &World) {
    let held = w.running(keyed(UniqueMode::UntilFinished).ttl(MINUTE * 10)).await;
    w.retry(&held, MINUTE * 5).await;
    assert_owned_by(w, &held.lease.task_id).await;
    w.advance(MINUTE * 10);
    assert!(w.claim(1).await.is_empty());
    assert_eq!(w.status(&held.lease.task_id).await, Status::Expired);
    assert_free(w).await;
}

async fn for_a_period_a_success_keeps_the_key(w: &World) {
    let held = w.running(keyed(PERIOD)).await;
    w.succeed(&held).await;
    assert_owned_by(w, &held.lease.task_id).await;
    w.advance(MINUTE * 119);
    assert_eq!(w.enqueue_again(keyed(PERIOD)).await, existing(&held.lease.task_id));
    w.advance(MINUTE * 2);
    assert_free(w).await;
}

async fn for_a_period_a_key_outlives_the_record_of_a_success(w: &World) {
    let held = w.running(keyed(PERIOD).retention(Duration::ZERO)).await;
    w.settle(&held, Transition::Succeeded { result: None }).await;
    assert_eq!(w.get(&held.lease.task_id).await, None);
    assert_eq!(w.enqueue_again(keyed(PERIOD)).await, existing(&held.lease.task_id));
    let short = w.running(task("b").unique_as("k", PERIOD).retention(MINUTE)).await;
    w.succeed(&short).await;
    w.advance(MINUTE * 2);
    // After a second claim, because the first one lets the embedded store delete expired records.
    for _ in 0..2 {
        let answer = w.enqueue_again(task("b").unique_as("k", PERIOD)).await;
        assert_eq!(answer, existing(&short.lease.task_id));
    }
    w.advance(MINUTE * 119);
    assert_free(w).await;
}

async fn for_a_period_an_end_without_success_frees_the_key(w: &World) {
    for status in [Status::Failed, Status::DeadLettered, Status::Cancelled, Status::Expired] {
        w.create_as(status, keyed(PERIOD)).await;
        assert_free(w).await;
    }
}

async fn for_a_period_an_unfinished_task_loses_its_key_at_its_end(w: &World) {
    let first = w.running(keyed(PERIOD)).await;
    w.renew(&[&first.lease]).await;
    w.advance(MINUTE * 121);
    let second = w.enqueue(keyed(PERIOD)).await;
    w.settle(&first, Transition::Release).await;
    assert_owned_by(w, &second).await;
    w.cancel(&first.lease.task_id).await;
    assert_owned_by(w, &second).await;
}

async fn keys_belong_to_a_queue_and_a_task(w: &World) {
    w.enqueue(task("a").unique("k")).await;
    w.enqueue(task("b").unique("k")).await;
    w.enqueue(task("a").unique("k").queue("other")).await;
    w.enqueue(task("a").key("k")).await;
    assert!(!w.enqueue_again(task("a").unique("k").priority(0)).await.is_new());
}

async fn a_taken_idempotency_key_is_the_first_answer(w: &World) {
    let first = w.enqueue(task("a").key("i").unique("u")).await;
    let answer = w.enqueue_again(task("a").key("i").unique("u")).await;
    let other = w.enqueue(task("a").unique("v")).await;
    assert_eq!(answer, in_progress(&first));
    // It is skipped because of its unique key, so it does not take the idempotency key.
    let skipped = w.enqueue_again(task("a").key("j").unique("v")).await;
    assert_eq!(skipped, existing(&other));
    assert_eq!(w.find_by_key("j").await, None);
}

on_all_stores! {
    a_key_is_owned_until_the_task_ends_in_whatever_way,
    a_key_is_free_once_its_task_is_not_kept,
    a_key_is_owned_through_retries_snoozes_releases_and_reclaims,
    a_stale_worker_cannot_free_the_key_of_another_task,
    a_task_that_obeys_a_cancellation_frees_its_key,
    a_waiting_retry_that_expires_frees_its_key,
    for_a_period_a_success_keeps_the_key,
    for_a_period_a_key_outlives_the_record_of_a_success,
    for_a_period_an_end_without_success_frees_the_key,
    for_a_period_an_unfinished_task_loses_its_key_at_its_end,
    keys_belong_to_a_queue_and_a_task,
    a_taken_idempotency_key_is_the_first_answer,
}
