//! Concurrent calls with one key, and key owners whose worker dies.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dtq::store::{Claim, EnqueueOutcome, Store};
use dtq::types::event::EventKind;
use dtq::types::{Status, TaskId};
use dtq_tests::{
    DEFAULT, LEASE, Reply, Role, StoreClient, TaskBuilder, World, claim_request, existing, in_progress, on_all_stores,
    promptly, queue, sized, task, worker,
};
use tokio::task::JoinSet;

const CONNECTIONS: usize = 10;
const EACH: usize = 20;

fn rounds() -> usize {
    sized(20, 100)
}

async fn connections(w: &World) -> Vec<Arc<dyn Store>> {
    let mut stores = vec![w.store()];
    while stores.len() < CONNECTIONS {
        stores.push(w.second_store().await);
    }
    stores
}

/// The replies to calls made at the same time.
async fn submitted(stores: &[Arc<dyn Store>], task: impl Fn() -> TaskBuilder) -> Vec<EnqueueOutcome> {
    let mut all = JoinSet::new();
    for store in stores {
        for _ in 0..EACH {
            let store = store.clone();
            let task = task().build();
            all.spawn(async move { store.enqueue(vec![task]).await.unwrap().remove(0) });
        }
    }
    promptly("all submissions", all.join_all()).await
}

/// Asserts that one of the calls created a task, and that all others refer to it.
fn assert_one(round: usize, answers: &[EnqueueOutcome], other: impl Fn(&TaskId) -> EnqueueOutcome) {
    assert_eq!(answers.len(), CONNECTIONS * EACH);
    let (made, others): (Vec<_>, Vec<_>) = answers.iter().partition(|answer| answer.is_new());
    assert_eq!(made.len(), 1, "round {round}");
    assert!(others.into_iter().all(|answer| *answer == other(made[0].id())), "round {round}: {answers:?}");
}

async fn an_idempotency_key_that_many_submit_at_once_is_one_task(w: &World) {
    let stores = connections(w).await;
    for round in 0..rounds() {
        let answers = submitted(&stores, || task("a").key(round.to_string())).await;
        assert_one(round, &answers, in_progress);
    }
    assert_eq!(w.stats().await.queued, rounds() as u64);
    assert_eq!(w.drain(claim_request(128)).await.len(), rounds());
    let events = w.events(&[queue(DEFAULT)]).await;
    assert_eq!(events.iter().filter(|event| event.kind == EventKind::Queued).count(), rounds());
}

async fn a_unique_key_that_many_submit_at_once_is_one_task(w: &World) {
    let stores = connections(w).await;
    for round in 0..rounds() {
        let answers = submitted(&stores, || task("a").unique("k")).await;
        assert_one(round, &answers, existing);
        let held = w.claim_one().await;
        w.succeed(&held).await;
    }
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn arguments_that_many_replace_at_once_are_one_of_theirs(w: &World) {
    let stores = connections(w).await;
    let mut sent = HashSet::new();
    for round in 0..rounds() / 10 {
        let mut all = JoinSet::new();
        for (n, store) in stores.iter().enumerate() {
            let store = store.clone();
            let payload = format!("{round}-{n}");
            sent.insert(payload.clone());
            let task = task("a").latest("k").payload(payload).build();
            all.spawn(async move { store.enqueue(vec![task]).await.unwrap().remove(0) });
        }
        let answers = promptly("all submissions", all.join_all()).await;
        assert_eq!(answers.iter().filter(|answer| answer.is_new()).count(), 1);
        let held = w.claim_one().await;
        assert!(sent.contains(std::str::from_utf8(&held.payload).unwrap()));
        w.succeed(&held).await;
    }
}

async fn a_key_is_submitted_while_its_task_ends(w: &World) {
    let other = w.second_store().await;
    for round in 0..rounds() {
        let held = w.running(task("a").unique("k")).await;
        let ending = w.succeed(&held);
        let task = task("a").unique("k").build();
        let (answer, ()) = tokio::join!(async { other.enqueue(vec![task]).await.unwrap().remove(0) }, ending);
        // Before the end the call is skipped, and after it the call creates a task.
        let next = w.drain(claim_request(10)).await;
        match answer {
            EnqueueOutcome::New(id) => {
                assert!(next.len() == 1 && next[0].lease.task_id == id, "round {round}: {next:?}");
            }
            other => assert!(other == existing(&held.lease.task_id) && next.is_empty(), "round {round}: {next:?}"),
        }
        for held in next {
            w.succeed(&held).await;
        }
    }
}

async fn an_owner_that_is_killed_is_not_stopped_by_its_own_key(w: &World) {
    let keyed = || task("a").key("k").unique("u");
    let id = w.enqueue(keyed()).await;
    let mut child = StoreClient::start(w, Role::Hold);
    assert_eq!(child.next_report(), Some(id.to_string()));
    child.kill();
    assert_eq!(w.enqueue_again(keyed()).await, in_progress(&id));
    assert_eq!(w.enqueue_again(task("a").unique("u")).await, existing(&id));
    w.advance(LEASE + Duration::from_secs(60));
    let taken =
        w.claim_with(Claim { worker: worker("w3"), sweep: true, ..claim_request(10) }).await.deliveries.remove(0);
    assert_eq!((&taken.lease.task_id, taken.lease.attempt), (&id, 2));
    assert_eq!(w.enqueue_again(keyed()).await, in_progress(&id));
    w.succeed(&taken).await;
    assert_eq!(w.status(&id).await, Status::Succeeded);
    assert_eq!(w.enqueue_again(keyed()).await, existing(&id));
    w.enqueue(task("a").unique("u")).await;
}

on_all_stores! {
    an_idempotency_key_that_many_submit_at_once_is_one_task,
    a_unique_key_that_many_submit_at_once_is_one_task,
    arguments_that_many_replace_at_once_are_one_of_theirs,
    a_key_is_submitted_while_its_task_ends,
    an_owner_that_is_killed_is_not_stopped_by_its_own_key,
}
