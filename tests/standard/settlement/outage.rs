//! Servers that lose data, break connections, or are not available while a worker reads from them.

use std::time::Duration;

use dtq::types::subscriber::{StartPosition, SubscriptionForm};
use dtq_tests::RedisServer;

use super::bench::{claiming, reading, reliable, stream, with};
use super::{Bench, GROUP, KEY};

/// Asserts that the worker handles a message after a fault.
async fn works(bench: &Bench, what: &str) {
    let text = format!("ack 9 {what}");
    dtq_tests::eventually("the server takes a message", || async {
        bench.server.try_command::<String>(&["XADD", KEY, "*", "payload", &text]).ok()
    })
    .await;
    bench.handled(&format!("{text} #1")).await;
}

/// No message is skipped after a deleted stream, a destroyed group, or a flush.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_group_is_made_again_and_what_came_since_is_acked() {
    for def in [stream(), claiming(Duration::from_secs(60))] {
        let bench = Bench::new();
        let worker = bench.worker(def).await;
        works(&bench, "before").await;
        bench.server.command::<i64>(&["DEL", KEY]);
        works(&bench, "deleted").await;
        bench.settled().await;
        bench.server.command::<i64>(&["XGROUP", "DESTROY", KEY, GROUP]);
        works(&bench, "destroyed").await;
        bench.server.command::<()>(&["FLUSHALL"]);
        (0..5).for_each(|n| drop(bench.append(&format!("ack 9 flushed {n}"))));
        for n in 0..5 {
            bench.handled(&format!("ack 9 flushed {n} #1")).await;
        }
        bench.settled().await;
        assert!(worker.stop().await.drained);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_group_that_began_with_new_entries_passes_none_over_when_it_is_made_again() {
    let bench = Bench::new();
    bench.append("ack 9 old");
    let worker = bench.worker(with(stream(), |def| def.start = StartPosition::New)).await;
    works(&bench, "new").await;
    // While the worker does not read, so that it does not notice this at once.
    bench.server.command::<()>(&["FLUSHALL"]);
    works(&bench, "flushed").await;
    assert_eq!(bench.count("ack 9 old #1"), 0, "it is from before");
    bench.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_is_read_again_after_broken_connections_and_a_restart_without_data() {
    let mut bench = Bench::new();
    let worker = bench.worker(stream()).await;
    for n in 0..3 {
        bench.server.command::<i64>(&["CLIENT", "KILL", "TYPE", "normal"]);
        works(&bench, &format!("broken {n}")).await;
    }
    bench.server.kill().unwrap();
    bench.server.start_again().unwrap();
    works(&bench, "restarted").await;
    bench.settled().await;
    assert!(worker.stop().await.drained);
}

/// Connections stay open, but the server does not reply. The worker must read again afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_list_and_channel_ack_after_a_server_was_paused() {
    for def in [stream(), reliable(Duration::from_secs(600)), reading(SubscriptionForm::Channel, KEY)] {
        let bench = Bench::new();
        let worker = bench.worker(def).await;
        bench.server.pause();
        dtq_tests::lasting(Duration::from_secs(2)).await;
        bench.server.resume();
        bench.server.command::<()>(&["CLIENT", "PAUSE", "1500", "WRITE"]);
        let sent = || async {
            match def.form {
                SubscriptionForm::Stream => drop(bench.append("ack 9 paused")),
                SubscriptionForm::ReliableList => bench.push("ack 9 paused"),
                _ => drop(bench.server.command::<i64>(&["PUBLISH", KEY, "ack 9 paused"])),
            }
            (bench.count("ack 9 paused #1") > 0).then_some(())
        };
        dtq_tests::eventually("a message arrives", sent).await;
        assert!(worker.stop().await.drained);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_settlement_waits_for_a_server_that_is_away() {
    let lasting = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut bench = Bench::of(RedisServer::start_with(&lasting));
    let worker = bench.worker(stream()).await;
    bench.append("wait");
    bench.handled("wait #1").await;
    bench.server.kill().unwrap();
    bench.probe.open(1);
    bench.server.start_again().unwrap();
    bench.settled().await;
    assert_eq!(bench.probe.notes(), ["wait #1"], "it ran once");
    assert!(worker.stop().await.drained);
}

/// Closes the worker's connections during a read. Between two reads it would reconnect without missing a reply.
async fn interrupt_a_read(bench: &Bench) {
    let is_reading = |info: String| info.contains("blocked_clients:1");
    dtq_tests::eventually("a read is interrupted", || async {
        is_reading(bench.server.command(&["INFO", "clients"])).then_some(())?;
        let mut kill = redis::pipe();
        kill.atomic().cmd("INFO").arg("clients").cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).ignore();
        let (info,) = kill.query(&mut bench.server.connection().unwrap()).unwrap();
        is_reading(info).then_some(())
    })
    .await;
}

/// An entry whose delivery was lost with the reply still belongs to this worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_entry_of_a_lost_answer_is_acked_without_waiting_for_recovery() {
    let bench = Bench::new();
    let worker = bench.worker(stream()).await;
    works(&bench, "before").await;
    bench.settled().await;
    let consumers: Vec<Vec<redis::Value>> = bench.server.command(&["XINFO", "CONSUMERS", KEY, GROUP]);
    let name: String = redis::from_redis_value(consumers[0][1].clone()).unwrap();
    // The server does the same for a reader that disconnects before it gets the reply.
    let mut connection = redis::Client::open(bench.server.url()).unwrap().get_connection().unwrap();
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
    interrupt_a_read(&bench).await;
    bench.handled("ack 9 lost #1").await;
    bench.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_value_of_a_lost_answer_is_acked_without_waiting_for_recovery() {
    let bench = Bench::new();
    let worker = bench.worker(reliable(Duration::from_secs(600))).await;
    let reads = || async {
        let consumers: Vec<String> = bench.server.command(&["ZRANGE", "{orders}:consumers", "0", "-1"]);
        consumers.into_iter().next()
    };
    let consumer = dtq_tests::eventually("it reads", reads).await;
    bench.server.command::<()>(&["LPUSH", &format!("{{orders}}:processing:{consumer}"), "ack 9 lost"]);
    interrupt_a_read(&bench).await;
    bench.handled("ack 9 lost #1").await;
    bench.answers(&["KEYS", "{orders}:processing:*"], Vec::<String>::new()).await;
    assert!(worker.stop().await.drained);
}
