//! Workflows: steps one after another, for each of which the workflow is suspended and resumed, and steps that run
//! together.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dtq::prelude::*;

use super::tasks::{padding, plain};
use super::{QUIET, Span, worker};
use crate::ledger::Ledger;
use crate::options::Args;
use crate::part::Part;
use crate::report::Line;
use crate::setting::Setting;

/// The steps of a chain.
const STEPS: usize = 10;
/// The lengths of the chains that are compared.
const SHORT: usize = 200;
const LONG: usize = 10_000;
/// How long the workflows may make no progress, for example while the disk is busy.
const MAX_STALL: Duration = Duration::from_secs(30);

#[dtq::task(queue = "bench")]
async fn chain(flow: &Flow, first: usize, steps: usize, padding: String) -> Result<(), TaskError> {
    for number in first..first + steps {
        flow.run(plain::enqueue(number, padding.clone())).await?;
    }
    Ok(())
}

#[dtq::task(queue = "bench")]
async fn together(flow: &Flow, count: usize, padding: String) {
    flow.run_many(plain::enqueue_many((0..count).map(|number| (number, padding.clone())))).await;
}

/// Runs one step, and then waits for a signal or a day.
#[dtq::task(queue = "bench")]
async fn waits(flow: &Flow, number: usize, padding: String) -> Result<(), TaskError> {
    flow.run(plain::enqueue(number, padding)).await?;
    dtq::select! {
        () = flow.signal(Signal::<()>::new("never")) => Ok(()),
        () = flow.sleep(Duration::from_secs(86_400)) => Ok(()),
    }
}

pub(super) async fn run(args: &Args, setting: &Setting) -> anyhow::Result<Vec<Line>> {
    let tasks = args.tasks.next_multiple_of(STEPS);
    let padding = padding(args.payload);
    let client = setting.client()?;
    client.check().await?;
    let ledger = Ledger::new(tasks);
    let span = Span::begin(setting)?;
    chain::enqueue_many((0..tasks).step_by(STEPS).map(|first| (first, STEPS, padding.clone()))).on(&client).await?;
    let chain = finish("workflow-chain", args, setting, &ledger, &span).await?;
    let ledger = Ledger::new(tasks);
    let span = Span::begin(setting)?;
    together::enqueue(tasks, padding.clone()).on(&client).await?;
    Ok(vec![chain, finish("workflow-many", args, setting, &ledger, &span).await?])
}

async fn finish(
    name: &'static str,
    args: &Args,
    setting: &Setting,
    ledger: &Arc<Ledger>,
    span: &Span,
) -> anyhow::Result<Line> {
    let worker = worker(setting, args.concurrency, ledger).await?;
    ledger.all_ran().await;
    worker.stop().await;
    let steps = args.tasks.next_multiple_of(STEPS);
    Ok(span.end(setting)?.line(name, args, steps).reconciled(ledger.reconcile()))
}

pub(super) async fn long(args: &Args) -> anyhow::Result<Vec<Line>> {
    let mut lines = Vec::new();
    for workers in [1, 4] {
        let short = chains(args, SHORT, workers).await?;
        let long = chains(args, LONG, workers).await?.compared_with(&short);
        lines.extend([short, long]);
    }
    Ok(lines)
}

/// Runs [`LONG`] steps on a new store, in one chain after another. Each worker has its own cache of executions.
async fn chains(args: &Args, length: usize, workers: usize) -> anyhow::Result<Line> {
    let setting = Setting::new(args)?;
    let client = setting.client()?;
    let ledger = Ledger::new(LONG);
    let mut running = Vec::new();
    for _ in 0..workers {
        running.push(worker(&setting, args.concurrency, &ledger).await?);
    }

    let span = Span::begin(&setting)?;
    for first in (0..LONG).step_by(length) {
        chain::enqueue(first, length, padding(args.payload)).on(&client).await?;
        ledger.ran_but(LONG - first - length).await;
    }
    let line = span.end(&setting)?.line("long-chain", args, LONG).reconciled(ledger.reconcile());
    for worker in running {
        worker.stop().await;
    }
    Ok(line.with("chain_steps", length as f64).with("workers", workers as f64))
}

pub(super) async fn waiting(args: &Args, setting: &Setting) -> anyhow::Result<Vec<Line>> {
    let client = setting.client()?;
    let padding = padding(args.payload);
    let ledger = Ledger::new(args.tasks);
    let span = Span::begin(setting)?;
    waits::enqueue_many((0..args.tasks).map(|number| (number, padding.clone()))).on(&client).await?;
    let mut part = Part::start(args, setting, &ledger).await?;
    part.go()?;
    ledger.all_ran().await;
    // The resumptions may lag behind the steps.
    let mut left = u64::MAX;
    let mut changed_at = Instant::now();
    while left > 0 {
        tokio::time::sleep(QUIET).await;
        let stats = client.queue("bench").stats().await?;
        if std::mem::replace(&mut left, stats.unfinished() - stats.waiting) != left {
            changed_at = Instant::now();
        }
        anyhow::ensure!(changed_at.elapsed() < MAX_STALL, "{left} workflows do not reach their timer");
    }

    let spent = span.end(setting)?;
    let peak = part.peak_resident();
    part.stop().await?;
    let line = spent.line("waiting", args, args.tasks).reconciled(ledger.reconcile());
    let line = line.with("bytes_per_waiting_workflow", spent.bytes / args.tasks as f64);
    Ok(vec![line.with("worker_peak_mib", peak as f64 / 1024.0 / 1024.0)])
}
