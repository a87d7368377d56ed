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

#[dtq::task(inline)]
async fn holds_a_slot_inline(#[state] probe: &Probe) {
    probe.inside(probe.gate()).await;
}

#[dtq::task]
async fn wants_three_slots(flow: &dtq::Flow) -> Result<(), dtq::TaskError> {
    let step = || flow.run(holds_a_slot_inline::enqueue());
    tokio::try_join!(step(), step(), step())?;
    Ok(())
}

async fn a_queue_with_its_own_slots_neither_exceeds_them_nor_blocks_others(w: &World) {
    let fixture = WorkerFixture::new(w);
    let config = one_slot().queues(["video", "default"].map(queue)).queue_slots([(queue("video"), 2)]);
    let worker = fixture.worker_with(config).await;
    let has_inside =
        async |count| eventually("they run", || async { (fixture.probe.now_inside() == count).then_some(()) }).await;
    let other_runs = async || says::enqueue("other".into()).on(&fixture.client).await.unwrap().result(TIMEOUT).await;
    let handles = holds_a_slot::enqueue_many([(); 3]).queue("video").on(&fixture.client).await.unwrap();
    has_inside(2).await;
    other_runs().await.unwrap();
    assert_eq!(fixture.client.queue("video").stats().await.unwrap().queued, 1);
    fixture.probe.open(3);
    for handle in &handles {
        handle.result(TIMEOUT).await.unwrap();
    }

    let workflow = wants_three_slots::enqueue().queue("video").on(&fixture.client).await.unwrap();
    has_inside(2).await;
    other_runs().await.unwrap();
    fixture.probe.open(3);
    workflow.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.most_inside(), 2);

    // The queue also has its slots while the shared one is busy.
    holds_a_slot::enqueue().on(&fixture.client).await.unwrap();
    has_inside(1).await;
    says::enqueue("own".into()).queue("video").on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.client.workers().await.unwrap()[0].concurrency, 3);
    fixture.probe.open(1);
    worker.stop().await;
}

#[tokio::test]
async fn slots_must_be_for_a_known_queue() {
    let w = &World::sqlite().await;
    let fixture = WorkerFixture::new(w);
    let config = |name, slots| one_slot().queues([queue("video")]).queue_slots([(queue(name), slots)]);
    for (config, expected) in [(config("vidoe", 2), "did you mean `video`"), (config("video", 0), "at least 1")] {
        let error = Worker::new(fixture.client.clone(), fixture.app(), config).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    // A worker reports only the slots that it can use.
    for (name, slots) in [("default", 1), ("video", 2)] {
        let worker = fixture.worker_with(config(name, 2)).await;
        let listed = eventually("it is listed", || async { fixture.client.workers().await.unwrap().pop() }).await;
        assert_eq!(listed.concurrency, slots);
        worker.stop().await;
    }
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
    a_queue_with_its_own_slots_neither_exceeds_them_nor_blocks_others,
    queues_are_read_in_strict_order,
    weighted_queues_share_and_none_starves,
    no_queue_starves_by_default,
    the_higher_priority_comes_first_and_the_older_one_within_it,
    an_idle_worker_wakes_for_a_new_task_without_polling,
}
