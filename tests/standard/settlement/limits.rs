//! Messages and tasks in one worker: slots and shutdown.

use std::time::Duration;

use dtq::types::limits::{LimitChanges, Rate};
use dtq::{App, Client, Worker, WorkerConfig};
use dtq_tests::{World, eventually, lasting, on_both_stores};
use tokio::sync::Semaphore;

use super::bench::{Scripted, stream, with};
use super::{Bench, KEY};

static BEGUN: Semaphore = Semaphore::const_new(0);
static GATE: Semaphore = Semaphore::const_new(0);

/// Uses a slot until it is released.
#[dtq::task]
async fn settlement_holds_a_slot() {
    BEGUN.add_permits(1);
    GATE.acquire().await.unwrap().forget();
}

#[dtq::task]
async fn settlement_ends_at_once() {}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_holds_no_more_than_the_workers_concurrency_and_acks_all() {
    let bench = Bench::new();
    (0..6).for_each(|_| drop(bench.append("wait")));
    let worker = bench.worker_of(WorkerConfig::new().concurrency(2), stream()).await;
    bench.handled_times("wait #1", 2).await;
    lasting(Duration::from_millis(200)).await;
    assert_eq!((bench.count("wait #1"), bench.pending()), (2, 2), "the rest waits on its server");
    bench.probe.open(6);
    bench.handled_times("wait #1", 6).await;
    bench.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_of_a_plain_function_holds_two_messages_for_each_thread() {
    let bench = Bench::new();
    (0..6).for_each(|_| drop(bench.append("wait")));
    let config = WorkerConfig::new().concurrency(8).threads(1);
    let worker = bench.worker_of(config, with(stream(), |def| def.blocking = true)).await;
    bench.handled("wait #1").await;
    eventually("a second message is read", || async { (bench.pending() >= 2).then_some(()) }).await;
    lasting(Duration::from_millis(200)).await;
    assert_eq!(bench.pending(), 2);
    bench.probe.open(6);
    bench.handled_times("wait #1", 6).await;
    bench.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_concurrency_of_its_own_bounds_what_it_holds() {
    let bench = Bench::new();
    (0..3).for_each(|_| drop(bench.append("wait")));
    let worker = bench.worker(with(stream(), |def| def.concurrency = Some(1))).await;
    bench.handled("wait #1").await;
    lasting(Duration::from_millis(200)).await;
    assert_eq!((bench.count("wait #1"), bench.pending()), (1, 1));
    bench.probe.open(3);
    bench.handled_times("wait #1", 3).await;
    bench.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_and_tasks_share_the_slots_of_their_worker() {
    let bench = Bench::new();
    let client = Client::connect("sqlite::memory:").unwrap();
    let mut app = App::new();
    app.only_registered().register::<settlement_holds_a_slot>().state(bench.probe.clone());
    app.subscribe::<Scripted>();
    let config = WorkerConfig::new().concurrency(1).subscribe_url(bench.server.url());
    let worker = Worker::new(client.clone(), app, config).unwrap().start().await.unwrap();
    let task = settlement_holds_a_slot::enqueue().on(&client).await.unwrap();
    BEGUN.acquire().await.unwrap().forget();
    bench.append("ack");
    lasting(Duration::from_millis(200)).await;
    assert!(bench.probe.notes().is_empty(), "the one slot is taken");
    GATE.add_permits(1);
    bench.handled("ack #1").await;
    task.result(Duration::from_secs(20)).await.unwrap();
    bench.settled().await;
    assert!(worker.stop().await.drained);
}

/// Otherwise tasks would start after a pause or their time to live, and a rate would count them too early.
async fn a_task_is_not_claimed_while_a_message_uses_the_last_slot(w: &World) {
    let bench = Bench::new();
    let client = Client::with_store(w.store());
    let mut app = App::new();
    app.only_registered().register::<settlement_ends_at_once>().state(bench.probe.clone());
    app.subscribe::<Scripted>();
    let mut config = WorkerConfig::new().concurrency(1).subscribe_url(bench.server.url());
    config.poll = Duration::from_millis(20);
    let worker = Worker::new(client.clone(), app, config).unwrap().start().await.unwrap();
    bench.append("wait");
    bench.handled("wait #1").await;

    w.set_limits(LimitChanges::new().rate(Rate::per_minute(1))).await;
    settlement_ends_at_once::enqueue_many([(); 3]).on(&client).await.unwrap();
    lasting(Duration::from_millis(200)).await;
    assert_eq!(w.stats().await.queued, 3);
    w.advance(Duration::from_secs(60));
    bench.probe.open(1);
    let stats = eventually("a task ends", || async { Some(w.stats().await).filter(|stats| stats.succeeded > 0) }).await;
    assert_eq!((stats.succeeded, stats.queued), (1, 2));
    assert!(worker.stop().await.drained);
}

on_both_stores!(a_task_is_not_claimed_while_a_message_uses_the_last_slot);

/// A shutdown returns unfinished messages without counting the attempt, and reads none of them twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_releases_unfinished_entries_at_a_stop_uncounted() {
    let bench = Bench::new();
    let config = WorkerConfig::new().concurrency(2).drain_timeout(Duration::from_millis(10));
    let worker = bench.worker_of(config, stream()).await;
    (0..2).for_each(|_| drop(bench.append("wait")));
    bench.handled_times("wait #1", 2).await;
    assert!(!worker.stop().await.drained);
    assert_eq!((bench.pending(), bench.entries(KEY).len()), (0, 4), "two copies");
    let next = bench.worker(stream()).await;
    bench.handled_times("wait #1", 4).await;
    bench.probe.open(2);
    bench.settled().await;
    assert!(next.stop().await.drained);
}

/// Two subscribers of one group in one worker are two consumers, and do not mix up their messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_with_two_subscribers_of_one_group_acks_each_entry_once() {
    let bench = Bench::new();
    let mut app = App::new();
    app.only_registered().state(bench.probe.clone()).subscribe::<Scripted>();
    app.subscribe_with::<Scripted>(|def| def.min_idle = Some(Duration::from_secs(600)));
    let config = WorkerConfig::new().subscribe_url(bench.server.url());
    let worker = Worker::new(Client::connect("sqlite::memory:").unwrap(), app, config).unwrap().start().await.unwrap();
    (0..20).for_each(|_| drop(bench.append("wait")));
    bench.handled_times("wait #1", 20).await;
    // After a lost connection, each of them reads its pending entries again.
    bench.server.command::<i64>(&["CLIENT", "KILL", "TYPE", "normal"]);
    bench.append("ack");
    bench.handled("ack #1").await;
    bench.probe.open(40);
    bench.settled().await;
    assert_eq!((bench.probe.notes().len(), bench.entries(KEY).len()), (21, 21));
    assert!(worker.stop().await.drained);
}

/// An idle worker keeps its connections and logs no errors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_that_is_idle_opens_no_connection() {
    let bench = Bench::new();
    let worker = bench.worker(stream()).await;
    let connections = || {
        let info: String = bench.server.command(&["INFO", "stats"]);
        let line = info.lines().find_map(|line| line.strip_prefix("total_connections_received:")).unwrap();
        line.parse::<u64>().unwrap()
    };
    // The heartbeat thread has connected by then, too.
    eventually("its connections are made", || async {
        let before = connections();
        lasting(Duration::from_millis(300)).await;
        (connections() - before == 1).then_some(())
    })
    .await;
    let before = connections();
    lasting(Duration::from_secs(3)).await;
    assert_eq!(connections() - before, 1, "the test's own");
    assert!(worker.stop().await.drained);
}
