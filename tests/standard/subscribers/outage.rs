//! Servers that lose data, break connections, or are not available while a worker reads from them.

use std::time::Duration;

use dtq::types::subscriber::{StartPosition, SubscriptionForm};
use dtq_tests::{CapturedLog, RedisServer};

use super::fixture::{claiming, reading, reliable, stream, with};
use super::{GROUP, KEY, SubscriberFixture};

/// Asserts that the worker handles a message after a fault.
async fn works(fixture: &SubscriberFixture, what: &str) {
    let text = format!("ack 9 {what}");
    dtq_tests::eventually("the server takes a message", || async {
        fixture.server.try_command::<String>(&["XADD", KEY, "*", "payload", &text]).ok()
    })
    .await;
    fixture.handled(&format!("{text} #1")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_reads_from_a_full_server() {
    for def in [stream(), claiming(Duration::from_secs(60))] {
        let fixture = SubscriberFixture::new();
        fixture.append("ack");
        fixture.server.command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
        let worker = fixture.worker(with(def, |def| def.start = StartPosition::Beginning)).await;
        fixture.handled("ack #1").await;
        fixture.settled().await;
        assert!(worker.stop().await.drained);
    }
}

/// No message is skipped after a deleted stream, a destroyed group, or a flush.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_group_is_made_again_and_what_came_since_is_acked() {
    for def in [stream(), claiming(Duration::from_secs(60))] {
        let fixture = SubscriberFixture::new();
        let worker = fixture.worker(def).await;
        works(&fixture, "before").await;
        fixture.server.command::<i64>(&["DEL", KEY]);
        works(&fixture, "deleted").await;
        fixture.settled().await;
        fixture.server.command::<i64>(&["XGROUP", "DESTROY", KEY, GROUP]);
        works(&fixture, "destroyed").await;
        fixture.server.command::<()>(&["FLUSHALL"]);
        (0..5).for_each(|n| drop(fixture.append(&format!("ack 9 flushed {n}"))));
        for n in 0..5 {
            fixture.handled(&format!("ack 9 flushed {n} #1")).await;
        }
        fixture.settled().await;
        assert!(worker.stop().await.drained);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_group_that_began_with_new_entries_passes_none_over_when_it_is_made_again() {
    let fixture = SubscriberFixture::new();
    fixture.append("ack 9 old");
    let worker = fixture.worker(with(stream(), |def| def.start = StartPosition::New)).await;
    works(&fixture, "new").await;
    // While the worker does not read, so that it does not notice this at once.
    fixture.server.command::<()>(&["FLUSHALL"]);
    works(&fixture, "flushed").await;
    assert_eq!(fixture.count("ack 9 old #1"), 0, "it is from before");
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_is_read_again_after_broken_connections_and_a_restart_without_data() {
    let mut fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    for n in 0..3 {
        fixture.server.command::<i64>(&["CLIENT", "KILL", "TYPE", "normal"]);
        works(&fixture, &format!("broken {n}")).await;
    }
    fixture.server.kill().unwrap();
    fixture.server.start_again().unwrap();
    works(&fixture, "restarted").await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

/// Connections stay open, but the server does not reply. The worker must read again afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_list_and_channel_ack_after_a_server_was_paused() {
    for def in [stream(), reliable(Duration::from_secs(600)), reading(SubscriptionForm::Channel, KEY)] {
        let fixture = SubscriberFixture::new();
        let worker = fixture.worker(def).await;
        fixture.server.pause();
        dtq_tests::lasting(Duration::from_secs(2)).await;
        fixture.server.resume();
        fixture.server.command::<()>(&["CLIENT", "PAUSE", "1500", "WRITE"]);
        let sent = || async {
            match def.form {
                SubscriptionForm::Stream => drop(fixture.append("ack 9 paused")),
                SubscriptionForm::ReliableList => fixture.push("ack 9 paused"),
                _ => drop(fixture.server.command::<i64>(&["PUBLISH", KEY, "ack 9 paused"])),
            }
            (fixture.count("ack 9 paused #1") > 0).then_some(())
        };
        dtq_tests::eventually("a message arrives", sent).await;
        assert!(worker.stop().await.drained);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_settlement_waits_for_a_server_that_is_away() {
    let lasting = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut fixture = SubscriberFixture::of(RedisServer::start_with(&lasting));
    let worker = fixture.worker(stream()).await;
    fixture.append("wait");
    fixture.handled("wait #1").await;
    fixture.server.kill().unwrap();
    fixture.probe.open(1);
    fixture.server.start_again().unwrap();
    fixture.settled().await;
    assert_eq!(fixture.probe.notes(), ["wait #1"], "it ran once");
    assert!(worker.stop().await.drained);
}

/// Closes the worker's connections during a read. Between two reads it would reconnect without missing a reply.
async fn interrupt_a_read(fixture: &SubscriberFixture) {
    let is_reading = |info: String| info.contains("blocked_clients:1");
    dtq_tests::eventually("a read is interrupted", || async {
        is_reading(fixture.server.command(&["INFO", "clients"])).then_some(())?;
        let mut kill = redis::pipe();
        kill.atomic().cmd("INFO").arg("clients").cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).ignore();
        let (info,) = kill.query(&mut fixture.server.connection().unwrap()).unwrap();
        is_reading(info).then_some(())
    })
    .await;
}

/// An entry whose delivery was lost with the reply still belongs to this worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_entry_of_a_lost_answer_is_acked_without_waiting_for_recovery() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    works(&fixture, "before").await;
    fixture.settled().await;
    let consumers: Vec<Vec<redis::Value>> = fixture.server.command(&["XINFO", "CONSUMERS", KEY, GROUP]);
    let name: String = redis::from_redis_value(consumers[0][1].clone()).unwrap();
    // The server does the same for a reader that disconnects before it gets the reply.
    let mut connection = redis::Client::open(fixture.server.url()).unwrap().get_connection().unwrap();
    let _: redis::Value = redis::pipe()
        .atomic()
        .cmd("XADD")
        .arg(KEY)
        .arg("*")
        .arg("payload")
        .arg("ack 9 lost")
        .cmd("XREADGROUP")
        .arg("GROUP")
        .arg(GROUP)
        .arg(&name)
        .arg("STREAMS")
        .arg(KEY)
        .arg(">")
        .query(&mut connection)
        .unwrap();
    // The worker does not know of the entry yet. After a lost connection it reads its pending entries.
    interrupt_a_read(&fixture).await;
    fixture.handled("ack 9 lost #1").await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_value_of_a_lost_answer_is_acked_without_waiting_for_recovery() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(reliable(Duration::from_secs(600))).await;
    let reads = || async {
        let consumers: Vec<String> = fixture.server.command(&["ZRANGE", "{orders}:consumers", "0", "-1"]);
        consumers.into_iter().next()
    };
    let consumer = dtq_tests::eventually("it reads", reads).await;
    fixture.server.command::<()>(&["LPUSH", &format!("{{orders}}:processing:{consumer}"), "ack 9 lost"]);
    interrupt_a_read(&fixture).await;
    fixture.handled("ack 9 lost #1").await;
    fixture.answers(&["KEYS", "{orders}:processing:*"], Vec::<String>::new()).await;
    assert!(worker.stop().await.drained);
}

#[tokio::test]
async fn a_deleted_stream_is_not_reported_as_a_failover() {
    let log = CapturedLog::start();
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    dtq_tests::eventually("the stream is deleted during a read", || async {
        let is_reading = |info: String| info.contains("blocked_clients:1").then_some(());
        is_reading(fixture.server.command(&["INFO", "clients"]))?;
        let mut flush = redis::pipe();
        flush.atomic().cmd("INFO").arg("clients").cmd("FLUSHALL").ignore();
        let (info,) = flush.query(&mut fixture.server.connection().unwrap()).unwrap();
        is_reading(info)
    })
    .await;
    works(&fixture, "afterwards").await;
    worker.stop().await;
    assert!(!log.lines("has been recreated").is_empty());
    assert_eq!(log.lines("its role"), [""; 0]);
}

#[tokio::test]
async fn a_group_that_is_created_at_the_second_try_is_not_reported_as_recreated() {
    let log = CapturedLog::start();
    let fixture = SubscriberFixture::new();
    fixture.server.command::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let recover = async {
        dtq_tests::eventually("the first try fails", || async { log.lines("NOREPLICAS").pop() }).await;
        fixture.server.command::<()>(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    };
    let (worker, ()) = tokio::join!(fixture.worker(stream()), recover);
    worker.stop().await;
    assert_eq!(log.lines("recreated"), [""; 0]);
}
