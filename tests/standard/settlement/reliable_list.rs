//! Reliable lists: a processing list has the values that a worker handles.

use std::sync::Arc;
use std::time::Duration;

use dtq::store::messages::{AckOutcome, Consumer, Disposition};
use dtq::types::Incoming;
use dtq::types::worker::WorkerId;
use dtq::{Client, WorkerConfig};
use dtq_tests::{PATIENCE, eventually};

use super::bench::{reliable, with};
use super::{Bench, KEY};

const IDLE: Duration = Duration::from_secs(30);

/// The only processing list.
fn processing(bench: &Bench) -> Option<String> {
    bench.server.keys().into_iter().find(|key| key.starts_with("{orders}:processing:"))
}

async fn done(bench: &Bench) {
    eventually("nothing is left on a processing list", || async { processing(bench).is_none().then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_ack_sends_lrem() {
    let bench = Bench::new();
    let worker = bench.worker(reliable(IDLE)).await;
    let mut monitor = bench.monitor();
    bench.push("ack");
    bench.handled("ack #1").await;
    done(&bench).await;
    let seen = bench.settling(&mut monitor);
    assert_eq!(seen.len(), 2, "{seen:?}");
    assert!(seen[1].starts_with("LREM {orders}:processing:dtq-") && seen[1].ends_with(" -1 ack"), "{seen:?}");
    assert!(worker.stop().await.drained);
    assert!(bench.server.keys().is_empty(), "{:?}", bench.server.keys());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_retry_sends_lpush_then_lrem() {
    let bench = Bench::new();
    let worker = bench.worker(reliable(IDLE)).await;
    let mut monitor = bench.monitor();
    bench.push("retry 1");
    bench.handled("retry 1 #2").await;
    done(&bench).await;
    let seen = bench.settling(&mut monitor);
    assert_eq!(seen[1], format!("LPUSH {KEY} dtq/1\\ndtq-retries: 1\\n\\nretry 1"));
    assert!(seen[2].starts_with("LREM {orders}:processing:") && seen[2].ends_with(" -1 retry 1"), "{seen:?}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_drop_sends_lrem() {
    let bench = Bench::new();
    let worker = bench.worker(reliable(IDLE)).await;
    let mut monitor = bench.monitor();
    bench.push("drop");
    bench.handled("drop #1").await;
    done(&bench).await;
    let seen = bench.settling(&mut monitor);
    assert!(seen.len() == 2 && seen[1].starts_with("LREM ") && seen[1].ends_with(" -1 drop"), "{seen:?}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_over_the_cap_sends_lpush_to_the_dead_letters_then_lrem() {
    let bench = Bench::new();
    let options = with(reliable(IDLE), |def| {
        def.max_attempts = 2;
        def.dead_letter = Some("dead");
    });
    let worker = bench.worker(options).await;
    let mut monitor = bench.monitor();
    bench.push("retry");
    bench.handled("retry #2").await;
    done(&bench).await;
    let seen = bench.settling(&mut monitor);
    let last = &seen[seen.len() - 2..];
    assert!(last[0].starts_with("LPUSH dead dtq/1\\n") && last[1].starts_with("LREM "), "{seen:?}");
    let dead = bench.list("dead").remove(0);
    assert!(dead.contains("dtq-reason: as requested\n") && dead.ends_with("\n\nretry"), "{dead}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_takes_back_what_a_dead_worker_left_in_order() {
    let bench = Bench::new();
    let now: (i64, i64) = bench.server.command(&["TIME"]);
    bench.server.command::<()>(&["ZADD", "{orders}:consumers", &(now.0 * 1000).to_string(), "dtq-gone"]);
    bench.server.command::<()>(&["LPUSH", "{orders}:processing:dtq-gone", "ack 9 a", "ack 9 b"]);
    let worker = bench.worker_of(WorkerConfig::new().concurrency(1), reliable(IDLE)).await;
    bench.push("ack 9 c");
    bench.handled("ack 9 c #1").await;
    assert_eq!(bench.probe.notes().len(), 1, "min_idle has not passed yet");
    bench.server.advance(IDLE + Duration::from_secs(1));
    bench.handled("ack 9 b #2").await;
    assert_eq!(bench.probe.notes(), ["ack 9 c #1", "ack 9 a #2", "ack 9 b #2"]);
    done(&bench).await;
    bench.server.advance(Duration::from_secs(60));
    let known = || async {
        let consumers: Vec<String> = bench.server.command(&["ZRANGE", "{orders}:consumers", "0", "-1"]);
        (consumers.len() == 1 && consumers[0] != "dtq-gone").then_some(())
    };
    eventually("the dead worker is forgotten", known).await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_recovers_the_values_of_a_dead_worker_after_the_clock_was_set_back() {
    let bench = Bench::new();
    let (seconds, _): (i64, i64) = bench.server.command(&["TIME"]);
    let seen = seconds * 1000;
    bench.server.command::<()>(&["ZADD", "{orders}:consumers", &seen.to_string(), "dtq-gone"]);
    bench.server.command::<()>(&["LPUSH", "{orders}:processing:dtq-gone", "ack"]);
    bench.server.set_back(IDLE * 100);
    let worker = bench.worker(reliable(IDLE)).await;
    let is_restarted =
        || async { (bench.server.command::<i64>(&["ZSCORE", "{orders}:consumers", "dtq-gone"]) < seen).then_some(()) };
    eventually("the heartbeat counts from now", is_restarted).await;
    bench.server.advance(IDLE * 2);
    bench.handled("ack #2").await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_ack_after_it_was_taken_back_is_refused() {
    let bench = Bench::new();
    let worker = bench.worker(reliable(IDLE)).await;
    bench.push("wait");
    bench.handled("wait #1").await;
    let held = processing(&bench).unwrap();
    bench.server.command::<()>(&["LMOVE", &held, "elsewhere", "LEFT", "RIGHT"]);
    bench.probe.open(1);
    bench.counts(&worker, |stats| stats.lost, 1).await;
    assert_eq!(bench.list("elsewhere"), ["wait"]);
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_releases_unfinished_values_at_a_stop_uncounted() {
    let bench = Bench::new();
    let config = WorkerConfig::new().drain_timeout(Duration::from_millis(10));
    let worker = bench.worker_of(config, reliable(IDLE)).await;
    bench.push("wait");
    bench.handled("wait #1").await;
    assert!(!worker.stop().await.drained);
    assert_eq!((bench.list(KEY), processing(&bench)), (vec!["wait".to_owned()], None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_is_settled_by_hand_once() {
    let bench = Bench::new();
    let worker = bench.worker(reliable(IDLE)).await;
    bench.push("hand");
    bench.handled_times("hand settled", 2).await;
    done(&bench).await;
    assert_eq!(bench.probe.notes(), ["hand #1", "hand done", "hand settled", "hand settled"]);
    bench.counts(&worker, |stats| stats.acked, 1).await;
    assert!(worker.stop().await.drained);
}

/// Returns a consumer that does only what the test tells it to.
fn consumer(bench: &Bench) -> Arc<dyn Consumer> {
    let client = Client::connect(&bench.server.messages_url()).unwrap();
    client.store().broker().unwrap().open(&reliable(IDLE), &WorkerId::random())
}

async fn read_one(consumer: &dyn Consumer) -> Incoming {
    let mut messages = consumer.read(1, Duration::from_millis(1)).await.unwrap();
    assert_eq!(messages.len(), 1);
    messages.remove(0)
}

#[tokio::test]
async fn reliable_list_stale_ack_does_not_settle_an_equal_value() {
    let bench = Bench::new();
    let frozen = consumer(&bench);
    let other = consumer(&bench);
    bench.push("x");
    let stale = read_one(&*frozen).await;
    bench.server.advance(IDLE + Duration::from_secs(1));
    assert_eq!(other.clean_up().await.unwrap().recovered, 1);
    let recovered = read_one(&*other).await;
    assert_eq!(other.settle(&recovered, &Disposition::Ack).await.unwrap(), AckOutcome::Done);

    bench.push("x");
    let second = read_one(&*frozen).await;
    assert_eq!(frozen.settle(&stale, &Disposition::Ack).await.unwrap(), AckOutcome::Lost);
    assert_eq!(frozen.settle(&second, &Disposition::Retry).await.unwrap(), AckOutcome::Done);
    assert_eq!(bench.list(KEY), ["dtq/1\ndtq-retries: 1\n\nx"]);
}

#[tokio::test]
async fn reliable_list_repeated_ack_does_not_settle_an_equal_value() {
    let bench = Bench::new();
    let consumer = consumer(&bench);
    bench.push("x");
    bench.push("x");
    let first = read_one(&*consumer).await;
    let second = read_one(&*consumer).await;
    assert_eq!(consumer.settle(&first, &Disposition::Ack).await.unwrap(), AckOutcome::Done);
    assert_eq!(consumer.settle(&first, &Disposition::Ack).await.unwrap(), AckOutcome::Lost);
    assert_eq!(consumer.settle(&second, &Disposition::Retry).await.unwrap(), AckOutcome::Done);
    assert_eq!(bench.list(KEY).len(), 1);
}

#[tokio::test]
async fn reliable_list_repeats_a_delivery_whose_reply_was_lost() {
    let bench = Bench::new();
    let consumer = consumer(&bench);
    bench.push("x");
    let first = read_one(&*consumer).await;
    // What a read of an equal value leaves on the server.
    let processing = processing(&bench).unwrap();
    bench.server.command::<()>(&["LPUSH", &processing, "x"]);
    bench.server.command::<()>(&["HSET", &processing.replace("processing", "deliveries"), "2", "x", "last", "2"]);

    bench.push("y");
    let repeated = read_one(&*consumer).await;
    let next = read_one(&*consumer).await;
    assert_eq!([&repeated.raw, &next.raw], ["x", "y"]);
    for message in [first, repeated, next] {
        assert_eq!(consumer.settle(&message, &Disposition::Ack).await.unwrap(), AckOutcome::Done);
    }
    done(&bench).await;
}

#[tokio::test]
async fn reliable_list_repeats_a_delivery_whose_settlement_a_failover_lost() {
    let bench = Bench::new();
    let consumer = consumer(&bench);
    bench.push("x");
    let first = read_one(&*consumer).await;
    let processing = processing(&bench).unwrap();
    consumer.settle(&first, &Disposition::Ack).await.unwrap();
    // The state of a replica that has not received the settlement.
    bench.server.command::<()>(&["LPUSH", &processing, "x"]);
    bench.server.command::<()>(&["HSET", &processing.replace("processing", "deliveries"), "1", "x"]);

    let repeated = read_one(&*consumer).await;
    assert_eq!(consumer.settle(&repeated, &Disposition::Ack).await.unwrap(), AckOutcome::Done);
    done(&bench).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_is_drained_on_a_server_without_free_memory() {
    let bench = Bench::new();
    let worker = bench.worker(with(reliable(IDLE), |def| def.concurrency = Some(1))).await;
    bench.push("wait");
    bench.handled("wait #1").await;
    for _ in 0..20 {
        bench.push("ack");
    }
    bench.server.command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    bench.probe.open(1);
    bench.handled_times("ack #1", 20).await;
    done(&bench).await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_keeps_its_values_while_the_worker_drains() {
    let bench = Bench::new();
    let worker = bench.worker_of(WorkerConfig::new().drain_timeout(10 * PATIENCE), reliable(IDLE)).await;
    bench.push("wait");
    bench.handled("wait #1").await;
    let stopping = tokio::spawn(worker.stop());

    // A read that began before the shutdown renews the heartbeat, too, but only once.
    let heartbeat = || bench.server.command::<Vec<String>>(&["ZRANGE", "{orders}:consumers", "0", "-1", "WITHSCORES"]);
    for _ in 0..3 {
        let before = heartbeat();
        eventually("another heartbeat", || async { (heartbeat() != before).then_some(()) }).await;
    }
    bench.probe.open(1);
    assert!(stopping.await.unwrap().drained);
    assert!(bench.server.keys().is_empty(), "{:?}", bench.server.keys());
}
