//! Several workers and clients at the same time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dtq::store::{ActionOutcome, ActionRequest, Claim, SettleOutcome, Settlement, Store, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Actor, Delivery, Status, TaskId};
use dtq_tests::{LEASE, Reply, World, claim_request, failure, on_all_stores, promptly, task, worker};
use tokio::task::JoinSet;

const ROUNDS: usize = 20;

/// Claims in small batches until no task is left.
async fn claim_all(store: Arc<dyn Store>, name: String) -> Vec<Delivery> {
    let mut all = Vec::new();
    loop {
        let claim = Claim { worker: worker(&name), sweep: true, ..claim_request(7) };
        let claimed = store.claim(claim).await.unwrap();
        if claimed.deliveries.is_empty() && !claimed.more {
            return all;
        }
        all.extend(claimed.deliveries);
    }
}

/// Lets four workers on two handles claim everything at the same time.
async fn four_claimers(w: &World) -> Vec<Delivery> {
    let stores = [w.store(), w.second_store().await];
    let mut claimers = JoinSet::new();
    for n in 0..4 {
        claimers.spawn(claim_all(stores[n % 2].clone(), format!("racer-{n}")));
    }
    promptly("four workers claim", claimers.join_all()).await.into_iter().flatten().collect()
}

fn assert_each_once(deliveries: &[Delivery], ids: &[TaskId]) {
    let mut counts: HashMap<&TaskId, usize> = ids.iter().map(|id| (id, 0)).collect();
    for delivery in deliveries {
        *counts.get_mut(&delivery.lease.task_id).expect("a task of ours") += 1;
    }
    let wrong: Vec<_> = counts.into_iter().filter(|&(_, count)| count != 1).collect();
    assert!(wrong.is_empty(), "not delivered exactly once: {wrong:?}");
}

async fn settle(store: Arc<dyn Store>, delivery: Delivery, verdict: Transition) -> SettleOutcome {
    store.settle(vec![Settlement { delivery, transition: verdict }]).await.unwrap().remove(0)
}

async fn two_claimers_never_share_a_task(w: &World) {
    let ids = w.enqueue_many(300, || task("a")).await;
    assert_each_once(&four_claimers(w).await, &ids);
}

async fn one_task_claimed_by_many_at_once_has_one_winner(w: &World) {
    for _ in 0..ROUNDS {
        let id = w.enqueue(task("a")).await;
        let won = four_claimers(w).await;
        assert_each_once(&won, std::slice::from_ref(&id));
        w.succeed(&won[0]).await;
        assert_eq!(w.events_of(&id).await, [EventKind::Queued, EventKind::Started, EventKind::Succeeded]);
    }
}

async fn tasks_that_come_due_are_promoted_once(w: &World) {
    let ids = w.enqueue_many(200, || task("a").delay(Duration::from_secs(60))).await;
    w.advance(Duration::from_secs(61));
    assert_each_once(&four_claimers(w).await, &ids);
    for id in &ids[..5] {
        let kinds = w.events_of(id).await;
        assert_eq!(kinds, [EventKind::Queued, EventKind::Queued, EventKind::Started]);
    }
}

async fn lost_tasks_are_reclaimed_by_one_worker(w: &World) {
    let ids = w.enqueue_many(100, || task("a")).await;
    w.claim(100).await;
    w.advance(LEASE + Duration::from_secs(1));
    let taken = four_claimers(w).await;
    assert_each_once(&taken, &ids);
    assert!(taken.iter().all(|delivery| delivery.lease.attempt == 2));
}

async fn a_settlement_and_a_reclaim_do_not_both_win(w: &World) {
    let second = w.second_store().await;
    for _ in 0..ROUNDS {
        let held = w.running(task("a")).await;
        w.advance(LEASE + Duration::from_secs(1));
        let settling = tokio::spawn(settle(w.store(), held.clone(), Transition::Succeeded { result: None }));
        let taking = tokio::spawn(claim_all(second.clone(), "taker".into()));
        let (settled, taken) = promptly("the race", async { tokio::join!(settling, taking) }).await;
        match (settled.unwrap(), taken.unwrap().pop()) {
            (SettleOutcome::Applied(Status::Succeeded), None) => {}
            (SettleOutcome::Stale, Some(taken)) => w.succeed(&taken).await,
            other => panic!("{other:?}"),
        }
        assert_eq!(w.status(&held.lease.task_id).await, Status::Succeeded);
    }
    let stats = w.stats().await;
    assert_eq!((usize::try_from(stats.succeeded).unwrap(), stats.unfinished()), (ROUNDS, 0));
}

async fn two_verdicts_on_one_lease_do_not_both_win(w: &World) {
    let second = w.second_store().await;
    for _ in 0..ROUNDS {
        let held = w.running(task("a")).await;
        let one = tokio::spawn(settle(w.store(), held.clone(), Transition::Succeeded { result: None }));
        let two = tokio::spawn(settle(second.clone(), held.clone(), Transition::Failed { failure: failure("x") }));
        let (one, two) = promptly("the race", async { tokio::join!(one, two) }).await;
        let status = w.status(&held.lease.task_id).await;
        match (one.unwrap(), two.unwrap()) {
            (SettleOutcome::Applied(Status::Succeeded), SettleOutcome::Stale) => assert_eq!(status, Status::Succeeded),
            (SettleOutcome::Stale, SettleOutcome::Applied(Status::DeadLettered)) => {
                assert_eq!(status, Status::DeadLettered);
            }
            other => panic!("{other:?}"),
        }
    }
    let stats = w.stats().await;
    assert_eq!(usize::try_from(stats.succeeded + stats.dead_lettered).unwrap(), ROUNDS);
}

async fn a_cancellation_and_a_claim_agree_on_who_was_first(w: &World) {
    let second = w.second_store().await;
    for _ in 0..ROUNDS {
        let id = w.enqueue(task("a")).await;
        let store = w.store();
        let request = ActionRequest::cancel(&id, false, Actor::new("tests", "race"));
        let cancelling = tokio::spawn(async move { request.send_one(&*store).await.unwrap() });
        let claiming = tokio::spawn(claim_all(second.clone(), "claimer".into()));
        let (outcome, claimed) = promptly("the race", async { tokio::join!(cancelling, claiming) }).await;
        match (outcome.unwrap(), claimed.unwrap().pop()) {
            (ActionOutcome::Done, None) => assert_eq!(w.status(&id).await, Status::Cancelled),
            (ActionOutcome::Requested, Some(delivery)) => {
                assert!(w.record(&id).await.cancel_requested);
                w.drop_task(&delivery).await;
            }
            other => panic!("{other:?}"),
        }
    }
    let stats = w.stats().await;
    assert_eq!((usize::try_from(stats.cancelled).unwrap(), stats.unfinished()), (ROUNDS, 0));
}

async fn many_producers_lose_nothing(w: &World) {
    let stores = [w.store(), w.second_store().await];
    let mut producers = JoinSet::new();
    for n in 0..8 {
        let store = stores[n % 2].clone();
        producers.spawn(async move {
            for _ in 0..10 {
                let batch = (0..5).map(|_| task("a").build()).collect();
                assert!(store.enqueue(batch).await.unwrap().iter().all(Reply::is_new));
            }
        });
    }
    promptly("eight producers", producers.join_all()).await;
    assert_eq!(w.stats().await.queued, 400);
    assert_eq!(w.drain(claim_request(128)).await.len(), 400);
}

async fn producers_and_workers_at_once_run_everything_once(w: &World) {
    let stores = [w.store(), w.second_store().await];
    let mut producers = JoinSet::new();
    for n in 0..4 {
        let store = stores[n % 2].clone();
        producers.spawn(async move {
            for _ in 0..25 {
                store.enqueue(vec![task("a").build()]).await.unwrap();
            }
        });
    }
    let mut workers = JoinSet::new();
    for n in 0..4 {
        let store = stores[n % 2].clone();
        workers.spawn(async move {
            let queue = dtq_tests::queue(dtq_tests::DEFAULT);
            loop {
                let claim = Claim { worker: worker(&format!("racer-{n}")), ..claim_request(3) };
                let deliveries = store.claim(claim).await.unwrap().deliveries;
                let done = Transition::Succeeded { result: None };
                let settlements: Vec<_> =
                    deliveries.into_iter().map(|delivery| Settlement { delivery, transition: done.clone() }).collect();
                let answers = store.settle(settlements).await.unwrap();
                assert!(answers.iter().all(|&settled| settled == SettleOutcome::Applied(Status::Succeeded)));
                if store.queue_status(&queue).await.unwrap().stats.succeeded == 100 {
                    return;
                }
            }
        });
    }
    promptly("all at once", async { tokio::join!(producers.join_all(), workers.join_all()) }).await;
    let starts = w.events(&[dtq_tests::queue(dtq_tests::DEFAULT)]).await;
    assert_eq!(starts.iter().filter(|event| event.kind == EventKind::Started).count(), 100);
}

on_all_stores! {
    two_claimers_never_share_a_task,
    one_task_claimed_by_many_at_once_has_one_winner,
    tasks_that_come_due_are_promoted_once,
    lost_tasks_are_reclaimed_by_one_worker,
    a_settlement_and_a_reclaim_do_not_both_win,
    two_verdicts_on_one_lease_do_not_both_win,
    a_cancellation_and_a_claim_agree_on_who_was_first,
    many_producers_lose_nothing,
    producers_and_workers_at_once_run_everything_once,
}
