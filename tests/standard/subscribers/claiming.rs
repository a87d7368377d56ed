//! Claiming streams: a message to retry stays pending, and is delivered again after `min_idle`. On every server.

use std::time::{Duration, Instant};

use dtq::Client;
use dtq::store::messages::Disposition;
use dtq::types::worker::WorkerId;
use dtq_tests::{RedisServer, ServerVersion, eventually, lasting};

use super::fixture::{claiming, with};
use super::{GROUP, KEY, SubscriberFixture};

const IDLE: Duration = Duration::from_millis(400);
/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(600);

/// The pending entries: id, consumer and delivery count.
fn pending(server: &RedisServer) -> Vec<(String, String, i64)> {
    let pending: Vec<(String, String, i64, i64)> = server.command(&["XPENDING", KEY, GROUP, "-", "+", "10"]);
    pending.into_iter().map(|(id, consumer, _, count)| (id, consumer, count)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_ack_sends_xack() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(claiming(LONG)).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append("ack");
    fixture.handled("ack #1").await;
    fixture.settled().await;
    let seen = fixture.settling(&mut monitor);
    assert_eq!(seen, [format!("XADD {KEY} * payload ack"), format!("XACK {KEY} {GROUP} {id}")]);
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_retry_sends_nothing_and_the_entry_comes_back_under_its_id() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(claiming(LONG)).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append("retry 1");
    fixture.handled("retry 1 #1").await;
    fixture.counts(&worker, |stats| stats.retried, 1).await;
    assert_eq!(fixture.settling(&mut monitor), [format!("XADD {KEY} * payload retry 1")]);
    assert!(matches!(pending(&fixture.server).as_slice(), [(one, _, 1)] if *one == id));
    fixture.server.advance(LONG);
    fixture.handled("retry 1 #2").await;
    fixture.settled().await;
    assert_eq!(fixture.settling(&mut monitor).last().unwrap(), &format!("XACK {KEY} {GROUP} {id}"));
    assert_eq!(fixture.entries(KEY).len(), 1, "no copy was made");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_drop_sends_xack() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(claiming(LONG)).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append("drop");
    fixture.handled("drop #1").await;
    fixture.settled().await;
    assert_eq!(fixture.settling(&mut monitor)[1..], [format!("XACK {KEY} {GROUP} {id}")]);
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_retry_after_a_delay_under_min_idle_waits_min_idle() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(claiming(IDLE)).await;
    let began = Instant::now();
    fixture.append("retry 1 1");
    fixture.handled("retry 1 1 #2").await;
    assert!(began.elapsed() >= IDLE, "{:?}", began.elapsed());
    fixture.settled().await;
    assert_eq!(fixture.entries(KEY).len(), 1);
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_retry_after_a_delay_over_min_idle_waits_the_delay() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(claiming(IDLE)).await;
    let began = Instant::now();
    fixture.append("retry 1 1500");
    fixture.handled("retry 1 1500 #2").await;
    assert!(began.elapsed() >= Duration::from_millis(1500), "{:?}", began.elapsed());
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_over_the_cap_writes_a_dead_letter_then_sends_xack() {
    let fixture = SubscriberFixture::new();
    let options = with(claiming(LONG), |def| {
        def.max_attempts = 2;
        def.dead_letter = Some("dead");
    });
    let worker = fixture.worker(options).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append("retry");
    fixture.handled("retry #1").await;
    fixture.counts(&worker, |stats| stats.retried, 1).await;
    fixture.server.advance(LONG);
    fixture.handled("retry #2").await;
    fixture.settled().await;
    let seen = fixture.settling(&mut monitor);
    let seen: Vec<_> = seen.iter().filter(|command| !command.starts_with("XCLAIM")).collect();
    assert!(seen[1].starts_with("XADD dead * payload retry"), "{seen:?}");
    assert!(seen[1].contains("h:dtq-kind retry h:dtq-reason as requested h:dtq-attempts 2"), "{seen:?}");
    assert_eq!(*seen[2], format!("XACK {KEY} {GROUP} {id}"));
    fixture.counts(&worker, |stats| stats.dead_lettered, 1).await;
    assert!(worker.stop().await.drained);
}

/// The server's own count applies, because earlier consumers may have died.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_delivered_more_often_than_the_cap_is_a_dead_letter_untried() {
    let fixture = SubscriberFixture::new();
    fixture.append("ack");
    fixture.server.command::<()>(&["XGROUP", "CREATE", KEY, GROUP, "0"]);
    for consumer in ["one", "two"] {
        let _: redis::Value =
            fixture.server.command(&["XREADGROUP", "GROUP", GROUP, consumer, "COUNT", "1", "STREAMS", KEY, ">"]);
        let _: redis::Value = fixture.server.command(&["XAUTOCLAIM", KEY, GROUP, consumer, "0", "0"]);
    }
    fixture.server.advance(LONG);
    let options = with(claiming(LONG), |def| {
        def.max_attempts = 2;
        def.dead_letter = Some("dead");
    });
    let worker = fixture.worker(options).await;
    fixture.settled().await;
    assert!(fixture.probe.notes().is_empty());
    let dead = fixture.entries("dead");
    assert!(dead[0].join(" ").contains("h:dtq-kind worker_lost"), "{dead:?}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_takes_what_a_dead_consumer_held() {
    let fixture = SubscriberFixture::new();
    fixture.append("ack");
    fixture.server.command::<()>(&["XGROUP", "CREATE", KEY, GROUP, "0"]);
    let _: redis::Value =
        fixture.server.command(&["XREADGROUP", "GROUP", GROUP, "gone", "COUNT", "1", "STREAMS", KEY, ">"]);
    let worker = fixture.worker(claiming(LONG)).await;
    fixture.append("ack 9");
    fixture.handled("ack 9 #1").await;
    assert_eq!(fixture.count("ack #2"), 0, "it is not idle yet");
    fixture.server.advance(LONG);
    fixture.handled("ack #2").await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_ack_after_another_consumer_reclaimed_is_refused() {
    let fixture = SubscriberFixture::new();
    // Long enough for the other consumer to keep the entry during the test.
    let worker = fixture.worker(claiming(Duration::from_secs(15))).await;
    let id = fixture.append("wait");
    fixture.handled("wait #1").await;
    fixture.server.command::<redis::Value>(&["XCLAIM", KEY, GROUP, "other", "0", &id]);
    // The worker notices that it lost the entry, and its settlement changes nothing.
    fixture.handled("wait cancelled").await;
    fixture.counts(&worker, |stats| stats.lost, 1).await;
    assert!(matches!(pending(&fixture.server).as_slice(), [(one, owner, 2)] if *one == id && owner == "other"));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_handler_that_takes_longer_than_min_idle_keeps_its_entry() {
    let fixture = SubscriberFixture::new();
    let idle = Duration::from_secs(2);
    let first = fixture.worker(claiming(idle)).await;
    let second = fixture.worker(claiming(idle)).await;
    fixture.append("wait");
    fixture.handled("wait #1").await;
    lasting(idle * 2).await;
    fixture.probe.open(2);
    fixture.settled().await;
    assert_eq!(fixture.probe.notes(), ["wait #1"]);
    assert!(first.stop().await.drained && second.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_releases_unfinished_entries_at_a_stop_uncounted() {
    let fixture = SubscriberFixture::new();
    let config = dtq::WorkerConfig::new().drain_timeout(Duration::from_millis(10));
    let worker = fixture.worker_of(config, claiming(LONG)).await;
    fixture.append("wait");
    fixture.handled("wait #1").await;
    assert!(!worker.stop().await.drained);

    // A renewal has its own connection, so it can arrive after the release.
    let pending: Vec<(String, String, u64, u64)> = fixture.server.command(&["XPENDING", KEY, GROUP, "-", "+", "1"]);
    let (id, consumer, ..) = &pending[0];
    let renew = include_str!("../../../dtq/crates/dtq-redis/src/messages/lua/renew.lua");
    fixture.server.command::<()>(&["EVAL", renew, "1", KEY, GROUP, consumer, id]);

    let next = fixture.worker(claiming(LONG)).await;
    fixture.handled_times("wait #1", 2).await;
    fixture.probe.open(1);
    fixture.settled().await;
    assert!(next.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_uses_xreadgroup_claim_where_the_server_has_it_and_a_script_elsewhere() {
    let fixture = SubscriberFixture::new();
    let mut monitor = fixture.monitor();
    let worker = fixture.worker(claiming(LONG)).await;
    fixture.append("ack");
    fixture.handled("ack #1").await;
    fixture.settled().await;
    let seen = monitor.seen(&fixture.server);
    assert!(worker.stop().await.drained);
    let scripts = seen.iter().any(|command| command.starts_with("\"XAUTOCLAIM\""));
    let own = seen.iter().any(|command| command.starts_with("\"XREADGROUP\"") && command.contains("\"CLAIM\""));
    assert!(own || scripts, "{seen:?}");
    let version = ServerVersion::current();
    assert_eq!(scripts, version.is_valkey || version.number < (8, 4), "{version:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_snooze_uses_no_attempt() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(claiming(LONG), |def| def.max_attempts = 1)).await;
    fixture.append("snooze");
    for snoozes in 1..=2 {
        fixture.counts(&worker, |stats| stats.retried, snoozes).await;
        fixture.server.advance(LONG);
    }
    fixture.settled().await;
    assert_eq!(fixture.probe.notes(), ["snooze #1"; 3]);
    assert!(worker.stop().await.drained);
}

#[tokio::test]
async fn claiming_redelivers_a_postponed_entry_that_became_due_at_a_failed_renewal() {
    let fixture = SubscriberFixture::new();
    let client = Client::connect(&fixture.server.messages_url()).unwrap();
    let consumer = client.store().broker().unwrap().open(&claiming(LONG), &WorkerId::random());
    consumer.prepare().await.unwrap();
    let read = || async { consumer.read(1, Duration::from_millis(1)).await.unwrap().pop() };
    let id = fixture.append("x");
    let message = eventually("it is delivered", read).await;
    // The delay barely exceeds `min_idle`, so the entry is due at the next renewal.
    let later = Disposition::Later { delay: LONG + Duration::from_nanos(1), counted: true };
    consumer.settle(&message, &later).await.unwrap();

    fixture.server.command::<()>(&["ACL", "SETUSER", "messages", "-xclaim"]);
    consumer.renew().await.unwrap_err();
    fixture.server.command::<()>(&["ACL", "SETUSER", "messages", "+xclaim"]);
    consumer.renew().await.unwrap();

    fixture.server.advance(LONG * 2);
    // This renewal must leave the entry idle.
    consumer.renew().await.unwrap();
    assert_eq!(eventually("it is delivered again", read).await.id, Some(id));
}
