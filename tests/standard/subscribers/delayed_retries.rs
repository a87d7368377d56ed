//! Delayed retries: in the process, or in a sorted set on the server.

use std::time::Duration;

use dtq::types::Backoff;
use dtq::types::subscriber::{DelayedRetry, SubscriberDef, SubscriptionForm};

use super::fixture::{reading, reliable, stream, with};
use super::{GROUP, KEY, SubscriberFixture};

const SET: &str = "{orders}:delayed:billing";
const HOUR: Duration = Duration::from_secs(3600);
const HOUR_MS: i64 = 3_600_000;

fn in_process() -> SubscriberDef {
    with(stream(), |def| def.delayed_retry = Some(DelayedRetry::InProcess))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_after_is_durable_unless_said_and_sends_zadd_then_xack() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append(&format!("retry 1 {HOUR_MS}"));
    fixture.answers(&["ZCARD", SET], 1).await;
    fixture.settled().await;
    let seen = fixture.settling(&mut monitor);
    assert!(seen[1].starts_with(&format!("ZADD {SET} ")), "{seen:?}");
    assert_eq!(seen[2], format!("XACK {KEY} {GROUP} {id}"));
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_after_comes_back_when_due_by_the_servers_clock_with_its_count_raised() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    fixture.server.advance(Duration::from_secs(86_400));
    fixture.append(&format!("retry 2 {HOUR_MS}"));
    for attempt in 2..=3 {
        fixture.answers(&["ZCARD", SET], 1).await;
        let (now, _): (i64, i64) = fixture.server.command(&["TIME"]);
        let due: Vec<(String, f64)> = fixture.server.command(&["ZRANGE", SET, "0", "-1", "WITHSCORES"]);
        let wait = due[0].1 / 1000.0 - now as f64;
        assert!((3590.0..=3601.0).contains(&wait), "{wait}");
        fixture.server.advance(HOUR);
        fixture.handled(&format!("retry 2 {HOUR_MS} #{attempt}")).await;
    }
    fixture.settled().await;
    assert!(worker.stop().await.drained);
    assert_eq!(fixture.probe.notes().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_after_durable_survives_the_worker() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    fixture.append(&format!("retry 1 {HOUR_MS}"));
    fixture.answers(&["ZCARD", SET], 1).await;
    worker.stop().await;
    let next = fixture.worker(stream()).await;
    fixture.server.advance(HOUR);
    fixture.handled(&format!("retry 1 {HOUR_MS} #2")).await;
    fixture.settled().await;
    assert!(next.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_after_durable_moves_at_most_128_a_read() {
    const COUNT: usize = 300;
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    (0..COUNT).for_each(|_| drop(fixture.append(&format!("retry 1 {HOUR_MS}"))));
    fixture.answers(&["ZCARD", SET], COUNT).await;
    worker.stop().await;
    fixture.server.advance(HOUR);
    let mut monitor = fixture.monitor();
    let next = fixture.worker(stream()).await;
    fixture.answers(&["ZCARD", SET], 0_usize).await;
    // The commands of one script are between two script calls.
    let mut moved = Vec::new();
    let mut in_one = 0;
    for command in monitor.seen(&fixture.server) {
        if command.starts_with("\"ZREM\"") {
            in_one += 1;
        } else if command.starts_with("\"EVAL") {
            moved.push(std::mem::take(&mut in_one));
        }
    }
    moved.push(in_one);
    assert_eq!(moved.iter().sum::<usize>(), COUNT);
    assert!(moved.iter().all(|count| *count <= 128) && moved.contains(&128), "{moved:?}");
    fixture.handled_times(&format!("retry 1 {HOUR_MS} #2"), COUNT).await;
    assert!(next.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_after_in_process_sends_xack_first_and_the_copy_when_due() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(in_process()).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append("retry 1 100");
    fixture.handled("retry 1 100 #2").await;
    fixture.settled().await;
    let seen = fixture.settling(&mut monitor);
    assert_eq!(seen[1], format!("XACK {KEY} {GROUP} {id}"));
    assert!(seen[2].starts_with(&format!("XADD {KEY} * payload retry 1 100 h:dtq-retries 1")), "{seen:?}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_after_in_process_is_sent_back_early_at_a_stop() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(in_process()).await;
    fixture.append(&format!("retry 1 {HOUR_MS}"));
    fixture.counts(&worker, |stats| stats.retried, 1).await;
    assert!(worker.stop().await.drained);
    assert_eq!(fixture.entries(KEY).len(), 2, "the copy is on the stream");
}

/// An entry with more fields than a script can copy at once is retried, and does not block later entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_of_an_entry_of_many_fields_is_no_poison() {
    let fields: Vec<String> = (0..5000).flat_map(|n| [format!("f{n}"), n.to_string()]).collect();
    for what in ["retry 1 0", "retry 1 50", "error 1"] {
        let def = with(stream(), |def| def.backoff = Backoff::Fixed(Duration::ZERO));
        let fixture = SubscriberFixture::new();
        let worker = fixture.worker(def).await;
        let mut entry = vec!["XADD", KEY, "*", "payload", what];
        entry.extend(fields.iter().map(String::as_str));
        fixture.server.command::<String>(&entry);
        fixture.handled(&format!("{what} #2")).await;
        fixture.append("ack 9 behind");
        fixture.handled("ack 9 behind #1").await;
        fixture.settled().await;
        let copy = fixture.entries(KEY).remove(1);
        assert_eq!(copy[2..10_002], fields, "{what}");
        assert!(worker.stop().await.drained);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_is_read_while_its_due_copies_cannot_be_moved() {
    const DELAYED: &str = "{orders}:delayed";
    for list in [reading(SubscriptionForm::List, KEY), reliable(HOUR)] {
        let fixture = SubscriberFixture::new();
        let worker = fixture.worker(with(list, |def| def.backoff = Backoff::Fixed(HOUR))).await;
        fixture.push("error 1");
        fixture.answers(&["ZCARD", DELAYED], 1).await;

        fixture.server.command::<()>(&["RENAME", DELAYED, "aside"]);
        fixture.server.command::<()>(&["SET", DELAYED, "not a sorted set"]);
        fixture.server.advance(HOUR);
        // The read of the first message may have begun before the key changed.
        for text in ["ack 9 first", "ack 9 second"] {
            fixture.push(text);
            fixture.handled(&format!("{text} #1")).await;
        }
        assert_eq!(fixture.count("error 1 #2"), 0);

        fixture.server.command::<()>(&["RENAME", "aside", DELAYED]);
        fixture.handled("error 1 #2").await;
        assert!(worker.stop().await.drained);
    }
}

/// The delayed copies may be what fills the server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn due_copies_return_on_a_server_without_free_memory() {
    let fixture = SubscriberFixture::new();
    let list = reading(SubscriptionForm::List, KEY);
    let worker = fixture.worker(with(list, |def| def.backoff = Backoff::Fixed(HOUR))).await;
    fixture.push("error 1");
    fixture.answers(&["ZCARD", "{orders}:delayed"], 1).await;
    assert!(worker.stop().await.drained);
    fixture.push("ack 9");
    fixture.server.command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    fixture.server.advance(HOUR);
    let worker = fixture.worker(list).await;
    fixture.handled("ack 9 #1").await;
    fixture.handled("error 1 #2").await;
    assert!(worker.stop().await.drained);
}
