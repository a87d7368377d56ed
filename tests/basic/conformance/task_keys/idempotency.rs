//! Idempotency keys: one task for each key, until the key expires.

use std::time::Duration;

use dtq::store::{EnqueueOutcome, KeyConflict, Refusal};
use dtq::types::event::EventKind;
use dtq::types::{Idempotency, Status, TaskId};
use dtq_tests::{
    LEASE, Reply, TaskBuilder, World, claim_request, conflict, existing, in_progress, on_all_stores, queue, task,
};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
/// Longer than any key in these checks is kept.
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

/// A task with the key `k`, whose record is kept longer than the key.
fn keyed() -> TaskBuilder {
    task("a").key("k").retention(WEEK * 2)
}

/// Asserts that further calls with the key create no task and change nothing. `expected` is the reply for the same
/// arguments, and `of_others` the conflict for other ones.
async fn assert_replies(w: &World, id: &TaskId, expected: EnqueueOutcome, of_others: KeyConflict) {
    let before = w.snapshot(id).await;
    let events = w.events(std::slice::from_ref(id.queue())).await;
    assert_eq!(w.enqueue_again(keyed().priority(9)).await, expected);
    let refusal = Refusal::Key { id: id.clone(), other_arguments: true, conflict: of_others };
    assert_eq!(w.enqueue_again(keyed().payload("other")).await, EnqueueOutcome::Refused(refusal));
    assert_eq!(w.snapshot(id).await, before);
    assert_eq!(w.events(std::slice::from_ref(id.queue())).await, events);
    assert_eq!(w.find_by_key("k").await.as_ref(), Some(id));
}

async fn assert_in_progress(w: &World, id: &TaskId) {
    assert_replies(w, id, in_progress(id), KeyConflict::OtherArguments).await;
}

async fn assert_answered(w: &World, id: &TaskId) {
    match w.status(id).await {
        Status::Succeeded => assert_replies(w, id, existing(id), KeyConflict::OtherArguments).await,
        status => assert_replies(w, id, conflict(id, KeyConflict::Ended(status)), KeyConflict::Ended(status)).await,
    }
}

async fn in_status(w: &World, status: Status) {
    let id = w.create_as(status, keyed()).await.id;
    assert_eq!(w.record(&id).await.idempotency_key.as_deref(), Some("k"));
    if !status.is_terminal() {
        assert_in_progress(w, &id).await;
        w.advance(WEEK);
        return assert_in_progress(w, &id).await;
    }
    assert_answered(w, &id).await;
    w.advance(Idempotency::DEFAULT_KEEP / 2);
    assert_answered(w, &id).await;
    w.advance(Idempotency::DEFAULT_KEEP / 2 + SECOND);
    if status == Status::DeadLettered {
        assert_answered(w, &id).await;
        w.advance(dtq::types::Policy::DEAD_LETTER_RETENTION);
    }
    assert_eq!(w.find_by_key("k").await, None, "{status}");
    assert!(w.enqueue_again(keyed()).await.is_new(), "{status}");
}

async fn a_delayed_task_is_in_progress(w: &World) {
    in_status(w, Status::Delayed).await;
}

async fn a_queued_task_is_in_progress(w: &World) {
    in_status(w, Status::Queued).await;
}

async fn a_running_task_is_in_progress(w: &World) {
    in_status(w, Status::Running).await;
}

async fn a_retrying_task_is_in_progress(w: &World) {
    in_status(w, Status::Retrying).await;
}

async fn a_succeeded_task_is_answered_until_its_key_lapses(w: &World) {
    in_status(w, Status::Succeeded).await;
}

async fn a_failed_task_is_answered_until_its_key_lapses(w: &World) {
    in_status(w, Status::Failed).await;
}

async fn a_dead_letter_is_answered_until_its_key_lapses(w: &World) {
    in_status(w, Status::DeadLettered).await;
}

async fn a_cancelled_task_is_answered_until_its_key_lapses(w: &World) {
    in_status(w, Status::Cancelled).await;
}

async fn an_expired_task_is_answered_until_its_key_lapses(w: &World) {
    in_status(w, Status::Expired).await;
}

async fn a_key_stays_in_progress_through_retries_snoozes_and_releases(w: &World) {
    let id = w.enqueue(keyed()).await;
    w.retry(&w.claim_one().await, Duration::ZERO).await;
    assert_in_progress(w, &id).await;
    w.snooze(&w.claim_one().await, Duration::ZERO).await;
    assert_in_progress(w, &id).await;
    w.release(&w.claim_one().await).await;
    assert_in_progress(w, &id).await;
    w.claim_one().await;
    w.advance(LEASE + SECOND);
    let taken = w.sweep(1).await.remove(0);
    assert_eq!((&taken.lease.task_id, taken.reclaimed), (&id, true));
    assert_in_progress(w, &id).await;
    w.cancel(&id).await;
    assert_replies(w, &id, conflict(&id, KeyConflict::BeingCancelled), KeyConflict::OtherArguments).await;
    w.succeed(&taken).await;
    assert_answered(w, &id).await;
}

async fn a_task_that_is_lost_or_obeys_a_cancellation_ends_its_key(w: &World) {
    let lost = w.running(keyed().max_attempts(1)).await.lease.task_id;
    w.advance(LEASE + SECOND);
    assert!(w.sweep(1).await.is_empty());
    assert_eq!(w.status(&lost).await, Status::DeadLettered);
    assert_answered(w, &lost).await;
    let held = w.running(keyed().replacing()).await;
    w.cancel(&held.lease.task_id).await;
    w.settle_to(&held, dtq::store::Transition::Release, Status::Cancelled).await;
    assert_answered(w, &held.lease.task_id).await;
}

async fn a_key_whose_task_is_gone_is_free(w: &World) {
    let held = w.running(task("a").key("k").retention(HOUR)).await;
    w.succeed(&held).await;
    w.advance(HOUR + SECOND);
    assert_eq!(w.find_by_key("k").await, None);
    let second = w.enqueue(keyed()).await;
    assert_in_progress(w, &second).await;
}

async fn without_retention_a_key_is_free_at_once(w: &World) {
    let held = w.running(task("a").key("k").retention(Duration::ZERO)).await;
    assert_in_progress(w, &held.lease.task_id).await;
    w.succeed(&held).await;
    assert_eq!(w.find_by_key("k").await, None);
    let next = w.enqueue(keyed()).await;
    assert_eq!(w.find_by_key("k").await, Some(next));
}

async fn each_key_is_remembered_for_its_own_time(w: &World) {
    let short = Idempotency::new("k").keep(Duration::from_secs(60));
    let held = w.running(task("a").key(short).retention(WEEK)).await;
    w.advance(HOUR);
    w.succeed(&held).await;
    w.advance(Duration::from_secs(30));
    assert_answered(w, &held.lease.task_id).await;
    w.advance(Duration::from_secs(31));
    assert!(w.enqueue_again(keyed()).await.is_new());
    // The record of the first task still has the key, but its end must not affect the second task.
    assert_eq!(w.record(&held.lease.task_id).await.idempotency_key.as_deref(), Some("k"));
    assert_eq!(w.settle(&held, dtq::store::Transition::Release).await, dtq::store::SettleOutcome::Stale);
    assert_ne!(w.find_by_key("k").await, Some(held.lease.task_id));
}

async fn twins_within_a_batch_are_one_task(w: &World) {
    let tasks = (0..300).map(|n| task("a").key(format!("k{}", n % 3)).build()).collect();
    let answers = w.enqueue_all(tasks).await;
    let made: Vec<_> = answers[..3].iter().map(Reply::id).collect();
    for (n, answer) in answers.iter().enumerate() {
        let expected = if n < 3 { EnqueueOutcome::New(made[n].clone()) } else { in_progress(made[n % 3]) };
        assert_eq!(*answer, expected, "{n}");
    }
    assert_eq!(w.drain(claim_request(10)).await.len(), 3);
}

async fn tasks_with_and_without_keys_mix_in_a_batch(w: &World) {
    w.enqueue(task("a").key("taken")).await;
    let of = |n: usize| match n % 4 {
        0 => task("a").key("taken"),
        1 => task("a").key(format!("free {n}")).delay(HOUR),
        2 => task("a").key(format!("free {n}")),
        _ => task("a"),
    };
    let answers = w.enqueue_all((0..40).map(|n| of(n).payload(n.to_string()).build()).collect()).await;
    for (n, answer) in answers.iter().enumerate() {
        assert_eq!(answer.is_new(), n % 4 != 0, "{n}");
    }
    let stats = w.stats().await;
    assert_eq!((stats.queued, stats.delayed), (21, 10));
    let events = w.events(&[queue(dtq_tests::DEFAULT)]).await;
    assert_eq!(events.iter().filter(|event| event.kind == EventKind::Queued).count(), 31);
    w.advance(HOUR);
    assert_eq!(w.drain(claim_request(50)).await.len(), 31);
}

async fn keys_belong_to_a_queue(w: &World) {
    w.enqueue(task("a").key("k")).await;
    w.enqueue(task("a").key("k").queue("other")).await;
    assert_eq!(w.find_by_key("unknown").await, None);
    assert!(w.store().find_by_key(&queue("never-seen"), "k").await.unwrap().idempotent.is_empty());
}

async fn odd_keys_are_kept_apart(w: &World) {
    let long = "é".repeat(256);
    let odd = ["a\0b", "a\0c", "a", "a\nb", "{q}", "}{", " ", "s 1", "\u{1F600}", "\u{2028}", "%z(.*)", "'\"", &long];
    let mut ids = Vec::new();
    for key in odd {
        ids.push(w.enqueue(task("a").key(key).unique(key)).await);
    }
    for (key, id) in odd.iter().zip(&ids) {
        let record = w.record(id).await;
        assert_eq!((record.idempotency_key.as_deref(), record.unique_key.as_deref()), (Some(*key), Some(*key)));
        assert_eq!(w.find_by_key(key).await.as_ref(), Some(id), "{key:?}");
        assert_eq!(w.enqueue_again(task("a").key(*key)).await, in_progress(id), "{key:?}");
        assert_eq!(w.enqueue_again(task("a").unique(*key)).await, existing(id), "{key:?}");
    }
    for delivery in w.drain(claim_request(50)).await {
        w.succeed(&delivery).await;
    }
    for key in odd {
        w.enqueue(task("a").unique(key)).await;
    }
}

on_all_stores! {
    a_delayed_task_is_in_progress,
    a_queued_task_is_in_progress,
    a_running_task_is_in_progress,
    a_retrying_task_is_in_progress,
    a_succeeded_task_is_answered_until_its_key_lapses,
    a_failed_task_is_answered_until_its_key_lapses,
    a_dead_letter_is_answered_until_its_key_lapses,
    a_cancelled_task_is_answered_until_its_key_lapses,
    an_expired_task_is_answered_until_its_key_lapses,
    a_key_stays_in_progress_through_retries_snoozes_and_releases,
    a_task_that_is_lost_or_obeys_a_cancellation_ends_its_key,
    a_key_whose_task_is_gone_is_free,
    without_retention_a_key_is_free_at_once,
    each_key_is_remembered_for_its_own_time,
    twins_within_a_batch_are_one_task,
    tasks_with_and_without_keys_mix_in_a_batch,
    keys_belong_to_a_queue,
    odd_keys_are_kept_apart,
}
