//! Sentinel, Cluster and replicas: failovers, moves of slots, and outages of single nodes.

mod cluster;
mod replicas;
mod sentinel;
mod workflows;

use std::sync::Arc;
use std::time::Duration;

use dtq::store::redis::{RedisOptions, RedisStore};
use dtq::store::{EnqueueOutcome, Store, StoreError};
use dtq::types::TaskId;
use dtq::{App, Client, RunningWorker, Worker, WorkerConfig};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, eventually, queue, task};

/// Queues that a new cluster of three nodes has on different nodes.
const QUEUES: [&str; 3] = ["b", "c", "a"];

/// Opens a store whose calls do not time out on a busy machine.
fn store(url: &str) -> Arc<dyn Store> {
    store_within(url, TIMEOUT)
}

fn store_within(url: &str, limit: Duration) -> Arc<dyn Store> {
    let options = RedisOptions::default().response_timeout(limit).connect_timeout(limit);
    Arc::new(RedisStore::connect(url, options).unwrap())
}

async fn enqueue(store: &Arc<dyn Store>, queue: &str) -> Result<TaskId, StoreError> {
    match store.enqueue(vec![task("a").queue(queue).build()]).await?.remove(0) {
        EnqueueOutcome::New(id) => Ok(id),
        other => panic!("{other:?}"),
    }
}

/// Repeats a call until it fails with this text.
async fn fails_with<T, F: Future<Output = Result<T, StoreError>>>(text: &str, call: impl Fn() -> F) -> StoreError {
    eventually(text, || async { call().await.err().filter(|error| error.to_string().contains(text)) }).await
}

async fn warnings(store: &Arc<dyn Store>) -> String {
    store.probe().await.unwrap().into_iter().map(|warning| warning.message + "\n").collect()
}

fn config(queues: &[&str]) -> WorkerConfig {
    WorkerFixture::config().queues(queues.iter().map(|name| queue(name)))
}

async fn worker(store: Arc<dyn Store>, probe: &Probe, config: WorkerConfig) -> RunningWorker {
    let mut app = App::new();
    app.state(probe.clone());
    Worker::new(Client::with_store(store), app, config).unwrap().start().await.unwrap()
}

/// Notes its name, waits at the gate, and reports its progress.
#[dtq::task]
async fn gated_anywhere(ctx: &dtq::Context, #[state] probe: &Probe, name: String) -> String {
    probe.note(&name);
    probe.gate().await;
    ctx.log("passed");
    probe.note(format!("{name} passed"));
    name
}
