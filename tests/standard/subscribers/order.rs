//! `ordered_by`: messages of one key run one after the other, and different keys in parallel.

use std::time::Duration;

use dtq::WorkerConfig;
use dtq::types::Backoff;
use dtq::types::subscriber::{SubscriberDef, SubscriptionForm};

use super::fixture::{PlainScripted, stream, with};
use super::{GROUP, KEY, SubscriberFixture};

fn ordered() -> SubscriberDef {
    with(stream(), |def| (def.ordered_by, def.max_attempts) = (Some("{customer}"), 3))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ordered_by_a_key_handles_keys_side_by_side_and_each_in_order() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(ordered()).await;
    let send = |customer: &str, what: &str| {
        fixture.server.command::<String>(&["XADD", KEY, "*", "payload", what, "h:customer", customer]);
    };
    send("a", "wait 9 a1");
    send("a", "ack 9 a2");
    send("b", "ack 9 b1");
    fixture.handled("ack 9 b1 #1").await;
    assert_eq!(fixture.count("ack 9 a2 #1"), 0, "its turn has not come");
    fixture.probe.open(1);
    fixture.handled("ack 9 a2 #1").await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ordered_by_a_key_keeps_the_order_of_many() {
    let fixture = SubscriberFixture::new();
    for n in 0..200 {
        let customer = (n % 5).to_string();
        let what = format!("ack 9 {} {n:03}", n % 5);
        fixture.server.command::<String>(&["XADD", KEY, "*", "payload", &what, "h:customer", &customer]);
    }
    let worker = fixture.worker(ordered()).await;
    fixture.handled("ack 9 4 199 #1").await;
    fixture.settled().await;
    let notes = fixture.probe.notes();
    for customer in 0..5 {
        let of: Vec<_> = notes.iter().filter(|note| note.starts_with(&format!("ack 9 {customer} "))).collect();
        assert!(of.len() == 40 && of.is_sorted(), "{of:?}");
    }
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ordered_by_a_key_that_a_message_lacks_is_a_dead_letter() {
    let fixture = SubscriberFixture::new();
    let worker = fixture
        .worker(with(ordered(), |def| {
            def.dead_letter = Some("dead");
        }))
        .await;
    fixture.append("ack");
    dtq_tests::eventually("it is a dead letter", || async { (fixture.entries("dead").len() == 1).then_some(()) }).await;
    let dead = fixture.entries("dead").remove(0).join(" ");
    assert!(dead.contains("h:dtq-kind undecodable") && dead.contains("customer"), "{dead}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ordered_by_a_key_retries_a_message_before_the_next() {
    for form in [SubscriptionForm::Stream, SubscriptionForm::Claiming] {
        let fixture = SubscriberFixture::new();
        for what in ["retry 1", "error", "ack"] {
            fixture.server.command::<String>(&["XADD", KEY, "*", "payload", what, "h:customer", "a"]);
        }
        let soon = Backoff::Fixed(Duration::from_millis(5));
        let worker = fixture.worker(with(ordered(), |def| (def.form, def.backoff) = (form, soon))).await;
        fixture.handled("ack #1").await;
        assert_eq!(fixture.probe.notes(), ["retry 1 #1", "retry 1 #2", "error #1", "error #2", "error #3", "ack #1"]);
        fixture.settled().await;
        assert!(worker.stop().await.drained);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ordered_by_a_key_stores_a_waiting_retry_at_a_shutdown() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(ordered()).await;
    fixture.server.command::<String>(&["XADD", KEY, "*", "payload", "retry 1 3600000", "h:customer", "a"]);
    fixture.handled("retry 1 3600000 #1").await;
    assert!(worker.stop().await.drained);

    let worker = fixture.worker(ordered()).await;
    fixture.server.advance(Duration::from_secs(3601));
    fixture.handled("retry 1 3600000 #2").await;
    assert!(worker.stop().await.drained);
}

/// Messages that wait for their key use slots. A subscriber with more slots can pass a slow key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ordered_by_a_key_passes_a_slow_key_with_enough_slots() {
    let fixture = SubscriberFixture::new();
    let config = WorkerConfig::new().concurrency(4);
    let options = with(ordered(), |def| {
        def.concurrency = Some(100);
    });
    let worker = fixture.worker_of(config, options).await;
    let send = |customer: &str, what: &str| {
        fixture.server.command::<String>(&["XADD", KEY, "*", "payload", what, "h:customer", customer]);
    };
    send("a", "wait 9 a");
    (0..20).for_each(|n| send("a", &format!("ack 9 a{n}")));
    send("b", "ack 9 b");
    fixture.handled("ack 9 b #1").await;
    assert_eq!(fixture.count("ack 9 a0 #1"), 0, "its turn has not come");
    fixture.probe.open(1);
    fixture.handled("ack 9 a19 #1").await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

/// Both messages were reclaimed while the second one waited for its turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ordered_by_a_key_does_not_start_a_message_that_another_consumer_has() {
    let fixture = SubscriberFixture::new();
    let def = with(ordered(), |def| {
        def.min_idle = Some(Duration::from_secs(600));
    });
    let worker = fixture.worker(def).await;
    let send =
        |what: &str| -> String { fixture.server.command(&["XADD", KEY, "*", "payload", what, "h:customer", "a"]) };
    let ids = [send("wait 9 a1"), send("ack 9 a2")];
    fixture.handled("wait 9 a1 #1").await;
    let read = || async { (fixture.pending() == 2).then_some(()) };
    dtq_tests::eventually("both are read", read).await;
    let _: Vec<String> = fixture.server.command(&["XCLAIM", KEY, GROUP, "other", "0", &ids[0], &ids[1], "JUSTID"]);
    fixture.handled("wait 9 a1 cancelled").await;
    fixture.counts(&worker, |stats| stats.lost, 2).await;
    assert_eq!(fixture.count("ack 9 a2 #1"), 0);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ordered_by_a_key_waits_for_a_plain_function_that_has_timed_out() {
    let fixture = SubscriberFixture::new();
    let def = with(ordered(), |def| {
        def.timeout = Some(Duration::from_secs(1));
        def.backoff = Backoff::Fixed(Duration::from_millis(1));
    });
    let worker = fixture.worker_for::<PlainScripted>(WorkerConfig::new().threads(1), def).await;
    for (customer, what) in [("a", "hang 1 a"), ("b", "wait 1 b")] {
        fixture.server.command::<String>(&["XADD", KEY, "*", "payload", what, "h:customer", customer]);
        fixture.handled(&format!("{what} #1")).await;
    }
    // The second message got the only thread after the first had timed out, and has now timed out too.
    fixture.handled("wait 1 b #2").await;
    assert_eq!(fixture.count("hang 1 a #2"), 0);
    fixture.probe.open(1);
    fixture.handled("hang 1 a #2").await;
    worker.stop().await;
}
