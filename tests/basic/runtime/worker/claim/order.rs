//! Concurrency and order.

use std::time::Duration;

use dtq::{Worker, WorkerConfig};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, queue};

const MINUTE: Duration = Duration::from_secs(60);

#[dtq::task]
async fn holds_a_slot(#[state] probe: &Probe) {
    probe.inside(probe.gate()).await;
}

#[dtq::task]
pub(super) async fn says(#[state] probe: &Probe, text: String) {
    probe.note(text);
}

/// One slot, so that tasks run in the order of their claims.
fn one_slot() -> WorkerConfig {
    WorkerFixture::config().concurrency(1)
}

async fn all_said(fixture: &WorkerFixture<'_>, count: usize) -> Vec<String> {
    eventually("all ran", || async { Some(fixture.probe.notes()).filter(|notes| notes.len() >= count) }).await
}

async fn no_more_run_at_once_than_the_worker_may(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = holds_a_slot::enqueue_many((0..30).map(|_| ())).on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(4)).await;
    let full = || async { (fixture.probe.now_inside() == 4).then_some(()) };
    eventually("four run", full).await;
    assert_eq!(w.stats().await.running, 4, "nothing is fetched that cannot run");
    for handle in &handles {
        fixture.probe.open(1);
        let _ = handle.status().await.unwrap();
    }
    for handle in &handles {
        handle.result(TIMEOUT).await.unwrap();
    }
    assert_eq!(fixture.probe.most_inside(), 4);
    worker.stop().await;
}

async fn queues_are_read_in_strict_order(w: &World) {
    let fixture = WorkerFixture::new(w);
    for name in ["low", "high", "middle"] {
        says::enqueue_many((0..10).map(|_| name.to_owned())).queue(name).on(&fixture.client).await.unwrap();
    }
    let worker = fixture.worker_with(one_slot().queues(["high", "middle", "low"].map(queue))).await;
    let expected: Vec<_> = ["high", "middle", "low"].iter().flat_map(|name| vec![(*name).to_owned(); 10]).collect();
    assert_eq!(all_said(&fixture, 30).await, expected);
    worker.stop().await;
}

async fn weighted_queues_share_and_none_starves(w: &World) {
    let fixture = WorkerFixture::new(w);
    for name in ["seldom", "often"] {
        says::enqueue_many((0..120).map(|_| name.to_owned())).queue(name).on(&fixture.client).await.unwrap();
    }
    let worker = fixture.worker_with(one_slot().weighted_queues([(queue("seldom"), 1), (queue("often"), 3)])).await;
    let first: Vec<_> = all_said(&fixture, 100).await.into_iter().take(100).collect();
    let often = first.iter().filter(|name| *name == "often").count();
    // 75 are expected. A tolerance of ten standard deviations would hide a bug, but five do not.
    assert!((53..=97).contains(&often), "{often} of 100 came from the queue with three quarters of the weight");
    worker.stop().await;
}

#[dtq::task(queue = "a-busy")]
async fn says_in_the_first_queue(#[state] probe: &Probe) {
    probe.note("busy");
}

async fn no_queue_starves_by_default(w: &World) {
    let fixture = WorkerFixture::new(w);
    says_in_the_first_queue::enqueue_many([(); 200]).on(&fixture.client).await.unwrap();
    says::enqueue("other".into()).on(&fixture.client).await.unwrap();
    let mut app = fixture.app();
    app.only_registered().register::<says>().register::<says_in_the_first_queue>();
    let worker = Worker::new(fixture.client.clone(), app, one_slot().queues([])).unwrap().start().await.unwrap();
    assert!(all_said(&fixture, 60).await[..60].contains(&"other".to_owned()));
    worker.stop().await;
}

async fn the_higher_priority_comes_first_and_the_older_one_within_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    for (text, priority) in [("a", 5), ("b", 0), ("c", 9), ("d", 5), ("e", 9), ("f", 0)] {
        says::enqueue(text.into()).priority(priority).on(&fixture.client).await.unwrap();
    }
    let worker = fixture.worker_with(one_slot()).await;
    assert_eq!(all_said(&fixture, 6).await, ["c", "e", "a", "d", "b", "f"]);
    worker.stop().await;
}

async fn an_idle_worker_wakes_for_a_new_task_without_polling(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut config = WorkerFixture::config();
    config.poll = MINUTE;
    let worker = fixture.worker_with(config).await;
    for n in 0..5 {
        let handle = says::enqueue(format!("{n}")).on(&fixture.client).await.unwrap();
        handle.result(TIMEOUT).await.unwrap();
    }
    worker.stop().await;
}

on_all_stores! {
    no_more_run_at_once_than_the_worker_may,
    queues_are_read_in_strict_order,
    weighted_queues_share_and_none_starves,
    no_queue_starves_by_default,
    the_higher_priority_comes_first_and_the_older_one_within_it,
    an_idle_worker_wakes_for_a_new_task_without_polling,
}
