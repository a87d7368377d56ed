//! Workflows: steps one after another, for each of which the workflow is suspended and resumed, and steps that run together.

use std::sync::Arc;

use dtq::prelude::*;

use super::tasks::{padding, plain};
use super::{Span, worker};
use crate::ledger::Ledger;
use crate::options::Args;
use crate::report::Line;
use crate::setting::Setting;

/// The steps of a chain.
const STEPS: usize = 10;

#[dtq::task(queue = "bench")]
async fn chain(flow: &Flow, first: usize, padding: String) -> Result<(), TaskError> {
    for number in first..first + STEPS {
        flow.run(plain::enqueue(number, padding.clone())).await?;
    }
    Ok(())
}

#[dtq::task(queue = "bench")]
async fn together(flow: &Flow, count: usize, padding: String) {
    flow.run_many(plain::enqueue_many((0..count).map(|number| (number, padding.clone())))).await;
}

pub(super) async fn run(args: &Args, setting: &Setting) -> anyhow::Result<Vec<Line>> {
    let tasks = args.tasks.next_multiple_of(STEPS);
    let padding = padding(args.payload);
    let client = setting.client()?;
    client.check().await?;
    let ledger = Ledger::new(tasks);
    let span = Span::begin(setting)?;
    chain::enqueue_many((0..tasks).step_by(STEPS).map(|first| (first, padding.clone()))).on(&client).await?;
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
