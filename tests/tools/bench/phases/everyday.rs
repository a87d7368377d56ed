//! The most usual load: default settings, records that are kept for an hour, tasks that come one by one to idle
//! workers.

use std::time::{Duration, Instant};

use super::load::CHUNK;
use super::tasks::{padding, plain};
use super::{QUIET, Span, Spent, idle, worker};
use crate::ledger::Ledger;
use crate::options::Args;
use crate::report::{Line, percentile};
use crate::setting::Setting;

/// Slots of a worker with default settings.
const SLOTS: usize = 64;
/// Tasks that are enqueued one after the other.
const SINGLES: usize = 10_000;
/// How long tasks are enqueued at `--rate`.
const SPAN: Duration = Duration::from_secs(10);
/// Until the last task is acknowledged.
const SETTLED: Duration = Duration::from_millis(200);

pub(super) async fn run(args: &Args, setting: &Setting) -> anyhow::Result<Vec<Line>> {
    let args = &Args { concurrency: SLOTS, ..args.clone() };
    let rate = f64::from(args.rate);
    let floor = setting.floor(args).await?;
    let floor_pickup = setting.floor_pickup(args, rate, (rate * SPAN.as_secs_f64()) as usize).await?;
    let mut lines = idle::run(args, setting).await?;

    let pickup = pickup(args, setting, rate).await?;
    let floor_p50 = floor_pickup.and_then(|sorted| percentile(&sorted, 0.5));
    let ratio = floor_p50.and_then(|floor| Some(pickup.figure("p50_ms")? / floor));
    lines.push(pickup.with("floor_p50_ms", floor_p50).with("p50_over_floor", ratio));

    let single = single(args, setting).await?;
    let ratio = floor.map(|floor| floor.single.per_second / single.per_second());
    lines.push(single.with("round_trips", ratio));

    let enqueue = floor.map(|floor| floor.enqueue.cpu_us);
    let drain = floor.map(|floor| floor.drain.cpu_us);
    let floor_us = enqueue.and_then(|enqueue| Some(enqueue + drain?));
    lines.push(batch(args, setting).await?.with("floor_us_per_task", floor_us));
    Ok(lines)
}

fn line(phase: &'static str, args: &Args, spent: &Spent, tasks: usize) -> Line {
    let commands = spent.sent.and_then(|sent| Some((sent + spent.called?) / tasks as f64));
    spent.line(phase, args, tasks).with("commands_per_task", commands)
}

/// One task after the other at a rate, from enqueue to acknowledgement, with one idle worker.
async fn pickup(args: &Args, setting: &Setting, rate: f64) -> anyhow::Result<Line> {
    let tasks = (rate * SPAN.as_secs_f64()) as usize;
    let ledger = Ledger::new(tasks);
    let client = setting.client()?;
    let padding = padding(args.payload);
    let worker = worker(setting, args.concurrency, &ledger).await?;
    client.check().await?;
    tokio::time::sleep(QUIET).await;
    let span = Span::begin(setting)?;
    let began = Instant::now();
    for number in 0..tasks {
        tokio::time::sleep_until((began + Duration::from_secs_f64(number as f64 / rate)).into()).await;
        ledger.due_in(number, Duration::ZERO);
        plain::enqueue(number, padding.clone()).on(&client).await?;
    }
    ledger.all_ran().await;
    tokio::time::sleep(SETTLED).await;
    let spent = span.end(setting)?;
    worker.stop().await;
    let line = line("everyday", args, &spent, tasks).with_percentiles(&ledger.lateness_ms());
    Ok(line.reconciled(ledger.reconcile()))
}

/// Enqueues one task after the other, without a worker.
async fn single(args: &Args, setting: &Setting) -> anyhow::Result<Line> {
    let tasks = args.tasks.min(SINGLES);
    let ledger = Ledger::new(tasks);
    let client = setting.client()?;
    let padding = padding(args.payload);
    client.check().await?;
    let span = Span::begin(setting)?;
    for number in 0..tasks {
        plain::enqueue(number, padding.clone()).on(&client).await?;
    }
    let spent = span.end(setting)?;
    let worker = worker(setting, args.concurrency, &ledger).await?;
    ledger.all_ran().await;
    worker.stop().await;
    Ok(line("everyday-in", args, &spent, tasks).reconciled(ledger.reconcile()))
}

/// Enqueues in batches, and drains with one worker.
async fn batch(args: &Args, setting: &Setting) -> anyhow::Result<Line> {
    let ledger = Ledger::new(args.tasks);
    let client = setting.client()?;
    let padding = padding(args.payload);
    client.check().await?;
    let span = Span::begin(setting)?;
    for start in (0..args.tasks).step_by(CHUNK) {
        let calls = (start..args.tasks.min(start + CHUNK)).map(|n| (n, padding.clone()));
        plain::enqueue_many(calls).on(&client).await?;
    }
    let worker = worker(setting, args.concurrency, &ledger).await?;
    ledger.all_ran().await;
    worker.stop().await;
    let spent = span.end(setting)?;
    Ok(line("everyday-all", args, &spent, args.tasks).reconciled(ledger.reconcile()))
}
