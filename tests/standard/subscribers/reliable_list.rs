//! Reliable lists: a processing list has the values that a worker handles.

use std::sync::Arc;
use std::time::Duration;

use dtq::store::messages::{AckOutcome, Consumer, Disposition};
use dtq::types::Incoming;
use dtq::types::worker::WorkerId;
use dtq::{Client, WorkerConfig};
use dtq_tests::{TIMEOUT, eventually};

use super::fixture::{reliable, with};
use super::{KEY, SubscriberFixture};

const IDLE: Duration = Duration::from_secs(30);

/// The only processing list.
fn processing(fixture: &SubscriberFixture) -> Option<String> {
    fixture.server.keys().into_iter().find(|key| key.starts_with("{orders}:processing:"))
}

async fn done(fixture: &SubscriberFixture) {
    eventually("nothing is left on a processing list", || async { processing(fixture).is_none().then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_ack_sends_lrem() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(reliable(IDLE)).await;
    let mut monitor = fixture.monitor();
    fixture.push("ack");
    fixture.handled("ack #1").await;
    done(&fixture).await;
    let seen = fixture.settling(&mut monitor);
    assert_eq!(seen.len(), 2, "{seen:?}");
    assert!(seen[1].starts_with("LREM {orders}:processing:dtq-") && seen[1].ends_with(" -1 ack"), "{seen:?}");
    assert!(worker.stop().await.drained);
    assert!(fixture.server.keys().is_empty(), "{:?}", fixture.server.keys());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_retry_sends_lpush_then_lrem() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(reliable(IDLE)).await;
    let mut monitor = fixture.monitor();
    fixture.push("retry 1");
    fixture.handled("retry 1 #2").await;
    done(&fixture).await;
    let seen = fixture.settling(&mut monitor);
    assert_eq!(seen[1], format!("LPUSH {KEY} dtq/1\\ndtq-retries: 1\\n\\nretry 1"));
    assert!(seen[2].starts_with("LREM {orders}:processing:") && seen[2].ends_with(" -1 retry 1"), "{seen:?}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_drop_sends_lrem() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(reliable(IDLE)).await;
    let mut monitor = fixture.monitor();
    fixture.push("drop");
    fixture.handled("drop #1").await;
    done(&fixture).await;
    let seen = fixture.settling(&mut monitor);
    assert!(seen.len() == 2 && seen[1].starts_with("LREM ") && seen[1].ends_with(" -1 drop"), "{seen:?}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_over_the_cap_sends_lpush_to_the_dead_letters_then_lrem() {
    let fixture = SubscriberFixture::new();
    let options = with(reliable(IDLE), |def| {
        def.max_attempts = 2;
        def.dead_letter = Some("dead");
    });
    let worker = fixture.worker(options).await;
    let mut monitor = fixture.monitor();
    fixture.push("retry");
    fixture.handled("retry #2").await;
    done(&fixture).await;
    let seen = fixture.settling(&mut monitor);
    let last = &seen[seen.len() - 2..];
    assert!(last[0].starts_with("LPUSH dead dtq/1\\n") && last[1].starts_with("LREM "), "{seen:?}");
    let dead = fixture.list("dead").remove(0);
    assert!(dead.contains("dtq-reason: as requested\n") && dead.ends_with("\n\nretry"), "{dead}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_takes_back_what_a_dead_worker_left_in_order() {
    let fixture = SubscriberFixture::new();
    let now: (i64, i64) = fixture.server.command(&["TIME"]);
    fixture.server.command::<()>(&["ZADD", "{orders}:consumers", &(now.0 * 1000).to_string(), "dtq-gone"]);
    fixture.server.command::<()>(&["LPUSH", "{orders}:processing:dtq-gone", "ack 9 a", "ack 9 b"]);
    let worker = fixture.worker_of(WorkerConfig::new().concurrency(1), reliable(IDLE)).await;
    fixture.push("ack 9 c");
    fixture.handled("ack 9 c #1").await;
    assert_eq!(fixture.probe.notes().len(), 1, "min_idle has not passed yet");
    fixture.server.advance(IDLE + Duration::from_secs(1));
    fixture.handled("ack 9 b #2").await;
    assert_eq!(fixture.probe.notes(), ["ack 9 c #1", "ack 9 a #2", "ack 9 b #2"]);
    done(&fixture).await;
    fixture.server.advance(Duration::from_secs(60));
    let known = || async {
        let consumers: Vec<String> = fixture.server.command(&["ZRANGE", "{orders}:consumers", "0", "-1"]);
        (consumers.len() == 1 && consumers[0] != "dtq-gone").then_some(())
    };
    eventually("the dead worker is forgotten", known).await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_recovers_the_values_of_a_dead_worker_after_the_clock_was_set_back() {
    let fixture = SubscriberFixture::new();
    let (seconds, _): (i64, i64) = fixture.server.command(&["TIME"]);
    let seen = seconds * 1000;
    fixture.server.command::<()>(&["ZADD", "{orders}:consumers", &seen.to_string(), "dtq-gone"]);
    fixture.server.command::<()>(&["LPUSH", "{orders}:processing:dtq-gone", "ack"]);
    fixture.server.set_back(IDLE * 100);
    let worker = fixture.worker(reliable(IDLE)).await;
    let is_restarted = || async {
        (fixture.server.command::<i64>(&["ZSCORE", "{orders}:consumers", "dtq-gone"]) < seen).then_some(())
    };
    eventually("the heartbeat counts from now", is_restarted).await;
    fixture.server.advance(IDLE * 2);
    fixture.handled("ack #2").await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_ack_after_it_was_taken_back_is_refused() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(reliable(IDLE)).await;
    fixture.push("wait");
    fixture.handled("wait #1").await;
    let held = processing(&fixture).unwrap();
    fixture.server.command::<()>(&["LMOVE", &held, "elsewhere", "LEFT", "RIGHT"]);
    fixture.probe.open(1);
    fixture.counts(&worker, |stats| stats.lost, 1).await;
    assert_eq!(fixture.list("elsewhere"), ["wait"]);
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_releases_unfinished_values_at_a_stop_uncounted() {
    let fixture = SubscriberFixture::new();
    let config = WorkerConfig::new().drain_timeout(Duration::from_millis(10));
    let worker = fixture.worker_of(config, reliable(IDLE)).await;
    fixture.push("wait");
    fixture.handled("wait #1").await;
    assert!(!worker.stop().await.drained);
    assert_eq!((fixture.list(KEY), processing(&fixture)), (vec!["wait".to_owned()], None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_is_settled_by_hand_once() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(reliable(IDLE)).await;
    fixture.push("hand");
    fixture.handled_times("hand settled", 2).await;
    done(&fixture).await;
    assert_eq!(fixture.probe.notes(), ["hand #1", "hand done", "hand settled", "hand settled"]);
    fixture.counts(&worker, |stats| stats.acked, 1).await;
    assert!(worker.stop().await.drained);
}

/// Returns a consumer that does only what the test tells it to.
fn consumer(fixture: &SubscriberFixture) -> Arc<dyn Consumer> {
    let client = Client::connect(&fixture.server.messages_url()).unwrap();
    client.store().broker().unwrap().open(&reliable(IDLE), &WorkerId::random())
}

async fn read_one(consumer: &dyn Consumer) -> Incoming {
    let mut messages = consumer.read(1, Duration::from_millis(1)).await.unwrap();
    assert_eq!(messages.len(), 1);
    messages.remove(0)
}

#[tokio::test]
async fn reliable_list_stale_ack_does_not_settle_an_equal_value() {
    let fixture = SubscriberFixture::new();
    let frozen = consumer(&fixture);
    let other = consumer(&fixture);
    fixture.push("x");
    let stale = read_one(&*frozen).await;
    fixture.server.advance(IDLE + Duration::from_secs(1));
    assert_eq!(other.clean_up().await.unwrap().recovered, 1);
    let recovered = read_one(&*other).await;
    assert_eq!(other.settle(&recovered, &Disposition::Ack).await.unwrap(), AckOutcome::Done);

    fixture.push("x");
    let second = read_one(&*frozen).await;
    assert_eq!(frozen.settle(&stale, &Disposition::Ack).await.unwrap(), AckOutcome::Lost);
    assert_eq!(frozen.settle(&second, &Disposition::Retry).await.unwrap(), AckOutcome::Done);
    assert_eq!(fixture.list(KEY), ["dtq/1\ndtq-retries: 1\n\nx"]);
}

#[tokio::test]
async fn reliable_list_repeated_ack_does_not_settle_an_equal_value() {
    let fixture = SubscriberFixture::new();
    let consumer = consumer(&fixture);
    fixture.push("x");
    fixture.push("x");
    let first = read_one(&*consumer).await;
    let second = read_one(&*consumer).await;
    assert_eq!(consumer.settle(&first, &Disposition::Ack).await.unwrap(), AckOutcome::Done);
    assert_eq!(consumer.settle(&first, &Disposition::Ack).await.unwrap(), AckOutcome::Lost);
    assert_eq!(consumer.settle(&second, &Disposition::Retry).await.unwrap(), AckOutcome::Done);
    assert_eq!(fixture.list(KEY).len(), 1);
}

#[tokio::test]
async fn reliable_list_repeats_a_delivery_whose_reply_was_lost() {
    let fixture = SubscriberFixture::new();
    let consumer = consumer(&fixture);
    fixture.push("x");
    let first = read_one(&*consumer).await;
    // What a read of an equal value leaves on the server.
    let processing = processing(&fixture).unwrap();
    fixture.server.command::<()>(&["LPUSH", &processing, "x"]);
    fixture.server.command::<()>(&["HSET", &processing.replace("processing", "deliveries"), "2", "x", "last", "2"]);

    fixture.push("y");
    let repeated = read_one(&*consumer).await;
    let next = read_one(&*consumer).await;
    assert_eq!([&repeated.raw, &next.raw], ["x", "y"]);
    for message in [first, repeated, next] {
        assert_eq!(consumer.settle(&message, &Disposition::Ack).await.unwrap(), AckOutcome::Done);
    }
    done(&fixture).await;
}

#[tokio::test]
async fn reliable_list_repeats_a_delivery_whose_settlement_a_failover_lost() {
    let fixture = SubscriberFixture::new();
    let consumer = consumer(&fixture);
    fixture.push("x");
    let first = read_one(&*consumer).await;
    let processing = processing(&fixture).unwrap();
    consumer.settle(&first, &Disposition::Ack).await.unwrap();
    // The state of a replica that has not received the settlement.
    fixture.server.command::<()>(&["LPUSH", &processing, "x"]);
    fixture.server.command::<()>(&["HSET", &processing.replace("processing", "deliveries"), "1", "x"]);

    let repeated = read_one(&*consumer).await;
    assert_eq!(consumer.settle(&repeated, &Disposition::Ack).await.unwrap(), AckOutcome::Done);
    done(&fixture).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_is_drained_on_a_server_without_free_memory() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(reliable(IDLE), |def| def.concurrency = Some(1))).await;
    fixture.push("wait");
    fixture.handled("wait #1").await;
    for _ in 0..20 {
        fixture.push("ack");
    }
    fixture.server.command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    fixture.probe.open(1);
    fixture.handled_times("ack #1", 20).await;
    done(&fixture).await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_keeps_its_values_while_the_worker_drains() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker_of(WorkerConfig::new().drain_timeout(10 * TIMEOUT), reliable(IDLE)).await;
    fixture.push("wait");
    fixture.handled("wait #1").await;
    let stopping = tokio::spawn(worker.stop());

    // A read that began before the shutdown renews the heartbeat, too, but only once.
    let heartbeat =
        || fixture.server.command::<Vec<String>>(&["ZRANGE", "{orders}:consumers", "0", "-1", "WITHSCORES"]);
    for _ in 0..3 {
        let before = heartbeat();
        eventually("another heartbeat", || async { (heartbeat() != before).then_some(()) }).await;
    }
    fixture.probe.open(1);
    assert!(stopping.await.unwrap().drained);
    assert!(fixture.server.keys().is_empty(), "{:?}", fixture.server.keys());
}
