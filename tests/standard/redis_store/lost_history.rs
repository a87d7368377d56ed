//! A failover can lose the end of a workflow's history. A worker must then discard its cached execution.

use dtq::HistoryEventState;
use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{TIMEOUT, WorkerFixture, World, eventually};

const WORD: Signal<String> = Signal::new("word");

/// Returns the first three words that it receives.
#[dtq::task]
async fn collects_words(flow: &Flow) -> Vec<String> {
    let mut words = Vec::new();
    while words.len() < 3 {
        words.push(flow.signal(WORD).await);
    }
    words
}

/// The keys of a waiting workflow, as a replica has them.
struct Snapshot(Vec<(String, Vec<u8>)>);

impl Snapshot {
    fn take(w: &World) -> Self {
        let mut keys = w.server().keys();
        keys.retain(|key| key.contains(":history:") || key.contains(":flow:"));
        assert_eq!(keys.len(), 2);
        Self(keys.into_iter().map(|key| (key.clone(), w.server().command(&["DUMP", &key]))).collect())
    }

    fn restore(&self, w: &World) {
        let mut connection = w.server().connection().unwrap();
        for (key, value) in &self.0 {
            redis::cmd("RESTORE").arg(key).arg(0).arg(&value[..]).arg("REPLACE").exec(&mut connection).unwrap();
        }
    }
}

/// Sends a word, and waits until a worker has stored that the workflow received it.
async fn deliver(fixture: &WorkerFixture<'_>, handle: &Handle<Vec<String>>, word: &str) {
    handle.signal(WORD, word.into()).await.unwrap();
    eventually("the workflow waits for the next word", || async {
        let events = fixture.client.history(handle.id()).await.unwrap().events;
        let is_received = events.iter().all(|event| event.state != HistoryEventState::Unread);
        handle.record().await.unwrap()?.waits_for.filter(|_| is_received)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_execution_notices_a_shortened_history() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker().await;
    let handle = collects_words::enqueue().on(&fixture.client).await.unwrap();
    deliver(&fixture, &handle, "kept").await;
    let replica = Snapshot::take(&w);
    deliver(&fixture, &handle, "lost").await;

    replica.restore(&w);
    deliver(&fixture, &handle, "second").await;
    handle.signal(WORD, "third".into()).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), ["kept", "second", "third"]);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_execution_notices_a_replaced_history_of_the_same_length() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker().await;
    let handle = collects_words::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Waiting).await;
    let start = Snapshot::take(&w);
    deliver(&fixture, &handle, "kept").await;
    let by_another_worker = Snapshot::take(&w);
    worker.stop().await;

    start.restore(&w);
    let worker = fixture.worker().await;
    deliver(&fixture, &handle, "lost").await;
    by_another_worker.restore(&w);
    deliver(&fixture, &handle, "second").await;
    handle.signal(WORD, "third".into()).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), ["kept", "second", "third"]);
    worker.stop().await;
}
