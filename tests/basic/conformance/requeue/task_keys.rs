//! Requeuing tasks that have idempotency keys or unique keys.

use std::time::Duration;

use dtq::store::{ActionOutcome, RequeueFrom, RequeueMode, TaskAction};
use dtq::types::Status;
use dtq_tests::{World, existing, in_progress, on_all_stores, task};

use crate::task_keys::merging::replacing;
use crate::task_keys::successors::{call, runs};

const MINUTE: Duration = Duration::from_secs(60);

async fn a_requeued_task_takes_its_keys_again(w: &World) {
    let running = w.running(task("a").key("k").unique("u")).await;
    let id = &running.lease.task_id;
    w.fail(&running).await;
    w.requeue(id).await;
    assert_eq!(w.enqueue_again(task("a").key("k")).await, in_progress(id));
    assert_eq!(w.enqueue_again(task("a").unique("u")).await, existing(id));
}

async fn a_requeue_also_removes_the_time_to_live_of_a_merged_call(w: &World) {
    let id = w.enqueue(replacing().ttl(20 * MINUTE)).await;
    w.advance(15 * MINUTE);
    assert_eq!(w.enqueue_again(replacing().ttl(20 * MINUTE)).await, existing(&id));
    w.fail(&w.claim_one().await).await;

    w.advance(60 * MINUTE);
    w.requeue(&id).await;
    assert_eq!(w.claim_one().await.expires_at, None);
}

async fn of_many_dead_letters_the_latest_is_requeued(w: &World) {
    for version in 1..=84 {
        w.fail(&w.running(call(version)).await).await;
    }
    let latest = w.dead_letters().await.pop().unwrap().id;
    let report = w.tasks().status(Status::DeadLettered).requeue("repaired").await.unwrap();
    assert_eq!((report.done, report.superseded, report.discarded), (1, 83, 83));
    runs(w, &latest, 84).await;
    assert_eq!(w.stats().await.dead_letters, 0);
}

async fn a_dead_letter_stays_superseded_when_the_later_task_is_gone(w: &World) {
    let old = w.running(call(1)).await;
    w.fail(&old).await;
    let new = w.running(call(2).retention(Duration::ZERO)).await;
    w.succeed(&new).await;
    w.advance(20 * 24 * 60 * MINUTE);
    assert!(w.sweep(1).await.is_empty());
    let requeue = TaskAction::requeue(RequeueFrom::DeadLetters);
    let outcome = w.act_on(&old.lease.task_id, requeue).await;
    assert_eq!(outcome, ActionOutcome::Superseded { by: new.lease.task_id, discarded: true });
}

async fn a_requeue_with_new_arguments_does_not_discard_a_superseded_dead_letter(w: &World) {
    let old = w.running(call(1)).await;
    w.fail(&old).await;
    let by = w.enqueue(call(2)).await;
    let payload = Some("{}".into());
    let requeue = TaskAction::Requeue {
        payload_hash: None,
        from: RequeueFrom::DeadLetters,
        payload,
        mode: RequeueMode::Continue,
        force: false,
    };
    assert_eq!(w.act_on(&old.lease.task_id, requeue).await, ActionOutcome::Superseded { by, discarded: false });
    assert_eq!(w.stats().await.dead_letters, 1);
}

async fn a_cancelled_successor_is_requeued_once_the_earlier_task_has_ended(w: &World) {
    let first = w.running(call(1)).await;
    let second = w.enqueue(call(2)).await;
    w.cancel(&second).await;
    let requeue = TaskAction::requeue(RequeueFrom::Unsuccessful);
    assert_eq!(w.act_on(&second, requeue).await, ActionOutcome::KeyConflict(first.lease.task_id.clone()));
    w.succeed(&first).await;
    w.requeue(&second).await;
    runs(w, &second, 2).await;
}

async fn a_task_is_not_requeued_while_another_has_its_idempotency_key(w: &World) {
    let dead = w.running(task("a").key("k")).await;
    w.fail(&dead).await;
    let owner = w.running(task("a").key("k").replacing()).await;
    let requeue = TaskAction::requeue(RequeueFrom::Unsuccessful);
    let conflict = ActionOutcome::KeyConflict(owner.lease.task_id.clone());
    assert_eq!(w.act_on(&dead.lease.task_id, requeue.clone()).await, conflict);
    w.succeed(&owner).await;
    assert_eq!(w.act_on(&dead.lease.task_id, requeue).await, conflict);
}

on_all_stores! {
    a_task_is_not_requeued_while_another_has_its_idempotency_key,
    a_requeued_task_takes_its_keys_again,
    a_requeue_also_removes_the_time_to_live_of_a_merged_call,
    of_many_dead_letters_the_latest_is_requeued,
    a_dead_letter_stays_superseded_when_the_later_task_is_gone,
    a_requeue_with_new_arguments_does_not_discard_a_superseded_dead_letter,
    a_cancelled_successor_is_requeued_once_the_earlier_task_has_ended,
}
