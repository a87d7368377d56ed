//! Messages and tasks in one worker: slots and shutdown.

use std::time::Duration;

use dtq::types::limits::{LimitChanges, Rate};
use dtq::{App, Client, Worker, WorkerConfig};
use dtq_tests::{World, eventually, lasting, on_all_stores};
use tokio::sync::Semaphore;

use super::fixture::{PlainScripted, Scripted, stream, with};
use super::{KEY, SubscriberFixture};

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
    let fixture = SubscriberFixture::new();
    (0..6).for_each(|_| drop(fixture.append("wait")));
    let worker = fixture.worker_of(WorkerConfig::new().concurrency(2), stream()).await;
    fixture.handled_times("wait #1", 2).await;
    lasting(Duration::from_millis(200)).await;
    assert_eq!((fixture.count("wait #1"), fixture.pending()), (2, 2), "the rest waits on its server");
    fixture.probe.open(6);
    fixture.handled_times("wait #1", 6).await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_of_a_plain_function_holds_two_messages_for_each_thread() {
    let fixture = SubscriberFixture::new();
    (0..6).for_each(|_| drop(fixture.append("wait")));
    let config = WorkerConfig::new().concurrency(8).threads(1);
    // The options cannot change the kind of the function.
    let worker = fixture.worker_for::<PlainScripted>(config, with(stream(), |def| def.blocking = false)).await;
    fixture.handled("wait #1").await;
    eventually("a second message is read", || async { (fixture.pending() >= 2).then_some(()) }).await;
    lasting(Duration::from_millis(200)).await;
    assert_eq!(fixture.pending(), 2);
    fixture.probe.open(6);
    fixture.handled_times("wait #1", 6).await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_concurrency_of_its_own_bounds_what_it_holds() {
    let fixture = SubscriberFixture::new();
    (0..3).for_each(|_| drop(fixture.append("wait")));
    let worker = fixture.worker(with(stream(), |def| def.concurrency = Some(1))).await;
    fixture.handled("wait #1").await;
    lasting(Duration::from_millis(200)).await;
    assert_eq!((fixture.count("wait #1"), fixture.pending()), (1, 1));
    fixture.probe.open(3);
    fixture.handled_times("wait #1", 3).await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_and_tasks_share_the_slots_of_their_worker() {
    let fixture = SubscriberFixture::new();
    let client = Client::connect("sqlite::memory:").unwrap();
    let mut app = App::new();
    app.only_registered().register::<settlement_holds_a_slot>().state(fixture.probe.clone());
    app.subscribe::<Scripted>();
    let config = WorkerConfig::new().concurrency(1).subscribe_url(fixture.server.url());
    let worker = Worker::new(client.clone(), app, config).unwrap().start().await.unwrap();
    let task = settlement_holds_a_slot::enqueue().on(&client).await.unwrap();
    BEGUN.acquire().await.unwrap().forget();
    fixture.append("ack");
    lasting(Duration::from_millis(200)).await;
    assert!(fixture.probe.notes().is_empty(), "the one slot is taken");
    GATE.add_permits(1);
    fixture.handled("ack #1").await;
    task.result(Duration::from_secs(20)).await.unwrap();
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

/// Otherwise tasks would start after a pause or their time to live, and a rate would count them too early.
async fn a_task_is_not_claimed_while_a_message_uses_the_last_slot(w: &World) {
    let fixture = SubscriberFixture::new();
    let client = Client::with_store(w.store());
    let mut app = App::new();
    app.only_registered().register::<settlement_ends_at_once>().state(fixture.probe.clone());
    app.subscribe::<Scripted>();
    let mut config = WorkerConfig::new().concurrency(1).subscribe_url(fixture.server.url());
    config.poll = Duration::from_millis(20);
    let worker = Worker::new(client.clone(), app, config).unwrap().start().await.unwrap();
    fixture.append("wait");
    fixture.handled("wait #1").await;

    w.set_limits(LimitChanges::new().rate(Rate::per_minute(1))).await;
    settlement_ends_at_once::enqueue_many([(); 3]).on(&client).await.unwrap();
    lasting(Duration::from_millis(200)).await;
    assert_eq!(w.stats().await.queued, 3);
    w.advance(Duration::from_secs(60));
    fixture.probe.open(1);
    let stats = eventually("a task ends", || async { Some(w.stats().await).filter(|stats| stats.succeeded > 0) }).await;
    assert_eq!((stats.succeeded, stats.queued), (1, 2));
    assert!(worker.stop().await.drained);
}

on_all_stores!(a_task_is_not_claimed_while_a_message_uses_the_last_slot);

/// A shutdown returns unfinished messages without counting the attempt, and reads none of them twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_releases_unfinished_entries_at_a_stop_uncounted() {
    let fixture = SubscriberFixture::new();
    let config = WorkerConfig::new().concurrency(2).drain_timeout(Duration::from_millis(10));
    let worker = fixture.worker_of(config, stream()).await;
    (0..2).for_each(|_| drop(fixture.append("wait")));
    fixture.handled_times("wait #1", 2).await;
    assert!(!worker.stop().await.drained);
    assert_eq!((fixture.pending(), fixture.entries(KEY).len()), (0, 4), "two copies");
    let next = fixture.worker(stream()).await;
    fixture.handled_times("wait #1", 4).await;
    fixture.probe.open(2);
    fixture.settled().await;
    assert!(next.stop().await.drained);
}

/// Two subscribers of one group in one worker are two consumers, and do not mix up their messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_with_two_subscribers_of_one_group_acks_each_entry_once() {
    let fixture = SubscriberFixture::new();
    let mut app = App::new();
    app.only_registered().state(fixture.probe.clone()).subscribe::<Scripted>();
    app.subscribe_with::<Scripted>(|def| def.min_idle = Some(Duration::from_secs(600)));
    let config = WorkerConfig::new().subscribe_url(fixture.server.url());
    let worker = Worker::new(Client::connect("sqlite::memory:").unwrap(), app, config).unwrap().start().await.unwrap();
    (0..20).for_each(|_| drop(fixture.append("wait")));
    fixture.handled_times("wait #1", 20).await;
    // After a lost connection, each of them reads its pending entries again.
    fixture.server.command::<i64>(&["CLIENT", "KILL", "TYPE", "normal"]);
    fixture.append("ack");
    fixture.handled("ack #1").await;
    fixture.probe.open(40);
    fixture.settled().await;
    assert_eq!((fixture.probe.notes().len(), fixture.entries(KEY).len()), (21, 21));
    assert!(worker.stop().await.drained);
}

/// An idle worker keeps its connections and logs no errors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_that_is_idle_opens_no_connection() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    let connections = || {
        let info: String = fixture.server.command(&["INFO", "stats"]);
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
