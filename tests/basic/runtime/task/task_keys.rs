//! Different arguments make different keys, and a known key with other arguments is reported.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dtq::store::Transition;
use dtq::types::{ErrorKind, Failure, Status, UniqueMode};
use dtq::{Client, EnqueueError};
use dtq_tests::{Reply, World, existing, on_all_stores, task};

const DAY: Duration = Duration::from_secs(24 * 3600);

#[dtq::task(idempotency_key = "{folder}:{name}")]
async fn stores_file(folder: String, name: String) {
    drop((folder, name));
}

#[dtq::task(unique(key = "{folder}:{name}/", until = "finished"))]
async fn renames_file(folder: String, name: String) {
    drop((folder, name));
}

#[dtq::task(idempotency_key = "order-{order}")]
async fn bills_order(order: String, cents: u64) {
    drop((order, cents));
}

#[dtq::task(unique(key = "{user}", until = "finished"))]
async fn greets_user(user: u64, words: String) {
    drop((user, words));
}

async fn different_arguments_make_different_keys(w: &World) {
    let client = Client::with_store(w.store());
    for (folder, name) in [("a:b", "c"), ("a", "b:c"), (r"a\", "b"), (r"a\:b", ""), ("a", r"\:b"), (r"a\\", "b:")] {
        let folder = folder.to_owned();
        let name = name.to_owned();
        let stored = stores_file::enqueue(folder.clone(), name.clone()).on(&client).await;
        assert!(stored.is_ok_and(|handle| !handle.is_duplicate()), "{folder:?} {name:?}");
        let renamed = renames_file::enqueue(folder.clone(), name.clone()).on(&client).await.unwrap();
        assert!(!renamed.is_duplicate(), "{folder:?} {name:?}");
    }
}

async fn a_key_is_as_readable_as_its_arguments(w: &World) {
    let client = Client::with_store(w.store());
    let key = async |handle: &dtq::Handle<()>| handle.record().await.unwrap().unwrap().idempotency_key.unwrap();
    let plain = stores_file::enqueue("photos".into(), "a b.jpg".into()).on(&client).await.unwrap();
    assert_eq!(key(&plain).await, "photos:a b.jpg");
    let alone = bills_order::enqueue(r"a-b:c\".into(), 5).on(&client).await.unwrap();
    assert_eq!(key(&alone).await, r"order-a-b:c\", "nothing else is in the key");
}

async fn a_known_idempotency_key_with_other_arguments_is_reported(w: &World) {
    let client = Client::with_store(w.store());
    let call = |cents| bills_order::enqueue("17".into(), cents).on(&client);
    call(500).await.unwrap();
    assert!(call(500).await.unwrap().is_duplicate());
    assert!(matches!(call(900).await, Err(EnqueueError::OtherArguments { .. })));
    w.succeed(&w.claim_one().await).await;
    assert!(call(500).await.unwrap().is_duplicate());
    assert!(matches!(call(900).await, Err(EnqueueError::OtherArguments { .. })));
    let twins = bills_order::enqueue_many([("18".into(), 1), ("18".into(), 1), ("18".into(), 2)]).on(&client);
    assert!(matches!(twins.await, Err(EnqueueError::OtherArguments { .. })));
}

async fn an_owned_unique_key_with_other_arguments_is_reported(w: &World) {
    let client = Client::with_store(w.store());
    let call = |words: &str| greets_user::enqueue(7, words.into()).on(&client);
    let differs = async |call: dtq::Call<greets_user>| call.await.unwrap().payload_differs();
    assert!(!differs(call("hello")).await);
    assert!(!differs(call("hello")).await);
    assert!(differs(call("hi")).await);
    w.claim_one().await;
    assert!(differs(call("hi")).await);
    for words in ["hello", "hi"] {
        assert!(!differs(call(words).unique_mode(UniqueMode::Latest)).await, "a merged call loses nothing");
    }
    let waits = w.enqueue(task("b").unique("k").delay(DAY)).await;
    let again = w.enqueue_again(task("b").unique("k").payload("{}")).await;
    assert_eq!(again, existing(&waits).with_other_arguments());
}

#[dtq::task(unique)]
async fn builds_feed() {}

async fn a_call_for_a_fixed_time_moves_its_task_in_any_status(w: &World) {
    let client = Client::with_store(w.store());
    let moves_to = async |days| {
        let time = w.now().plus(days * DAY);
        (builds_feed::enqueue().on(&client).at(time).await.unwrap().id().clone(), time)
    };
    let is_moved = async |(id, time)| {
        let task = w.record(&id).await;
        assert_eq!((task.status, task.due_at), (Status::Delayed, Some(time)));
        let status = w.store().queue_status(id.queue()).await.unwrap();
        assert_eq!((status.stats.unfinished(), status.failing_since), (1, None));
    };
    let running = async || {
        builds_feed::enqueue().on(&client).await.unwrap();
        w.claim_one().await
    };
    let retry = Transition::Retry { delay: DAY / 24, failure: Failure::new(ErrorKind::Error, "no") };

    builds_feed::enqueue().on(&client).await.unwrap();
    for days in [2, 3, 1] {
        is_moved(moves_to(days).await).await;
    }
    w.settle(&running().await, retry.clone()).await;
    is_moved(moves_to(2).await).await;
    for end in [retry, Transition::Release, Transition::Succeeded { result: None }] {
        let old = running().await;
        let new = moves_to(2).await;
        w.settle(&old, end).await;
        is_moved(new).await;
    }
}

async fn a_task_that_is_being_cancelled_absorbs_no_call(w: &World) {
    let client = Client::with_store(w.store());
    for (key, mode) in [("a", UniqueMode::UntilFinished), ("b", UniqueMode::Period(DAY))] {
        let call = || builds_feed::enqueue().on(&client).unique(key).unique_mode(mode);
        let old = call().await.unwrap();
        let attempt = w.claim_one().await;
        old.cancel("").await.unwrap();
        let new = call().delay(DAY).await.unwrap();
        assert!(!new.is_duplicate());
        w.settle(&attempt, Transition::Release).await;
        assert_eq!(call().await.unwrap().id(), new.id());
    }
}

/// A number that counts how often it is serialized.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(transparent)]
struct Counted {
    number: u32,
    #[serde(skip)]
    count: Arc<AtomicU32>,
}

impl serde::Serialize for Counted {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.count.fetch_add(1, Ordering::Relaxed);
        serializer.serialize_u32(self.number)
    }
}

#[dtq::task(unique)]
async fn indexes_counted_page(page: Counted) {
    drop(page);
}

async fn a_key_of_all_arguments_does_not_serialize_them_again(w: &World) {
    let client = Client::with_store(w.store());
    let count = Arc::new(AtomicU32::new(0));
    let page = |number| Counted { number, count: Arc::clone(&count) };
    let one = indexes_counted_page::enqueue(page(1)).on(&client).await.unwrap();
    let many = indexes_counted_page::enqueue_many([page(2), page(1)]).on(&client).await.unwrap();
    assert_eq!(count.load(Ordering::Relaxed), 3);
    assert_eq!(w.record(many[0].id()).await.unique_key.as_deref(), Some(r#"{"page":2}"#));
    assert_eq!(many[1].id(), one.id());
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct TaggedPage {
    tags: std::collections::HashSet<u32>,
}

#[dtq::task(unique)]
async fn indexes_tagged_pages(_pages: Vec<TaggedPage>) {}

#[dtq::task(idempotency_key = "{site}")]
async fn counts_tagged_pages(_site: u32, _pages: Vec<TaggedPage>) {}

async fn calls_with_equal_hash_sets_are_equal(w: &World) {
    let client = w.client();
    let pages = || vec![TaggedPage { tags: (0..50).collect() }];
    let first = indexes_tagged_pages::enqueue(pages()).on(&client).await.unwrap();
    assert_eq!(indexes_tagged_pages::enqueue(pages()).on(&client).await.unwrap().id(), first.id());

    counts_tagged_pages::enqueue(7, pages()).on(&client).await.unwrap();
    assert!(counts_tagged_pages::enqueue(7, pages()).on(&client).await.unwrap().is_duplicate());
}

async fn a_corrected_call_learns_that_the_task_of_its_key_has_failed(w: &World) {
    let client = Client::with_store(w.store());
    let call = |cents| bills_order::enqueue("17".into(), cents).on(&client);
    call(0).await.unwrap();
    w.fail(&w.claim_one().await).await;
    for cents in [0, 500] {
        let error = call(cents).await.unwrap_err();
        assert!(matches!(error, EnqueueError::NotSucceeded { status: Status::DeadLettered, .. }), "{error}");
    }
    // The remedy that the error names.
    assert!(!call(500).idempotency_key("order-17-corrected").await.unwrap().is_duplicate());
}

#[dtq::task(unique(key = "{feed}", until = "finished"))]
async fn polls_feed(feed: u64) -> String {
    polls_feed::enqueue(feed).delay(DAY).await.unwrap_err().to_string()
}

async fn a_task_cannot_be_skipped_as_a_duplicate_of_its_caller(w: &World) {
    let fixture = dtq_tests::WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let error = polls_feed::enqueue(1).on(&fixture.client).await.unwrap().result(dtq_tests::TIMEOUT).await.unwrap();
    assert!(error.contains("TaskError::snooze"), "{error}");
    worker.stop().await;
}

on_all_stores! {
    a_corrected_call_learns_that_the_task_of_its_key_has_failed,
    a_task_cannot_be_skipped_as_a_duplicate_of_its_caller,
    calls_with_equal_hash_sets_are_equal,
    a_key_of_all_arguments_does_not_serialize_them_again,
    a_call_for_a_fixed_time_moves_its_task_in_any_status,
    a_task_that_is_being_cancelled_absorbs_no_call,
    different_arguments_make_different_keys,
    a_key_is_as_readable_as_its_arguments,
    a_known_idempotency_key_with_other_arguments_is_reported,
    an_owned_unique_key_with_other_arguments_is_reported,
}
