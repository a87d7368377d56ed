//! The memory of workflows that wait, in the store and in their worker.

use std::time::{Duration, Instant};

use dtq::prelude::*;

use super::tasks::{padding, plain};
use super::{QUIET, Span};
use crate::ledger::Ledger;
use crate::options::Args;
use crate::part::Part;
use crate::report::Line;
use crate::setting::Setting;

/// How long the workflows may make no progress, for example while the disk is busy.
const MAX_STALL: Duration = Duration::from_secs(30);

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
