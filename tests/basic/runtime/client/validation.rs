//! Arguments that do not fit are rejected before they are stored.

use std::sync::atomic::{AtomicUsize, Ordering};

use dtq::types::Status;
use dtq::{Client, EnqueueError};
use dtq_tests::{TIMEOUT, WorkerFixture, World, on_all_stores, task};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

#[dtq::task]
async fn reads_tree(tree: Value) -> bool {
    tree.is_array()
}

/// Nested arrays.
fn nested(depth: usize) -> Value {
    (1..depth).fold(json!([]), |inner, _| json!([inner]))
}

async fn arguments_that_are_nested_too_deeply_are_refused(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let deepest = reads_tree::enqueue(nested(127)).on(&fixture.client).await.unwrap();
    assert!(deepest.result(TIMEOUT).await.unwrap());
    let error = reads_tree::enqueue(nested(128)).on(&fixture.client).await.unwrap_err().to_string();
    assert!(error.contains("\"reads_tree\"") && error.contains("127"), "{error}");
    // Brackets within text do not count, and many arrays side by side are not nested.
    let flat = json!([vec![json!([1]); 300], "[[{{\\\"".repeat(300)]);
    assert!(reads_tree::enqueue(flat).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap());
    let raw = task("reads_tree").payload(json!({ "tree": nested(128) }).to_string()).build();
    fixture.client.enqueue_raw(vec![raw]).await.unwrap_err();
    let dead = w.create_as(Status::DeadLettered, task("reads_tree").queue("dead")).await.id;
    let deep = json!({ "tree": nested(128) }).to_string();
    fixture.client.requeue([dead]).arguments(deep).send("again").await.unwrap_err();
    worker.stop().await;
}

/// Ten kilobytes of text that count how often they are serialized.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Page;

static WRITTEN: AtomicUsize = AtomicUsize::new(0);

impl Serialize for Page {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        WRITTEN.fetch_add(1, Ordering::Relaxed);
        to.serialize_str(&"x".repeat(10_000))
    }
}

#[dtq::task]
async fn prints_pages(pages: Vec<Page>) {
    drop(pages);
}

#[tokio::test]
async fn encoding_ends_at_the_limit() {
    let w = World::sqlite().await;
    let client = Client::with_store(w.store());
    let error = prints_pages::enqueue(vec![Page; 1000]).on(&client).await.unwrap_err();
    assert!(matches!(error, EnqueueError::PayloadTooLarge { limit: 1_048_576, .. }), "{error:?}");
    let many = prints_pages::enqueue_many([vec![Page; 2], vec![Page; 1000]]).on(&client).await.unwrap_err();
    assert!(many.to_string().contains("1048576 bytes"), "{many}");
    assert!(WRITTEN.load(Ordering::Relaxed) <= 2 * 106, "{WRITTEN:?} of 2002 pages were written");
}

async fn an_invalid_call_of_many_is_named_by_its_index(w: &World) {
    let client = Client::with_store(w.store());
    let assert_third = |error: EnqueueError| {
        assert!(matches!(&error, EnqueueError::InvalidCall { index: 2, .. }), "{error:?}");
        assert!(error.to_string().contains("call at index 2 of 4"), "{error}");
    };
    let calls = [1, 2, 128, 3].map(nested);
    assert_third(reads_tree::enqueue_many(calls).on(&client).await.unwrap_err());
    let raw = ["a", "b", "no task", "c"].map(|name| task(name).build());
    assert_third(client.enqueue_raw(raw.to_vec()).await.unwrap_err());
    assert_eq!(w.stats().await.unfinished(), 0);
}

on_all_stores! {
    arguments_that_are_nested_too_deeply_are_refused,
    an_invalid_call_of_many_is_named_by_its_index,
}
