//! The cost of idle workers, and that one of them claims again when a task is due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dtq::store::Claim;
use dtq::{Client, RunningWorker, Worker, WorkerConfig};
use dtq_tests::{
    Monitor, Probe, TIMEOUT, WorkerFixture, World, claim_request, commands_sent, drains, eventually, queue, sized,
    worker,
};
use futures_util::future::join_all;

#[dtq::task]
async fn is_noted(#[state] probe: &Probe, text: String) {
    probe.note(text);
}

#[dtq::task(queue = "first")]
async fn takes_the_slot(#[state] probe: &Probe) {
    probe.inside(probe.gate()).await;
}

/// Claims and sends heartbeats only once a minute.
fn still() -> WorkerConfig {
    let mut config = WorkerFixture::config();
    config.poll = Duration::from_secs(60);
    config.heartbeat = Duration::from_secs(3600);
    config
}

/// A worker with connections of its own. It has no workflows, so only its wait for tasks blocks a connection.
async fn apart(fixture: &WorkerFixture<'_>, config: WorkerConfig) -> RunningWorker {
    let mut app = fixture.app();
    app.only_registered().register::<is_noted>().register::<takes_the_slot>().register::<runs_alone>();
    let client = Client::with_store(fixture.w.second_store().await);
    Worker::new(client, app, config).unwrap().start().await.unwrap()
}

/// Starts this many workers, and waits until all are waiting for tasks.
async fn idle_workers(fixture: &WorkerFixture<'_>, count: usize) -> Vec<RunningWorker> {
    let mut workers = Vec::new();
    for _ in 0..count {
        workers.push(apart(fixture, still()).await);
    }
    wait_idle(fixture, count).await;
    workers
}

/// Waits until this many workers have sent their first heartbeat and are waiting for tasks. No other command blocks a
/// connection then.
async fn wait_idle(fixture: &WorkerFixture<'_>, count: usize) {
    eventually("all are known", || async { (fixture.client.workers().await.unwrap().len() == count).then_some(()) })
        .await;
    blocks(fixture.w, count).await;
}

async fn blocks(w: &World, count: usize) {
    eventually("so many wait", || async { (blocked(w) == count).then_some(()) }).await;
}

/// Connections on which a command blocks.
fn blocked(w: &World) -> usize {
    let clients: String = w.server().command(&["CLIENT", "LIST"]);
    let blocks = |client: &&str| {
        client.split(' ').any(|word| word.strip_prefix("flags=").is_some_and(|flags| flags.contains('b')))
    };
    clients.lines().filter(blocks).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_for_idle_workers_costs_one_claim() {
    const TASKS: u64 = 40;
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let workers = idle_workers(&fixture, 4).await;
    let before = commands_sent(&w, "fcall");
    for n in 0..TASKS {
        is_noted::enqueue(n.to_string()).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for(&n.to_string(), 1).await;
    }
    let cost = commands_sent(&w, "fcall") - before;
    // An enqueue, a claim and a settlement each. Sometimes two workers see the same task.
    assert!(cost <= 3 * TASKS + 15, "{cost} commands for {TASKS} tasks");
    for worker in workers {
        worker.stop().await;
    }
}

/// Returns the name of a call or a wait, unless a timer repeats it for each queue. A slow machine makes more of those.
fn caused_by_tasks(command: &str) -> Option<&str> {
    const PERIODIC: [&str; 4] = ["_add_to_series", "_queue_status", "_prune", "_due_kept_steps"];
    let mut words = command.split(' ').map(|word| word.trim_matches('"'));
    match words.next()? {
        "FCALL" => words.next().filter(|function| !PERIODIC.iter().any(|name| function.ends_with(name))),
        name => (name == "BZPOPMIN").then_some(name),
    }
}

/// The tasks come one after another, and then all at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cost_of_a_task_does_not_grow_with_the_number_of_queues() {
    let queues: usize = sized(100, 500);
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let names: Vec<_> = (0..queues).map(|number| format!("tenant-{number}")).collect();
    let mut config = still().queues(names.iter().map(|name| queue(name)));
    // A poll would add calls on a machine that needs more than a minute.
    config.poll = Duration::from_secs(3600);
    let worker = apart(&fixture, config).await;
    let enqueue = async |text: &str, name: &str| {
        is_noted::enqueue(text.into()).queue(name).on(&fixture.client).await.unwrap();
    };
    let wait_for_all = async |text: &str| drains(text, async || (queues - fixture.probe.count(text)) as u64).await;

    let mut monitor = Monitor::start(w.server());
    for name in &names {
        enqueue("single", name).await;
    }
    wait_for_all("single").await;
    join_all(names.iter().map(|name| enqueue("burst", name))).await;
    wait_for_all("burst").await;
    let mut calls = BTreeMap::<String, usize>::new();
    for name in monitor.seen(w.server()).iter().filter_map(|command| caused_by_tasks(command)) {
        *calls.entry(name.to_owned()).or_default() += 1;
    }
    let cost = calls.values().sum();
    assert!((2 * queues..=10 * 2 * queues).contains(&cost), "{cost} calls for {} tasks: {calls:?}", 2 * queues);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_task_wakes_one_of_the_idle_workers() {
    const TASKS: u64 = 40;
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    for n in 0..TASKS {
        let delay = Duration::from_millis(3000 + 25 * n);
        is_noted::enqueue(n.to_string()).delay(delay).on(&fixture.client).await.unwrap();
    }
    // Each of them claims now.
    let workers = idle_workers(&fixture, 8).await;
    let before = commands_sent(&w, "fcall");
    eventually("all ran", || async { (fixture.probe.notes().len() as u64 == TASKS).then_some(()) }).await;
    let cost = commands_sent(&w, "fcall") - before;
    // A claim and a settlement each, and a claim of the others every second.
    assert!(cost <= 2 * TASKS + 40, "{cost} commands for {TASKS} tasks");
    for worker in workers {
        worker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_notification_for_a_later_queue_does_not_overtake_an_earlier_one() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let worker = apart(&fixture, still().concurrency(1).queues(["earlier", "later"].map(queue))).await;
    blocks(&w, 1).await;
    // Another worker has been notified of the earlier queue, so this enqueue sends no notification.
    w.server().command::<()>(&["SET", "dtq:{earlier}:backlog", "1"]);
    for name in ["earlier", "later"] {
        is_noted::enqueue(name.into()).queue(name).on(&fixture.client).await.unwrap();
    }
    fixture.probe.wait_for("later", 1).await;
    assert_eq!(fixture.probe.notes(), ["earlier", "later"]);
    worker.stop().await;
}

/// The worker that claims again when the next task of a queue is due.
fn keeper(w: &World, queue: &str) -> Option<String> {
    let watch: Option<String> = w.server().command(&["GET", &format!("dtq:{{{queue}}}:watch")]);
    watch.map(|watch| watch.split_once(' ').unwrap().1.to_owned())
}

async fn keeps_watch(w: &World, queue: &str, worker: &RunningWorker) {
    let id = worker.id().to_string();
    eventually("it keeps watch", || async { (keeper(w, queue).as_ref() == Some(&id)).then_some(()) }).await;
}

/// Longer than it takes to start two workers.
const SOON: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_worker_watched_for_when_it_stopped_is_run_by_another() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let first = apart(&fixture, still()).await;
    let late = is_noted::enqueue("late".into()).delay(SOON).on(&fixture.client).await.unwrap();
    keeps_watch(&w, "default", &first).await;
    let second = apart(&fixture, still()).await;
    blocks(&w, 2).await;
    keeps_watch(&w, "default", &first).await;
    assert!(first.stop().await.drained);
    late.result(TIMEOUT).await.unwrap();
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_without_free_slots_passes_on_the_queues_that_it_watches() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let both = still().concurrency(1).queues(["first", "second"].map(queue));
    let busy = apart(&fixture, both).await;
    let late = is_noted::enqueue("late".into()).queue("second").delay(Duration::from_secs(3600));
    late.on(&fixture.client).await.unwrap();
    keeps_watch(&w, "second", &busy).await;
    let other = apart(&fixture, still().queues([queue("second")])).await;
    let slow = takes_the_slot::enqueue().on(&fixture.client).await.unwrap();
    keeps_watch(&w, "second", &other).await;
    fixture.probe.open(1);
    slow.result(TIMEOUT).await.unwrap();
    busy.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_worker_whose_later_queue_takes_all_room_watches_in_earlier_ones_is_run_by_another() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let busy = apart(&fixture, still().concurrency(1).queues(["before", "first"].map(queue))).await;
    let late = is_noted::enqueue("late".into()).queue("before").delay(SOON).on(&fixture.client).await.unwrap();
    keeps_watch(&w, "before", &busy).await;
    let other = apart(&fixture, still().queues([queue("before")])).await;
    blocks(&w, 2).await;
    let slow = takes_the_slot::enqueue().on(&fixture.client).await.unwrap();
    late.result(TIMEOUT).await.unwrap();
    fixture.probe.open(1);
    slow.result(TIMEOUT).await.unwrap();
    busy.stop().await;
    other.stop().await;
}

/// A worker with one slot is notified for its second queue, and finds a task in the first one. Then another worker,
/// which waits only for the second queue, must run the task there, or watch for it.
async fn woken_without_room(delay: Duration) {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let busy = apart(&fixture, still().concurrency(1).queues(["first", "second"].map(queue))).await;
    blocks(&w, 1).await;
    let other = apart(&fixture, still().queues([queue("second")])).await;
    wait_idle(&fixture, 2).await;
    // The first enqueue sends no notification, as if another worker had already got one.
    w.server().command::<()>(&["SET", "dtq:{first}:backlog", "1"]);
    let first = takes_the_slot::enqueue().on(&fixture.client).await.unwrap();
    let second = is_noted::enqueue("second".into()).queue("second").delay(delay).on(&fixture.client).await.unwrap();
    match delay {
        Duration::ZERO => second.result(TIMEOUT).await.unwrap(),
        _ => keeps_watch(&w, "second", &other).await,
    }
    fixture.probe.open(1);
    first.result(TIMEOUT).await.unwrap();
    busy.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_has_no_room_for_what_it_was_woken_for_wakes_another() {
    woken_without_room(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_was_woken_to_watch_and_has_no_room_wakes_another() {
    woken_without_room(Duration::from_secs(3600)).await;
}

/// The test does not wait for the minute after which an idle worker claims anyway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_died_on_its_watch_costs_little_time() {
    let w = &World::redis().await;
    let fixture = WorkerFixture::new(w);
    let ghost: Arc<_> = w.second_store().await;
    let late = is_noted::enqueue("late".into()).delay(Duration::from_millis(500)).on(&fixture.client).await.unwrap();
    ghost.claim(Claim { worker: worker("ghost"), ..claim_request(1) }).await.unwrap();
    let worker = fixture.worker_with(still()).await;
    late.result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

#[dtq::task(queue = "limited", concurrency = 1)]
async fn runs_alone(#[state] probe: &Probe) {
    probe.note("alone");
    probe.inside(probe.gate()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_claim_from_an_emptied_store_keeps_the_declared_limits() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let worker = apart(&fixture, still().queues([queue("limited")])).await;
    wait_idle(&fixture, 1).await;
    w.server().command::<()>(&["FLUSHALL"]);
    runs_alone::enqueue_many([(); 3]).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("alone", 1).await;
    assert_eq!(fixture.client.queue("limited").stats().await.unwrap().running, 1);
    fixture.probe.open(3);
    worker.stop().await;
}
