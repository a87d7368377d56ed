//! Calls as futures: spawned, joined, and awaited by reference.

use dtq::types::Status;
use dtq::{EnqueueError, Handle};
use dtq_tests::{WorkerFixture, World, on_all_stores};
use futures_util::FutureExt;
use futures_util::future::join_all;

#[dtq::task]
async fn spawned_or_joined(n: u64) -> u64 {
    n
}

async fn a_call_is_a_future(w: &World) {
    let fixture = WorkerFixture::new(w);
    let spawned = tokio::spawn(spawned_or_joined::enqueue(1).on(&fixture.client));
    let (second, third) = tokio::join!(
        spawned_or_joined::enqueue(2).on(&fixture.client),
        spawned_or_joined::enqueue(3).on(&fixture.client)
    );
    for handle in [spawned.await.unwrap(), second, third] {
        assert_eq!(handle.unwrap().status().await.unwrap(), Some(Status::Queued));
    }
}

async fn a_call_with_a_key_that_is_awaited_again_makes_no_second_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut call = spawned_or_joined::enqueue(1).idempotency_key("k").on(&fixture.client);
    let first = (&mut call).await.unwrap();
    assert_eq!(call.await.unwrap().id(), first.id());
    assert_eq!(w.stats().await.queued, 1);
}

#[dtq::task]
async fn one_of_two(text: String) -> usize {
    text.len()
}

async fn different_tasks_are_enqueued_together(w: &World) {
    let fixture = WorkerFixture::new(w);
    let calls = (spawned_or_joined::enqueue(1), one_of_two::enqueue_many(["a".into(), "b".into()]));
    let (first, others) = fixture.client.enqueue_all(calls).await.unwrap();
    let _: (&Handle<u64>, &Vec<Handle<usize>>) = (&first, &others);
    let names = [first.id(), others[0].id(), others[1].id()].map(async |id| w.record(id).await.task);
    assert_eq!(join_all(names).await, ["spawned_or_joined", "one_of_two", "one_of_two"]);
    // An invalid call is sent with none of the others.
    let calls = (spawned_or_joined::enqueue(2), spawned_or_joined::enqueue(3).priority(10));
    assert!(fixture.client.enqueue_all(calls).await.is_err());
    assert_eq!(w.stats().await.queued, 3);
}

async fn calls_that_cannot_be_stored_together_are_refused(w: &World) {
    let client = w.client();
    let texts = |count, size| one_of_two::enqueue_many(vec!["x".repeat(size); count]);
    for (others, name) in
        [(texts(128, 1), "enqueue_all"), (texts(2, 300_000), "enqueue_all"), (texts(1, 1).on(&client), "on")]
    {
        let error = client.enqueue_all((spawned_or_joined::enqueue(1), others)).await.unwrap_err();
        assert!(matches!(error, EnqueueError::Invalid { option, .. } if option == name), "{error}");
    }
    client.enqueue_all((spawned_or_joined::enqueue(1), texts(127, 1))).await.unwrap();
    assert_eq!(w.stats().await.queued, 128);
}

/// Serde buffers the content of such an enum, and its buffer has neither numeric keys nor 128-bit integers.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Keys { map: std::collections::BTreeMap<u8, u8> },
    Wide { number: u128 },
}

#[dtq::task]
async fn takes_tagged(tagged: Tagged) {
    drop(tagged);
}

async fn an_argument_that_serde_cannot_read_back_is_refused(w: &World) {
    for tagged in [Tagged::Keys { map: [(1, 2)].into() }, Tagged::Wide { number: u128::MAX }] {
        let error = takes_tagged::enqueue(tagged).on(&w.client()).await.unwrap_err();
        assert!(error.to_string().contains("argument `tagged`: no worker could decode it"), "{error}");
    }
}

async fn a_call_that_is_no_longer_polled_delays_no_other(w: &World) {
    let client = w.client();
    let mut parked = spawned_or_joined::enqueue(1).on(&client);
    let is_pending = (&mut parked).now_or_never().is_none();
    spawned_or_joined::enqueue(2).on(&client).await.unwrap();
    if is_pending {
        parked.await.unwrap();
    }
    assert_eq!(w.stats().await.queued, 2);
}

/// Nothing drives the runtime here, as under an executor that blocks the runtime's thread.
#[test]
fn a_single_call_to_sqlite_needs_no_other_tokio_task() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = dtq::Client::connect("sqlite::memory:").unwrap();
    let (done, is_done) = std::sync::mpsc::channel();
    std::thread::spawn(move || done.send(runtime.handle().block_on(spawned_or_joined::enqueue(1).on(&client)).is_ok()));
    assert_eq!(is_done.recv_timeout(dtq_tests::TIMEOUT), Ok(true));
}

on_all_stores! {
    a_call_that_is_no_longer_polled_delays_no_other,
    different_tasks_are_enqueued_together,
    calls_that_cannot_be_stored_together_are_refused,
    an_argument_that_serde_cannot_read_back_is_refused,
    a_call_is_a_future,
    a_call_with_a_key_that_is_awaited_again_makes_no_second_task,
}

#[cfg(feature = "standard")]
mod redis_only {
    use dtq::Client;
    use dtq_tests::Monitor;

    use super::*;

    /// Other calls that are sent at the same time do not separate them.
    #[tokio::test]
    async fn tasks_that_are_enqueued_together_are_one_call_to_redis() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let mut monitor = Monitor::start(w.server());
        let large = "x".repeat(200 << 10);
        let others = (0..10).map(|_| one_of_two::enqueue(large.clone()).on(&fixture.client));
        let pairs =
            (0..10).map(|_| fixture.client.enqueue_all((spawned_or_joined::enqueue(1), spawned_or_joined::enqueue(2))));
        let (others, pairs) = tokio::join!(join_all(others), join_all(pairs));
        assert!(others.iter().all(Result::is_ok) && pairs.iter().all(Result::is_ok), "{others:?} {pairs:?}");
        let calls = monitor.seen_by(w.server());
        let of_clients = calls.iter().filter(|(who, _)| who != "lua");
        // The payloads of the pairs are the only ones that end in a digit.
        let count = |call: &str, number| call.matches(&format!(":{number}}}")).count();
        let of_pairs = of_clients.filter(|(_, call)| call.contains("spawned_or_joined"));
        let sent: Vec<_> = of_pairs.map(|(_, call)| [count(call, 1), count(call, 2)]).collect();
        assert!(sent.len() >= 10 && sent.iter().all(|&tasks| tasks == [1, 1]), "{sent:?}");
    }

    #[test]
    fn one_client_serves_one_runtime_after_another() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let first = runtime();
        let second = runtime();
        let w = first.block_on(World::redis());
        let client = Client::connect(&w.server().url()).unwrap();
        let stats = || async { client.queue("default").stats().await };
        first.block_on(stats()).unwrap();
        second.block_on(stats()).expect("while the first one stands still");
        drop(first);
        second.block_on(stats()).expect("after the first one is gone");
    }
}
