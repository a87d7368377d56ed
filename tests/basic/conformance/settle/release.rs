//! Workers that release tasks at a shutdown, and workflows that yield.

use dtq::store::{Claim, ClaimKind, RenewOutcome, SettleOutcome, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Delivery, Status};
use dtq_tests::workflow_requests::first_advance;
use dtq_tests::{LEASE, World, claim_request, on_all_stores, task, worker};

async fn a_released_task_is_queued_again_at_once(w: &World) {
    let first = w.running(task("a")).await;
    assert_eq!(w.settle(&first, Transition::Release).await, SettleOutcome::Applied(Status::Queued));
    assert_eq!(
        (w.status(&first.lease.task_id).await, w.record(&first.lease.task_id).await.due_at),
        (Status::Queued, None)
    );
    assert_eq!((w.stats().await.queued, w.stats().await.running), (1, 0));
    let claim = Claim { worker: worker("w2"), ..claim_request(1) };
    assert_eq!(w.claim_with(claim).await.deliveries.len(), 1);
}

async fn a_release_is_as_if_it_never_started(w: &World) {
    let first = w.running(task("a")).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    assert_eq!((second.lease.attempt, second.reclaimed, &second.payload), (1, false, &first.payload));
    let record = w.record(&first.lease.task_id).await;
    assert_eq!((record.attempt, record.attempts), (1, vec![]));
    assert_eq!(w.stats().await.retries, 0);
}

async fn every_grant_of_one_attempt_has_its_own_token(w: &World) {
    let mut tokens = std::collections::HashSet::new();
    let mut delivery = w.running(task("a")).await;
    for _ in 0..10 {
        assert!(tokens.insert(delivery.lease.token.clone()), "a token was granted twice");
        w.release(&delivery).await;
        delivery = w.claim_one().await;
    }
}

async fn a_release_writes_an_event(w: &World) {
    use EventKind::{Queued, Released, Started};
    let first = w.running(task("a")).await;
    w.release(&first).await;
    w.claim_one().await;
    assert_eq!(w.events_of(&first.lease.task_id).await, [Queued, Started, Released, Started]);
}

async fn the_last_attempt_survives_a_release(w: &World) {
    let first = w.running(task("a").max_attempts(1)).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    w.succeed(&second).await;
}

async fn the_lease_before_a_release_is_stale_although_the_attempt_is_the_same(w: &World) {
    let first = w.running(task("a")).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    assert_eq!(w.settle(&first, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    assert_eq!(w.renew(&[&first.lease, &second.lease]).await, [RenewOutcome::Lost, RenewOutcome::Renewed]);
    w.succeed(&second).await;
}

async fn a_released_task_cannot_be_lost(w: &World) {
    let first = w.running(task("a").max_attempts(1)).await;
    w.release(&first).await;
    w.advance(LEASE * 2);
    let second = w.sweep(1).await.remove(0);
    assert_eq!((second.lease.attempt, second.reclaimed), (1, false));
}

async fn a_reclaimed_task_can_be_released_and_keeps_its_attempt(w: &World) {
    w.running(task("a")).await;
    w.advance(LEASE * 2);
    let taken = w.sweep(1).await.remove(0);
    w.release(&taken).await;
    assert_eq!(w.claim_one().await.lease.attempt, 2);
}

/// Returns the attempt of a workflow that has started.
async fn started_workflow(w: &World) -> Delivery {
    let delivery = w.running(task("flow").workflow()).await;
    assert!(w.store().advance(first_advance(&delivery.lease, Vec::new())).await.unwrap());
    delivery
}

async fn resumptions(w: &World) -> Vec<Delivery> {
    w.claim_with(Claim { kind: ClaimKind::Resumptions, ..claim_request(1) }).await.deliveries
}

async fn a_workflow_that_yields_waits_behind_the_other_tasks(w: &World) {
    let workflow = started_workflow(w).await;
    let other = w.enqueue(task("a")).await;
    w.settle_to(&workflow, Transition::Yield, Status::Queued).await;
    assert!(resumptions(w).await.is_empty());
    assert_eq!(w.claim_one().await.lease.task_id, other);
    let again = w.claim_one().await;
    assert_eq!((&again.lease.task_id, again.lease.attempt, again.reclaimed), (&workflow.lease.task_id, 1, false));
}

async fn a_cancelled_workflow_resumes_whether_it_yields_before_or_after_the_request(w: &World) {
    for yields_first in [true, false] {
        let workflow = started_workflow(w).await;
        if yields_first {
            w.settle_to(&workflow, Transition::Yield, Status::Queued).await;
            w.cancel(&workflow.lease.task_id).await;
        } else {
            w.cancel(&workflow.lease.task_id).await;
            w.settle_to(&workflow, Transition::Yield, Status::Queued).await;
        }
        assert_eq!(resumptions(w).await[0].lease.task_id, workflow.lease.task_id);
    }
}

on_all_stores! {
    a_workflow_that_yields_waits_behind_the_other_tasks,
    a_cancelled_workflow_resumes_whether_it_yields_before_or_after_the_request,
    a_released_task_is_queued_again_at_once,
    a_release_is_as_if_it_never_started,
    every_grant_of_one_attempt_has_its_own_token,
    a_release_writes_an_event,
    the_last_attempt_survives_a_release,
    the_lease_before_a_release_is_stale_although_the_attempt_is_the_same,
    a_released_task_cannot_be_lost,
    a_reclaimed_task_can_be_released_and_keeps_its_attempt,
}
