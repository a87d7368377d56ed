//! Several workers on the same tasks: each task runs in one of them.

use std::collections::HashMap;
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::event::EventKind;
use dtq::{RunningWorker, Worker};
use dtq_tests::{LEASE, Probe, SimulatedProcess, WorkerFixture, World, eventually, on_all_stores, on_simulated_time};
use futures_util::future::join_all;

const TASKS: u32 = 60;
const HOUR: Duration = Duration::from_secs(3600);

#[dtq::task]
async fn wanted_by_many(#[state] probe: &Probe, n: u32) {
    probe.note(n.to_string());
}

/// Three workers, each with its own handle.
async fn three_workers(w: &World, fixture: &WorkerFixture<'_>) -> Vec<RunningWorker> {
    let mut workers = Vec::new();
    for _ in 0..3 {
        let client = Client::with_store(w.second_store().await);
        let worker = Worker::new(client, fixture.app(), WorkerFixture::config()).unwrap();
        workers.push(worker.start().await.unwrap());
    }
    workers
}

/// Waits until every handler has run, and asserts that none ran twice.
async fn assert_each_ran_once(w: &World, fixture: &WorkerFixture<'_>, workers: Vec<RunningWorker>) {
    eventually("all are done", || async { (w.stats().await.succeeded >= u64::from(TASKS)).then_some(()) }).await;
    for worker in workers {
        worker.stop().await;
    }
    let mut runs: HashMap<String, usize> = HashMap::new();
    fixture.probe.notes().into_iter().for_each(|n| *runs.entry(n).or_default() += 1);
    assert_eq!(runs.len(), usize::try_from(TASKS).unwrap());
    assert!(runs.values().all(|&times| times == 1), "{runs:?}");
}

/// Lets the leases of all tasks end before the workers start.
async fn assert_lost_tasks_run_once(fixture: &WorkerFixture<'_>, workers: impl Future<Output = Vec<RunningWorker>>) {
    let w = fixture.w;
    let handles = wanted_by_many::enqueue_many(0..TASKS).on(&fixture.client).await.unwrap();
    assert_eq!(w.claim(128).await.len(), handles.len());
    w.advance(2 * LEASE);
    assert_each_ran_once(w, fixture, workers.await).await;
    for handle in &handles {
        let kinds = w.events_of(handle.id()).await;
        let expected = [EventKind::Queued, EventKind::Started, EventKind::Reclaimed, EventKind::Started];
        assert_eq!(kinds, [&expected[..], &[EventKind::Succeeded]].concat());
    }
}

async fn lost_tasks_that_several_workers_look_for_run_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    let start = async |_| SimulatedProcess::new(w).worker(fixture.app(), WorkerFixture::defaults()).await;
    assert_lost_tasks_run_once(&fixture, join_all((0..3).map(start))).await;
}

async fn due_tasks_that_several_workers_move_run_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = wanted_by_many::enqueue_many(0..TASKS).delay(HOUR).on(&fixture.client).await.unwrap();
    let workers = three_workers(w, &fixture).await;
    w.advance(HOUR);
    assert_each_ran_once(w, &fixture, workers).await;
    for handle in &handles {
        let expected = [EventKind::Queued, EventKind::Queued, EventKind::Started, EventKind::Succeeded];
        assert_eq!(w.events_of(handle.id()).await, expected);
    }
}

on_all_stores! {
    due_tasks_that_several_workers_move_run_once,
}

on_simulated_time! {
    lost_tasks_that_several_workers_look_for_run_once,
}

#[cfg(feature = "standard")]
mod redis_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn lost_tasks_that_several_workers_look_for_run_once() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        assert_lost_tasks_run_once(&fixture, three_workers(&w, &fixture)).await;
    }
}
