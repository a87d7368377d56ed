//! What the process of a case does, times and checks, for any library.

use anyhow::{Result, ensure};

use super::case::{Case, Measure, Phase};
use super::drivers::{Actions, Driver, Listings, Signals};
use super::feature::{Family, Feature, Interface};
use super::stopwatch::Stopwatch;
use crate::contenders::Workers;
use crate::ledger::{self, ledger};

/// The number of tasks that a producer passes to the library at once. This is the limit of the HTTP API.
const BATCH: usize = 1000;

/// Enqueues all tasks, workflows or schedules, and then runs them.
pub(super) async fn backlog<D: Driver>(case: Case, url: &str) -> Result<()> {
    let workflows = if case.feature.family() == Family::Workflows { case.calls() } else { 0 };
    ledger::open(case.items, workflows);
    let producer = producer::<D>(case, url).await?;
    if case.feature != Feature::Scheduled || D::STORES_SCHEDULES {
        let stopwatch = Stopwatch::start(Phase::Call).await?;
        enqueue_all(&producer, case).await?;
        producer.await_effect().await?;
        stopwatch.stop().await?;
    }
    if matches!(case.feature, Feature::Unique | Feature::Idempotent) {
        // Some libraries refuse a duplicate, and others merge it. None may store it.
        let _ = producer.enqueue(0..1).await;
    }
    if case.feature != Feature::Scheduled {
        expect("unfinished tasks before the run", producer.unfinished().await?, case.calls())?;
    }
    producer.prepare_run().await?;

    let workers = connect_workers::<D>(case, url).await?;
    match (case.interface, case.feature) {
        (Interface::Rust, _) => timed_run(&producer, workers, case).await?,
        // These tasks are not due.
        (_, Feature::Delayed) => return Ok(()),
        // The run does not depend on the interface, so it only shows that the tasks are right.
        _ => {
            let workers = Workers::start(workers, D::work);
            ledger().complete().await?;
            workers.stop().await?;
        }
    }
    check_end(&producer).await
}

async fn timed_run<D: Driver>(producer: &D, workers: Vec<D>, case: Case) -> Result<()> {
    let stopwatch = Stopwatch::start(Phase::Run).await?;
    let workers = Workers::start(workers, D::work);
    ledger().complete().await?;
    if let Some(runs) = ledger().runs_at_first_end() {
        producer.await_workflows().await?;
        if case.calls() > 1 {
            stopwatch.report(Measure::RunsAtFirstEnd, runs as f64);
        }
    }
    stopwatch.stop_with(workers.stop()).await
}

/// Sends a signal to each of many waiting workflows, and waits until all have ended.
pub(super) async fn signals<D: Signals>(case: Case, url: &str) -> Result<()> {
    ledger::open(0, case.items);
    let producer = producer::<D>(case, url).await?;
    enqueue_all(&producer, case).await?;
    let workers = Workers::start(connect_workers::<D>(case, url).await?, D::work);
    producer.await_waiting().await?;

    let stopwatch = Stopwatch::start(Phase::Call).await?;
    producer.signal_all().await?;
    ledger().complete().await?;
    producer.await_workflows().await?;
    stopwatch.stop_with(workers.stop()).await?;
    check_end(&producer).await
}

/// Applies a bulk action to all tasks.
pub(super) async fn action<D: Actions>(case: Case, url: &str) -> Result<()> {
    let producer = producer::<D>(case, url).await?;
    enqueue_all(&producer, case).await?;
    if case.feature == Feature::Requeue {
        producer.cancel_all().await?;
    }
    expect("affected tasks before the action", producer.affected().await?, 0)?;

    let stopwatch = Stopwatch::start(Phase::Call).await?;
    producer.act().await?;
    stopwatch.stop().await?;
    expect("affected tasks", producer.affected().await?, case.items)
}

/// Lists all tasks, or searches them without a match.
pub(super) async fn listing<D: Listings>(case: Case, url: &str) -> Result<()> {
    let producer = producer::<D>(case, url).await?;
    enqueue_all(&producer, case).await?;
    expect("unfinished tasks", producer.unfinished().await?, case.items)?;

    let stopwatch = Stopwatch::start(Phase::Call).await?;
    let listed = producer.list().await?;
    stopwatch.stop().await?;
    if case.feature == Feature::List {
        return expect("listed tasks", listed, case.items);
    }
    expect("matches", listed, 0)?;
    producer.enqueue_match().await?;
    expect("matches after one was enqueued", producer.list().await?, 1)
}

async fn producer<D: Driver>(case: Case, url: &str) -> Result<D> {
    let mut producer = D::connect(case, url).await?;
    producer.prepare_calls().await?;
    Ok(producer)
}

async fn connect_workers<D: Driver>(case: Case, url: &str) -> Result<Vec<D>> {
    let mut workers = Vec::new();
    for _ in 0..case.workers {
        let worker = D::connect(case, url).await?;
        if case.interface == Interface::Rust || case.feature == Feature::Signals {
            worker.warm_up().await?;
        }
        workers.push(worker);
    }
    Ok(workers)
}

async fn enqueue_all(producer: &impl Driver, case: Case) -> Result<()> {
    for first in (0..case.calls()).step_by(BATCH) {
        producer.enqueue(first..case.calls().min(first + BATCH)).await?;
    }
    Ok(())
}

async fn check_end(producer: &impl Driver) -> Result<()> {
    expect("unfinished tasks after the run", producer.unfinished().await?, 0)?;
    producer.check().await?;
    ledger().check()
}

pub(super) fn expect(what: &str, found: usize, expected: usize) -> Result<()> {
    ensure!(found == expected, "{what}: expected {expected}, found {found}");
    Ok(())
}
