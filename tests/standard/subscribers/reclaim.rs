//! Streams: reclaiming messages of dead workers, removing old consumers, and trimming.

use std::time::Duration;

use dtq::types::subscriber::{SubscriberDef, SubscriptionForm};
use dtq_tests::eventually;

use super::fixture::{reading, stream, with};
use super::{GROUP, KEY, SubscriberFixture};

const IDLE: Duration = Duration::from_secs(120);

fn recovering() -> SubscriberDef {
    with(stream(), |def| def.min_idle = Some(IDLE))
}

fn trimming() -> SubscriberDef {
    with(stream(), |def| def.trim = true)
}

/// Reads an entry as a consumer that does not handle it.
fn owned_by(fixture: &SubscriberFixture, consumer: &str) {
    let _: redis::Value =
        fixture.server.command(&["XREADGROUP", "GROUP", GROUP, consumer, "COUNT", "1", "STREAMS", KEY, ">"]);
}

fn consumers(fixture: &SubscriberFixture) -> Vec<String> {
    let all: Vec<Vec<redis::Value>> = fixture.server.command(&["XINFO", "CONSUMERS", KEY, GROUP]);
    all.into_iter().map(|one| redis::from_redis_value(one[1].clone()).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_with_min_idle_reclaims_entries_of_a_dead_consumer_and_acks() {
    let fixture = SubscriberFixture::new();
    let id = fixture.append("ack");
    fixture.server.command::<()>(&["XGROUP", "CREATE", KEY, GROUP, "0"]);
    owned_by(&fixture, "gone");
    let worker = fixture.worker(recovering()).await;
    fixture.append("ack 9");
    fixture.handled("ack 9 #1").await;
    assert_eq!(fixture.count("ack #2"), 0, "it is not idle yet");
    let mut monitor = fixture.monitor();
    fixture.server.advance(IDLE);
    fixture.handled("ack #2").await;
    fixture.settled().await;
    assert!(fixture.settling(&mut monitor).contains(&format!("XACK {KEY} {GROUP} {id}")));
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_with_min_idle_reclaims_entries_after_the_clock_was_set_back() {
    let fixture = SubscriberFixture::new();
    fixture.append("ack");
    fixture.server.command::<()>(&["XGROUP", "CREATE", KEY, GROUP, "0"]);
    owned_by(&fixture, "gone");
    fixture.server.set_back(IDLE * 100);
    let worker = fixture.worker(recovering()).await;
    let is_idle = || async {
        let idle: Vec<redis::Value> = fixture.server.command(&["XPENDING", KEY, GROUP, "IDLE", "1", "-", "+", "1"]);
        (!idle.is_empty()).then_some(())
    };
    eventually("the idle time counts again", is_idle).await;
    fixture.server.advance(IDLE);
    fixture.handled("ack #2").await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_with_min_idle_retry_of_a_reclaimed_entry_is_refused() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(recovering()).await;
    let id = fixture.append("wait");
    fixture.handled("wait #1").await;
    fixture.server.command::<redis::Value>(&["XCLAIM", KEY, GROUP, "other", "0", &id]);
    fixture.probe.open(1);
    fixture.counts(&worker, |stats| stats.lost, 1).await;
    assert_eq!((fixture.pending(), fixture.entries(KEY).len()), (1, 1));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_reclaims_after_a_minute_by_default() {
    let fixture = SubscriberFixture::new();
    fixture.append("ack");
    fixture.server.command::<()>(&["XGROUP", "CREATE", KEY, GROUP, "0"]);
    owned_by(&fixture, "gone");
    let worker = fixture.worker(reading(SubscriptionForm::Stream, KEY)).await;
    fixture.server.advance(Duration::from_secs(61));
    fixture.handled("ack #2").await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

/// A consumer of dtq without messages and heartbeats is removed. One with messages, or of another program, is not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_forgets_consumers_that_are_gone_and_hold_nothing() {
    let fixture = SubscriberFixture::new();
    fixture.append("ack");
    fixture.server.command::<()>(&["XGROUP", "CREATE", KEY, GROUP, "0"]);
    owned_by(&fixture, "dtq-holds");
    for name in ["dtq-gone", "theirs"] {
        fixture.server.command::<()>(&["XGROUP", "CREATECONSUMER", KEY, GROUP, name]);
    }
    // Its only slot is taken, so it reclaims nothing.
    let worker = fixture.worker(with(recovering(), |def| def.concurrency = Some(1))).await;
    fixture.append("wait");
    fixture.handled("wait #1").await;
    assert!(consumers(&fixture).contains(&"dtq-gone".to_owned()), "it is not gone for long");
    fixture.server.advance(IDLE);
    let forgotten = || async { (!consumers(&fixture).contains(&"dtq-gone".to_owned())).then_some(()) };
    eventually("it is forgotten", forgotten).await;
    let left = consumers(&fixture);
    assert!(left.contains(&"dtq-holds".to_owned()) && left.contains(&"theirs".to_owned()), "{left:?}");
    fixture.probe.open(1);
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_trim_deletes_what_every_group_has_acked_and_nothing_else() {
    let fixture = SubscriberFixture::new();
    fixture.server.command::<()>(&["XGROUP", "CREATE", KEY, "audit", "0", "MKSTREAM"]);
    let ids: Vec<_> = (0..4).map(|n| fixture.append(&format!("ack 9 {n}"))).collect();
    let worker = fixture.worker(trimming()).await;
    fixture.handled("ack 9 3 #1").await;
    fixture.settled().await;
    // The other group has read three entries, and acknowledged the first and the third.
    let _: redis::Value =
        fixture.server.command(&["XREADGROUP", "GROUP", "audit", "a", "COUNT", "3", "STREAMS", KEY, ">"]);
    fixture.server.command::<i64>(&["XACK", KEY, "audit", &ids[0], &ids[2]]);
    fixture.answers(&["XLEN", KEY], 3).await;
    fixture.server.command::<i64>(&["XACK", KEY, "audit", &ids[1]]);
    fixture.answers(&["XLEN", KEY], 1).await;
    let _: redis::Value =
        fixture.server.command(&["XREADGROUP", "GROUP", "audit", "a", "COUNT", "3", "STREAMS", KEY, ">"]);
    fixture.server.command::<i64>(&["XACK", KEY, "audit", &ids[3]]);
    fixture.answers(&["XLEN", KEY], 0).await;
    assert!(worker.stop().await.drained);
}

/// Ids that are too large for exact numbers in a server script are compared as text.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_trim_of_ids_in_nanoseconds_deletes_nothing_that_is_needed() {
    let fixture = SubscriberFixture::new();
    fixture.server.command::<()>(&["XGROUP", "CREATE", KEY, "audit", "0", "MKSTREAM"]);
    let send = |id: &str| drop(fixture.server.command::<String>(&["XADD", KEY, id, "payload", "ack 9"]));
    // 9999999999999999 has no exact floating-point value; the nearest one is larger.
    ["9-1", "10-1", "9999999999999999-1", "9999999999999999-2", "1732900000000000123-7"].into_iter().for_each(send);
    let worker = fixture.worker(trimming()).await;
    fixture.handled_times("ack 9 #1", 5).await;
    fixture.settled().await;
    let _: redis::Value =
        fixture.server.command(&["XREADGROUP", "GROUP", "audit", "a", "COUNT", "3", "STREAMS", KEY, ">"]);
    fixture.server.command::<i64>(&["XACK", KEY, "audit", "9-1", "10-1"]);
    let ids = || {
        let entries: Vec<(String, Vec<String>)> = fixture.server.command(&["XRANGE", KEY, "-", "+"]);
        entries.into_iter().map(|(id, _)| id).collect::<Vec<_>>()
    };
    eventually("two are deleted", || async { (ids().len() <= 3).then_some(()) }).await;
    assert_eq!(ids(), ["9999999999999999-1", "9999999999999999-2", "1732900000000000123-7"]);
    let _: redis::Value = fixture.server.command(&["XREADGROUP", "GROUP", "audit", "a", "STREAMS", KEY, ">"]);
    fixture.server.command::<i64>(&["XACK", KEY, "audit", "9999999999999999-1", "9999999999999999-2"]);
    eventually("two more are deleted", || async { (ids().len() <= 1).then_some(()) }).await;
    assert_eq!(ids(), ["1732900000000000123-7"]);
    assert!(worker.stop().await.drained);
}

/// Two groups read one stream. A message that one group retries is not a new message for the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_of_one_group_is_skipped_by_another() {
    let fixture = SubscriberFixture::new();
    let first = fixture.worker(stream()).await;
    let second = fixture.worker(with(stream(), |def| def.group = "audit")).await;
    fixture.append("retry 1");
    fixture.handled_times("retry 1 #2", 2).await;
    fixture.settled().await;
    let pending = || async {
        let (count, _, _, _): (i64, redis::Value, redis::Value, redis::Value) =
            fixture.server.command(&["XPENDING", KEY, "audit"]);
        (count == 0).then_some(())
    };
    eventually("nothing is pending", pending).await;
    // The original message for each group, and one copy for each.
    assert_eq!((fixture.entries(KEY).len(), fixture.probe.notes().len()), (3, 4));
    assert!(first.stop().await.drained && second.stop().await.drained);
}
