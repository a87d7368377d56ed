//! Tasks that a worker does not know stay in the queue for other workers.

use std::time::Duration;

use dtq::store::{Claim, ClaimReply};
use dtq::types::limits::LimitChanges;
use dtq::types::{Status, TaskId};
use dtq_tests::{LEASE, World, claim_request, on_all_stores, task, worker};

const HOUR: Duration = Duration::from_secs(3600);

/// Claims for worker `old`, which does not know tasks named `new`.
async fn claim_as_old(w: &World, max: usize) -> ClaimReply {
    w.claim_with(Claim { worker: worker("old"), unknown: vec!["x".into(), "new".into()], ..claim_request(max) }).await
}

fn ids(claimed: ClaimReply) -> Vec<TaskId> {
    claimed.deliveries.into_iter().map(|delivery| delivery.lease.task_id).collect()
}

async fn unknown_tasks_are_left_to_other_workers_in_their_order(w: &World) {
    let first = w.enqueue(task("new")).await;
    let known = w.enqueue(task("old")).await;
    let second = w.enqueue(task("new")).await;
    let last = w.enqueue(task("old")).await;
    assert_eq!(ids(claim_as_old(w, 1).await), [known]);
    let looked = claim_as_old(w, 10).await;
    assert!(!looked.more, "nothing is left for this worker");
    assert_eq!(ids(looked), [last]);
    assert_eq!((w.status(&first).await, w.stats().await.queued), (Status::Queued, 2));
    let later = w.enqueue(task("old")).await;
    assert_eq!(ids(w.claim_with(claim_request(10)).await), [first, second, later]);
}

async fn unknown_tasks_hold_up_no_known_one_however_many_they_are(w: &World) {
    w.enqueue_many(300, || task("new")).await;
    let known = w.enqueue(task("old")).await;
    let claim = Claim { worker: worker("old"), unknown: vec!["new".into()], ..claim_request(10) };
    let taken = w.drain(claim).await;
    assert_eq!(taken.iter().map(|delivery| &delivery.lease.task_id).collect::<Vec<_>>(), [&known]);
    assert_eq!(w.drain(claim_request(100)).await.len(), 300);
    w.enqueue(task("old")).await;
    assert_eq!(w.claim(10).await.len(), 1);
}

async fn unknown_tasks_that_become_due_are_left_to_others(w: &World) {
    let delayed = w.enqueue(task("new").delay(HOUR)).await;
    let retried = w.running(task("new")).await;
    w.retry(&retried, HOUR).await;
    w.advance(HOUR);
    assert!(claim_as_old(w, 10).await.deliveries.is_empty());
    let taken = w.claim(10).await;
    assert_eq!(taken.len(), 2);
    for delivery in taken {
        assert_eq!(delivery.lease.attempt, if delivery.lease.task_id == delayed { 1 } else { 2 });
    }
}

async fn an_unknown_task_that_was_skipped_can_be_cancelled(w: &World) {
    let ids_of_new = [w.enqueue(task("new")).await, w.enqueue(task("new")).await];
    assert!(claim_as_old(w, 10).await.deliveries.is_empty());
    w.cancel(&ids_of_new[0]).await;
    assert_eq!(w.status(&ids_of_new[0]).await, Status::Cancelled);
    assert_eq!(ids(w.claim_with(claim_request(10)).await), ids_of_new[1..]);
}

async fn a_limit_holds_for_tasks_that_another_worker_does_not_know(w: &World) {
    w.set_limits(LimitChanges::new().task_concurrency("new", 1)).await;
    w.enqueue_many(2, || task("new")).await;
    assert!(claim_as_old(w, 10).await.deliveries.is_empty());
    let held = w.claim_one().await;
    assert!(w.claim(10).await.is_empty());
    w.succeed(&held).await;
    assert!(claim_as_old(w, 10).await.deliveries.is_empty());
    w.claim_one().await;
}

async fn a_delivery_has_the_time_at_which_its_task_was_ready(w: &World) {
    let id = w.enqueue(task("a").delay(HOUR)).await;
    w.advance(HOUR * 2);
    let first = w.claim_one().await;
    // This claim promoted it.
    w.assert_passed(first.claimed_at.since(first.ready_at), Duration::ZERO);
    w.release(&first).await;
    w.advance(HOUR);
    let second = w.claim_one().await;
    w.assert_passed(second.claimed_at.since(second.ready_at), HOUR);
    w.release(&second).await;
    w.advance(HOUR);
    let third = w.claim_one().await;
    w.assert_passed(third.claimed_at.since(third.ready_at), HOUR * 2);
    w.retry(&third, HOUR).await;
    w.advance(HOUR);
    let retried = w.claim_one().await;
    w.assert_passed(retried.claimed_at.since(retried.ready_at), Duration::ZERO);
    w.fail(&retried).await;
    w.advance(HOUR);
    w.requeue(&id).await;
    w.advance(HOUR);
    let requeued = w.claim_one().await;
    w.assert_passed(requeued.claimed_at.since(requeued.ready_at), HOUR);
    w.advance(LEASE * 2);
    let taken = w.sweep(1).await.remove(0);
    assert_eq!((taken.reclaimed, taken.ready_at), (true, taken.claimed_at));
}

on_all_stores! {
    unknown_tasks_are_left_to_other_workers_in_their_order,
    unknown_tasks_hold_up_no_known_one_however_many_they_are,
    unknown_tasks_that_become_due_are_left_to_others,
    an_unknown_task_that_was_skipped_can_be_cancelled,
    a_limit_holds_for_tasks_that_another_worker_does_not_know,
    a_delivery_has_the_time_at_which_its_task_was_ready,
}
