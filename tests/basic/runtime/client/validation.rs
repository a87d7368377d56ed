//! Calls with invalid arguments or options are rejected before they are stored.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dtq::types::{QueueName, Status};
use dtq::{Client, ClientLimits, EnqueueError};
use dtq_tests::{TIMEOUT, WorkerFixture, World, on_all_stores, task};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

use crate::registry::registration::takes_a_number;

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

async fn the_policy_of_a_failure_handler_is_checked(w: &World) {
    let mut handler = dtq::types::FailureHandler::new("alert", "failed");
    handler.policy.max_attempts = Some(0);
    let tasks = vec![task("a").on_failure(handler).build()];
    let error = Client::with_store(w.store()).enqueue_raw(tasks).await.unwrap_err().to_string();
    assert!(error.contains("alert") && error.contains("max_attempts is invalid"), "{error}");
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn a_call_that_breaks_a_rule_is_not_sent(w: &World) {
    let fixture = WorkerFixture::new(w);
    let call = || takes_a_number::enqueue(1).on(&fixture.client);
    let debounce = dtq::types::UniqueMode::debounce(Duration::from_secs(60));
    let refused = [
        (call().queue("a queue").await, "queue"),
        (call().queue("").await, "queue"),
        (call().priority(10).await, "priority is invalid: priorities range from 0 (lowest) to 9 (highest)"),
        (call().max_attempts(0).await, "max_attempts is invalid: it must be at least 1"),
        (call().idempotency_key("k").retention(Duration::ZERO).await, "shorten the key's `keep` period"),
        (call().timeout(Duration::ZERO).await, "timeout is invalid: it must be longer than zero"),
        (call().delay(Duration::from_secs(367 * 24 * 3600)).await, "a delay of 367d is longer than the limit of 366d"),
        (call().delay(Duration::from_secs(60)).ttl(Duration::from_secs(60)).await, "would expire before it is due"),
        (call().unique("k").unique_mode(debounce).ttl(Duration::from_secs(60)).await, "debounce is invalid"),
        (call().delay(Duration::MAX).await, "longer than the limit"),
    ];
    for (answer, words) in refused {
        let text = answer.unwrap_err().to_string();
        assert!(text.contains(words), "{text:?} should contain {words:?}");
    }
    assert_eq!(w.stats().await.unfinished(), 0);
    assert_eq!(w.store().queues().await.unwrap(), Vec::<QueueName>::new());
}

async fn a_client_may_have_limits_of_its_own(w: &World) {
    let limits = ClientLimits::default().max_payload(7).max_delay(Duration::from_secs(1));
    let client = Client::with_store(w.store()).with_limits(limits);
    takes_a_number::enqueue(7).on(&client).await.unwrap();
    let error = takes_a_number::enqueue(77).on(&client).await.unwrap_err();
    assert!(matches!(error, EnqueueError::PayloadTooLarge { limit: 7, .. }), "{error:?}");
    let error = takes_a_number::enqueue(7).delay(Duration::from_secs(2)).on(&client).await.unwrap_err();
    assert!(matches!(error, EnqueueError::DelayTooLong { .. }), "{error:?}");
}

async fn a_batch_with_one_bad_call_is_not_sent_at_all(w: &World) {
    let client = Client::with_store(w.store()).with_limits(ClientLimits::default().max_payload(7));
    let error = takes_a_number::enqueue_many([1, 2, 200]).on(&client).await.unwrap_err();
    assert!(matches!(error, EnqueueError::InvalidCall { index: 2, .. }), "{error:?}");
    assert_eq!(w.stats().await.queued, 0);
    assert!(w.store().queues().await.unwrap().is_empty());
}

async fn the_clock_of_the_store_decides_whether_a_task_would_expire_before_its_time(w: &World) {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let at = w.now().max(std::time::SystemTime::now().into()).plus(2 * DAY);
    let call = || takes_a_number::enqueue(1).at(at).ttl(DAY).on(&w.client());
    let error = call().await.unwrap_err().to_string();
    assert!(error.contains("would expire before it is due"), "{error}");
    assert_eq!(w.stats().await.unfinished(), 0);

    w.advance(at.since(w.now()) - DAY / 2);
    call().await.unwrap();
}

on_all_stores! {
    the_clock_of_the_store_decides_whether_a_task_would_expire_before_its_time,
    arguments_that_are_nested_too_deeply_are_refused,
    an_invalid_call_of_many_is_named_by_its_index,
    a_call_that_breaks_a_rule_is_not_sent,
    the_policy_of_a_failure_handler_is_checked,
    a_client_may_have_limits_of_its_own,
    a_batch_with_one_bad_call_is_not_sent_at_all,
}
