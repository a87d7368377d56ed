//! The function of all inline steps.

use std::collections::BTreeSet;

use dtq::prelude::*;

use super::Input;
use super::functions::{Process, Returned};
use crate::ledger::{InlineStep, Label, Tick};
use crate::scenario::{Behaviour, Change};

/// The key in a step's metadata of the latest result that its workflow has received from an inline step.
pub(super) const DEPENDS_ON: &str = "depends_on";

#[dtq::task(inline, max_attempts = 3, backoff = fixed("1s"), timeout = "30s")]
pub(super) async fn inline_step(
    ctx: &Context,
    #[state] process: &Process,
    workflow: TaskId,
    label: Label,
    behaviour: Behaviour,
) -> Returned {
    run(ctx, process, workflow, label, behaviour).await
}

/// The same function in a version without the option.
#[dtq::task(name = "inline_step", queue = "low", max_attempts = 3, backoff = fixed("1s"), timeout = "30s")]
pub(super) async fn formerly_inline(
    ctx: &Context,
    #[state] process: &Process,
    workflow: TaskId,
    label: Label,
    behaviour: Behaviour,
) -> Returned {
    run(ctx, process, workflow, label, behaviour).await
}

/// Returns its label and the tick of this run.
async fn run(ctx: &Context, process: &Process, workflow: TaskId, label: Label, behaviour: Behaviour) -> Returned {
    let (now, is_first_run) = {
        let mut ledger = process.run.ledger();
        let now = ledger.note(format!("{label} runs inline"));
        if let Some((earlier, run)) = ctx.metadata().get(DEPENDS_ON).and_then(parse_result) {
            ledger.inline_steps.get_mut(earlier).expect("a result comes from a run").used_runs.insert(run);
        }
        let is_queued = process.run.scenario.changes.contains(&Change::QueueInlineStepsIn(process.version));
        let new = InlineStep { workflow, runs: Vec::new(), queued_runs: 0, used_runs: BTreeSet::new() };
        let step = ledger.inline_steps.entry(label.clone()).or_insert(new);
        if is_queued {
            step.queued_runs += 1;
        } else {
            step.runs.push(now);
        }
        (now, step.runs.len() + step.queued_runs == 1)
    };
    process.work(ctx, 0, &Input { behaviour: Some(behaviour), ..Input::default() }, is_first_run).await?;
    let returned = process.outcome(Some(behaviour), is_first_run, format!("{label} {now}"));
    if process.exit.is_cancelled() {
        return std::future::pending().await;
    }
    returned
}

/// Returns the label and the run in a result.
pub(super) fn parse_result(result: &str) -> Option<(&str, Tick)> {
    let (label, run) = result.split_once(' ')?;
    Some((label, run.parse().ok()?))
}
