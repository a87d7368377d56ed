//! A worker claims only from the queues that have work, and still finds all of it.

use std::time::Duration;

use dtq::prelude::*;
use dtq::store::Claim;
use dtq::types::QueueName;
use dtq::{RunningWorker, Worker, WorkerConfig};
use dtq_tests::{Probe, WorkerFixture, World, claim_request, lasting, on_all_stores, on_simulated_time, queue, worker};

/// More than one poll claims from, and more than one connection to Redis waits for.
const MANY: usize = 70;

#[dtq::task]
async fn is_noted_in_its_queue(#[state] probe: &Probe, text: String) {
    probe.note(text);
}

/// Takes some time, until an async task has run.
#[dtq::task]
fn computes_until_noted(#[state] probe: &Probe) {
    if probe.count("async") == 0 {
        std::thread::sleep(Duration::from_millis(20));
    }
    probe.note("computed");
}

/// Enqueues a task in another queue, and ends.
#[dtq::task]
async fn calls_for_another(#[state] probe: &Probe, queue: String) -> Result<(), TaskError> {
    is_noted_in_its_queue::enqueue("called".into()).queue(queue).await?;
    probe.note("caller");
    Ok(())
}

fn name(number: usize) -> String {
    format!("tenant-{number}")
}

fn names(count: usize) -> impl Iterator<Item = QueueName> {
    (0..count).map(|number| queue(&name(number)))
}

/// Polls so rarely that it does not help.
fn without_polls() -> WorkerConfig {
    let mut config = WorkerFixture::config();
    config.poll = Duration::from_secs(600);
    config.heartbeat = Duration::from_secs(600);
    config
}

async fn start(fixture: &WorkerFixture<'_>, config: WorkerConfig) -> RunningWorker {
    let mut app = fixture.app();
    app.only_registered()
        .register::<is_noted_in_its_queue>()
        .register::<calls_for_another>()
        .register::<computes_until_noted>();
    Worker::new(fixture.client.clone(), app, config).unwrap().start().await.unwrap()
}

async fn enqueue(fixture: &WorkerFixture<'_>, text: &str, number: usize) {
    is_noted_in_its_queue::enqueue(text.into()).queue(name(number)).on(&fixture.client).await.unwrap();
}

async fn tasks_in_all_queues_run_whether_they_come_before_or_after_the_worker(w: &World) {
    let fixture = WorkerFixture::new(w);
    for number in 0..MANY {
        enqueue(&fixture, "before", number).await;
    }
    let worker = start(&fixture, without_polls().concurrency(3).queues(names(MANY))).await;
    fixture.probe.wait_for("before", MANY).await;

    for number in 0..MANY {
        enqueue(&fixture, "after", number).await;
    }
    fixture.probe.wait_for("after", MANY).await;
    worker.stop().await;
}

async fn a_task_in_an_earlier_queue_overtakes_a_backlog(w: &World) {
    let fixture = WorkerFixture::new(w);
    enqueue(&fixture, "first", 32).await;
    calls_for_another::enqueue(name(31)).queue(name(32)).on(&fixture.client).await.unwrap();
    enqueue(&fixture, "last", 32).await;
    let worker = start(&fixture, without_polls().concurrency(1).queues(names(33))).await;
    fixture.probe.wait_for("last", 1).await;
    assert_eq!(fixture.probe.notes(), ["first", "caller", "called", "last"]);
    worker.stop().await;
}

async fn a_backlog_does_not_hide_a_task_among_many_idle_queues(w: &World) {
    let fixture = WorkerFixture::new(w);
    let busy = MANY - 1;
    calls_for_another::enqueue(name(busy - 1)).queue(name(busy)).on(&fixture.client).await.unwrap();
    for _ in 0..10 {
        enqueue(&fixture, "backlog", busy).await;
    }
    let worker = start(&fixture, without_polls().concurrency(1).queues(names(MANY))).await;
    fixture.probe.wait_for("backlog", 10).await;
    // The caller, then at most three rounds that each look up 32 queues.
    assert!(fixture.probe.notes()[..4].contains(&"called".to_owned()), "{:?}", fixture.probe.notes());
    worker.stop().await;
}

async fn plain_functions_in_several_queues_do_not_hide_an_async_task(w: &World) {
    const EACH: usize = 25;
    let fixture = WorkerFixture::new(w);
    for number in 0..3 {
        computes_until_noted::enqueue_many((0..EACH).map(|_| ()))
            .queue(name(number))
            .on(&fixture.client)
            .await
            .unwrap();
    }
    let worker = start(&fixture, without_polls().threads(2).queues(names(4))).await;
    fixture.probe.wait_for("computed", 1).await;
    enqueue(&fixture, "async", 3).await;
    let before = fixture.probe.count("computed");

    fixture.probe.wait_for("async", 1).await;
    let position = fixture.probe.notes().iter().position(|note| note == "async").unwrap();
    assert!(position <= before + EACH, "enqueued after {before} functions, started after {position}");
    fixture.probe.wait_for("computed", 3 * EACH).await;
    worker.stop().await;
}

/// Puts a task whose worker is gone and a delayed task into the last two queues. Both can start after `wait`.
async fn enqueue_lost_and_delayed(fixture: &WorkerFixture<'_>, wait: Duration) {
    enqueue(fixture, "lost", MANY - 1).await;
    let dying = Claim { queue: queue(&name(MANY - 1)), worker: worker("dying"), lease: wait, ..claim_request(1) };
    assert_eq!(fixture.w.claim_with(dying).await.deliveries.len(), 1);
    let delayed = is_noted_in_its_queue::enqueue("delayed".into()).queue(name(MANY - 2)).delay(wait);
    delayed.on(&fixture.client).await.unwrap();
}

async fn lost_and_delayed_tasks_are_found_in_the_last_queue(w: &World) {
    let fixture = WorkerFixture::new(w);
    enqueue_lost_and_delayed(&fixture, Duration::from_secs(30)).await;
    let worker = start(&fixture, WorkerConfig::new().queues(names(MANY))).await;
    lasting(Duration::from_secs(35)).await;
    assert_eq!(["lost", "delayed"].map(|text| fixture.probe.count(text)), [1, 1]);
    worker.stop().await;
}

on_all_stores! {
    tasks_in_all_queues_run_whether_they_come_before_or_after_the_worker,
    a_task_in_an_earlier_queue_overtakes_a_backlog,
    a_backlog_does_not_hide_a_task_among_many_idle_queues,
    plain_functions_in_several_queues_do_not_hide_an_async_task,
}

on_simulated_time! {
    lost_and_delayed_tasks_are_found_in_the_last_queue,
}

#[cfg(feature = "standard")]
mod redis_only {
    use super::*;

    /// The last queues are on the second of the connections that wait.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn lost_and_delayed_tasks_are_found_in_the_last_queue() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        enqueue_lost_and_delayed(&fixture, Duration::from_millis(300)).await;
        let worker = start(&fixture, WorkerFixture::config().queues(names(MANY))).await;
        fixture.probe.wait_for("delayed", 1).await;
        fixture.probe.wait_for("lost", 1).await;
        worker.stop().await;
    }
}
