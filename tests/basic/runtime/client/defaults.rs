//! Workers with different stores in one process. A call that names no client reaches the right store, or fails.

use std::sync::Barrier;

use dtq::prelude::*;
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, on_all_stores};
use tokio::runtime::{Builder, Handle};
use tokio::task::{spawn, spawn_blocking};

#[dtq::task]
async fn notes_its_origin(#[state] probe: &Probe, origin: String) {
    probe.note(origin);
}

/// Returns the errors of its calls.
#[dtq::task]
async fn enqueues_everywhere() -> Result<Vec<String>, TaskError> {
    let call = |origin: &'static str| async move { notes_its_origin::enqueue(origin.into()).await };
    let runtime = Handle::current();
    let calls = [
        call("handler").await,
        spawn(Client::current()?.scope(call("scope"))).await?,
        spawn(call("spawn")).await?,
        spawn_blocking(move || runtime.block_on(call("spawn_blocking"))).await?,
    ];

    let mut errors = Vec::new();
    for call in calls {
        match call {
            Ok(child) => wait_for(child).await?,
            Err(error) => errors.push(error.to_string()),
        }
    }
    Ok(errors)
}

async fn wait_for(child: dtq::Handle<()>) -> Result<(), dtq::ResultError> {
    child.result(TIMEOUT).await
}

/// Returns the origins of the calls that ran with this fixture's state, and the errors of the others.
async fn run_calls(fixture: &WorkerFixture<'_>) -> (Vec<String>, Vec<String>) {
    let errors = enqueues_everywhere::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    let mut origins = fixture.probe.notes();
    origins.sort();
    (origins, errors)
}

async fn a_spawned_call_fails_if_two_stores_share_the_runtime(w: &World) {
    let other = World::in_memory().await;
    let [first, second] = [&other, w].map(WorkerFixture::new);
    let workers = [first.worker().await, second.worker().await];

    let (origins, errors) = run_calls(&second).await;
    assert_eq!(origins, ["handler", "scope"]);
    assert_eq!(errors.len(), 2);
    for error in errors {
        assert!(error.contains("several stores") && error.contains("client.scope"), "{error}");
    }
    assert_eq!(first.probe.notes(), [""; 0]);
    for worker in workers {
        worker.stop().await;
    }
}

async fn two_connections_to_one_store_are_not_ambiguous(w: &World) {
    let first = WorkerFixture::new(w);
    let client = Client::with_store(w.second_store().await);
    let second = WorkerFixture { client, probe: first.probe.clone(), w };
    let workers = [first.worker().await, second.worker().await];
    assert_eq!(run_calls(&second).await.1, [""; 0]);
    for worker in workers {
        worker.stop().await;
    }
}

/// This is also the shape of a test suite with a worker in each `#[tokio::test]`.
#[test]
fn a_spawned_call_uses_the_store_of_its_runtime() {
    let both_run = Barrier::new(2);
    let program = || {
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let w = World::in_memory().await;
            let fixture = WorkerFixture::new(&w);
            let worker = fixture.worker().await;
            both_run.wait();
            let (origins, _) = run_calls(&fixture).await;
            assert_eq!(origins, ["handler", "scope", "spawn", "spawn_blocking"]);
            worker.stop().await;
        });
    };
    std::thread::scope(|threads| {
        threads.spawn(program);
        threads.spawn(program);
    });

    let error = Client::current().unwrap_err();
    assert!(matches!(error, dtq::StoreError::NoCurrentClient(_)), "this thread has no runtime: {error}");
}

#[cfg(feature = "standard")]
#[test]
fn a_secret_in_a_transaction_never_gets_the_key_of_another_store() {
    #[dtq::task]
    async fn may_have_a_secret(_card: Option<Secret<u64>>) {}

    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    for key in [1, 2] {
        runtime().block_on(async {
            let w = World::in_memory().await;
            let client = w.client().with_key_ring(dtq::KeyRing::new("key", [key; 32]).unwrap());
            WorkerFixture { client, ..WorkerFixture::new(&w) }.worker().await.stop().await;
        });
    }

    let database = dtq_tests::SimulatedDatabase::default();
    let commit = |card| runtime().block_on(may_have_a_secret::enqueue(card).via_outbox(&database));
    commit(None).unwrap();
    let error = commit(Some(Secret::new(4111))).unwrap_err();
    assert!(error.to_string().contains("several stores"), "{error}");
    assert_eq!(database.rows(), 1);
}

on_all_stores! {
    a_spawned_call_fails_if_two_stores_share_the_runtime,
    two_connections_to_one_store_are_not_ambiguous,
}
