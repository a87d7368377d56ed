//! A cancellation and another operation on the task at the same time. For each pair, the result does not depend on
//! timing:
//!
//! | operation | reply to the cancellation | the task ends as |
//! |---|---|---|
//! | success | already finished | succeeded |
//! | | requested | succeeded |
//! | failure, retry, snooze, release, reclaim | cancelled, or requested | cancelled |
//! | failure permanently | already finished | dead-lettered |
//! | claim | cancelled | cancelled, and was never delivered |
//! | | requested | as its handler ends |

use std::sync::Arc;
use std::time::Duration;

use dtq::store::{ActionOutcome, ActionRequest, Claim, SettleOutcome, Settlement, Store, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Actor, Delivery, Status, TaskId};
use dtq_tests::{LEASE, World, claim_request, failure, on_all_stores, promptly, sized, task, worker};

fn rounds() -> usize {
    sized(20, 60)
}

async fn cancel(store: Arc<dyn Store>, id: TaskId) -> ActionOutcome {
    ActionRequest::cancel(&id, false, Actor::new("a test", "withdrawn")).send_one(&*store).await.unwrap()
}

async fn settle(store: Arc<dyn Store>, delivery: Delivery, verdict: Transition) -> SettleOutcome {
    store.settle(vec![Settlement { delivery, transition: verdict }]).await.unwrap().remove(0)
}

/// Two stores, so that neither call waits for the other in this process.
async fn pair(w: &World) -> (Arc<dyn Store>, Arc<dyn Store>) {
    (w.store(), w.second_store().await)
}

/// Settles and cancels a running task at the same time. Returns both replies and the final status.
async fn beside(
    stores: &(Arc<dyn Store>, Arc<dyn Store>),
    w: &World,
    verdict: &Transition,
    cancel_first: bool,
) -> (ActionOutcome, SettleOutcome, TaskId) {
    let delivery = w.running(task("a")).await;
    let id = delivery.lease.task_id.clone();
    let settles = tokio::spawn(settle(stores.0.clone(), delivery, verdict.clone()));
    let cancels = tokio::spawn(cancel(stores.1.clone(), id.clone()));
    let (settled, outcome) = if cancel_first {
        let outcome = promptly("cancel", cancels).await.unwrap();
        (promptly("settle", settles).await.unwrap(), outcome)
    } else {
        (promptly("settle", settles).await.unwrap(), promptly("cancel", cancels).await.unwrap())
    };
    (outcome, settled, id)
}

/// One final event in the log, and it matches the record.
async fn assert_one_end(w: &World, id: &TaskId, status: Status) {
    let record = w.record(id).await;
    assert_eq!(record.status, status);
    let ends = |kind: &EventKind| {
        matches!(kind, EventKind::Succeeded | EventKind::Failed | EventKind::DeadLettered | EventKind::Cancelled)
    };
    assert_eq!(w.events_of(id).await.iter().filter(|kind| ends(kind)).count(), 1);
    if status == Status::Cancelled {
        assert_eq!(record.last_failure().unwrap().message, "withdrawn", "the reason is kept");
    }
}

async fn a_success_wins(w: &World) {
    let stores = pair(w).await;
    for round in 0..rounds() {
        let verdict = Transition::Succeeded { result: None };
        let (outcome, settled, id) = beside(&stores, w, &verdict, round % 2 == 0).await;
        assert!(matches!(outcome, ActionOutcome::Requested | ActionOutcome::InvalidStatus(Status::Succeeded)));
        assert_eq!(settled, SettleOutcome::Applied(Status::Succeeded));
        assert_one_end(w, &id, Status::Succeeded).await;
    }
}

async fn a_failure_for_good_wins_only_when_it_came_first(w: &World) {
    let stores = pair(w).await;
    for round in 0..rounds() {
        let verdict = Transition::Failed { failure: failure("broke") };
        let (outcome, settled, id) = beside(&stores, w, &verdict, round % 2 == 0).await;
        let status = match outcome {
            ActionOutcome::Requested => Status::Cancelled,
            ActionOutcome::InvalidStatus(Status::DeadLettered) => Status::DeadLettered,
            other => panic!("{other:?}"),
        };
        assert_eq!(settled, SettleOutcome::Applied(status));
        assert_one_end(w, &id, status).await;
    }
}

async fn a_cancellation_wins_over_a_retry(w: &World) {
    let stores = pair(w).await;
    let verdicts = [
        (Transition::Retry { delay: Duration::from_secs(3600), failure: failure("again") }, Status::Retrying),
        (Transition::Snooze { delay: Duration::from_secs(3600) }, Status::Delayed),
        (Transition::Release, Status::Queued),
    ];
    for round in 0..rounds() {
        let (verdict, waits) = &verdicts[round % 3];
        let (outcome, settled, id) = beside(&stores, w, verdict, round % 2 == 0).await;
        match outcome {
            // Before the settlement, which then cancelled the task.
            ActionOutcome::Requested => assert_eq!(settled, SettleOutcome::Applied(Status::Cancelled)),
            // After it.
            ActionOutcome::Done => assert_eq!(settled, SettleOutcome::Applied(*waits)),
            other => panic!("{other:?}"),
        }
        assert_one_end(w, &id, Status::Cancelled).await;
    }
    assert_eq!(w.stats().await.unfinished(), 0);
    assert!(w.claim(10).await.is_empty());
}

async fn a_cancellation_during_a_reclaim_is_not_lost(w: &World) {
    let stores = pair(w).await;
    for _ in 0..rounds() {
        let lost = w.running(task("a")).await;
        let id = lost.lease.task_id.clone();
        w.advance(LEASE * 2);
        let sweep = Claim { worker: worker("w2"), sweep: true, ..claim_request(1) };
        let taker = stores.0.clone();
        let takes = tokio::spawn(async move { taker.claim(sweep).await.unwrap().deliveries });
        let outcome = promptly("cancel", cancel(stores.1.clone(), id.clone())).await;
        let taken = promptly("sweep", takes).await.unwrap();
        match (outcome, taken.first()) {
            // Before: the claim that reclaims the task ends it.
            (ActionOutcome::Requested, None) => {}
            // After: the new worker gets the request, and the old one cannot settle.
            (ActionOutcome::Requested, Some(next)) => {
                assert_eq!(w.settle(&lost, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
                let verdict = Transition::Retry { delay: Duration::ZERO, failure: failure("stops") };
                assert_eq!(w.settle(next, verdict).await, SettleOutcome::Applied(Status::Cancelled));
            }
            (ActionOutcome::InvalidStatus(_), _) => panic!("no worker finished it"),
            other => panic!("{other:?}"),
        }
        assert_one_end(w, &id, Status::Cancelled).await;
    }
}

async fn a_cancellation_during_a_claim_prevents_it_or_reaches_the_worker(w: &World) {
    let stores = pair(w).await;
    for _ in 0..rounds() {
        let id = w.enqueue(task("a")).await;
        let claimer = stores.0.clone();
        let claims = tokio::spawn(async move { claimer.claim(claim_request(1)).await.unwrap().deliveries });
        let outcome = promptly("cancel", cancel(stores.1.clone(), id.clone())).await;
        let claimed = promptly("claim", claims).await.unwrap();
        match (outcome, claimed.first()) {
            (ActionOutcome::Done, None) => {}
            (ActionOutcome::Requested, Some(held)) => {
                w.settle_to(held, Transition::Release, Status::Cancelled).await;
            }
            other => panic!("{other:?}"),
        }
        assert_one_end(w, &id, Status::Cancelled).await;
    }
}

on_all_stores! {
    a_success_wins,
    a_failure_for_good_wins_only_when_it_came_first,
    a_cancellation_wins_over_a_retry,
    a_cancellation_during_a_reclaim_is_not_lost,
    a_cancellation_during_a_claim_prevents_it_or_reaches_the_worker,
}
