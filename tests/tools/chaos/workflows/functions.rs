//! The workflows of the scenarios.

use std::time::Duration;

use dtq::prelude::*;
use futures_util::future::join;
use serde::{Deserialize, Serialize};

use crate::ledger::Ledger;
use crate::plan::{Design, QUEUES};
use crate::tasks::{permanent, steady};

pub(super) const APPROVED: Signal<()> = Signal::new("approved");
/// A number to count, or `None` after the last one.
pub(super) const NUMBER: Signal<Option<u32>> = Signal::new("number");

/// Where the steps of a workflow run, and how their names in the ledgers begin.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Steps {
    pub(super) key: String,
    pub(super) queue: usize,
}

impl Steps {
    fn call(&self, name: &str, ms: u64) -> Call<steady> {
        let call = steady::enqueue(format!("{}/{name}", self.key), ms);
        call.queue(QUEUES[self.queue]).max_attempts(Design::Steady.max_attempts())
    }
}

/// Ships an order that is approved or reviewed in time, and refunds any other. Returns the name of that step.
#[dtq::task]
pub(super) async fn race(flow: &Flow, steps: Steps, review_ms: u64, deadline_ms: u64) -> Result<String, TaskError> {
    // The end of the workflow must cancel this step, or its queue never drains.
    let _reminder = flow.run(steps.call("reminder", 1).delay(Duration::from_secs(3600)));
    let review = steps.call("review", 20).delay(Duration::from_millis(review_ms));
    let decision = tokio::select! {
        () = flow.signal(APPROVED) => "ship",
        reviewed = flow.run(review) => reviewed.map(|_| "ship")?,
        () = flow.sleep(Duration::from_millis(deadline_ms)) => "refund",
    };
    flow.run(steps.call(decision, 20)).named(decision).await?;
    Ok(decision.to_owned())
}

/// Returns the numbers that it has received.
#[dtq::task]
pub(super) async fn tally(flow: &Flow, steps: Steps, numbers: Vec<u32>) -> Result<Vec<u32>, TaskError> {
    let mut numbers = numbers;
    for _ in 0..2 {
        let Some(number) = flow.signal(NUMBER).await else { return Ok(numbers) };
        numbers.push(number);
    }
    flow.run(steps.call(&format!("count-{}", numbers.len()), 20)).await?;
    flow.continue_as_new(tally::enqueue(steps, numbers)).await
}

#[dtq::task]
pub(super) async fn booking(flow: &Flow, steps: Steps) -> Result<(), TaskError> {
    flow.run(steps.call("charge", 100)).named("charge").await?;
    tokio::select! {
        shipped = flow.run(steps.call("ship", 200).delay(Duration::from_millis(300))).named("ship") => shipped?,
        () = flow.cancelled() => flow.run(steps.call("refund", 20)).named("refund").await?,
    };
    Ok(())
}

/// Fails because of one of two parallel steps, until a requeue changes its arguments.
#[dtq::task]
pub(super) async fn repair(flow: &Flow, steps: Steps, is_broken: bool) -> Result<(), TaskError> {
    let check = checked::enqueue(steps.key.clone(), is_broken).max_attempts(Design::Steady.max_attempts());
    let (charged, passed) = join(flow.run(steps.call("charge", 50)), flow.run(check.queue(QUEUES[steps.queue]))).await;
    charged?;
    passed?;
    flow.run(steps.call("ship", 20)).await?;
    Ok(())
}

#[dtq::task]
async fn checked(ctx: &Context, #[state] ledger: &Ledger, key: String, is_broken: bool) -> Result<String, TaskError> {
    if is_broken {
        permanent(ctx, ledger, format!("{key}/broken"), 20).await
    } else {
        Ok(steady(ctx, ledger, format!("{key}/repaired"), 20).await)
    }
}

/// Returns the run of a step that another workflow calls, too.
#[dtq::task]
pub(super) async fn sharing(flow: &Flow, steps: Steps) -> Result<String, TaskError> {
    Ok(flow.run(steps.call("shared", 200).idempotency_key(format!("{}/shared", steps.key))).await?)
}
