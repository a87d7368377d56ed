//! What must hold after the last fault.
//!
//! `recovery.rs` waits for what must happen eventually. Then `evidence.rs` reads the ledger and the store, and each
//! other file checks one promise against that evidence. A check returns how much it has examined, so that a run cannot
//! pass because nothing happened.

mod cancellation;
mod completions;
mod concurrency;
mod coverage;
mod dead_letters;
mod ends;
mod evidence;
mod keys;
mod on_failure;
mod order;
mod outbox;
mod outcomes;
mod rates;
mod recovery;
mod reliable_lists;
mod repeats;
mod round_robin;
mod secrets;
#[cfg(test)]
mod story;
mod transactions;
mod workflows;

use std::path::Path;

use anyhow::{Context, bail, ensure};

use crate::plan::Feature::{self, *};
use crate::plan::{Kind, Plan};
use crate::run::{Run, eventually};
use evidence::Evidence;
pub(crate) use evidence::{Change, follow_events};
pub(crate) use recovery::every_worker_runs_new_work;

type Check = fn(&Evidence) -> anyhow::Result<usize>;

/// The file name of each check, and the features with which it must examine something.
const CHECKS: [(&str, Check, &[Feature]); 18] = [
    ("outcomes", outcomes::check, &[Tasks, Delays, Retries, Failures, Expiry, PlainFunctions]),
    ("repeats", repeats::check, &[Retries]),
    ("ends", ends::check, &[Tasks]),
    ("keys", keys::check, &[IdempotencyKeys]),
    ("cancellation", cancellation::check, &[Cancellation]),
    ("dead_letters", dead_letters::check, &[]),
    ("concurrency", concurrency::check, &[Groups]),
    ("round_robin", round_robin::check, &[Groups]),
    ("rates", rates::check, &[Rates]),
    ("order", order::check, &[OrderedGroups]),
    ("on_failure", on_failure::check, &[OnFailure, OrderedGroups]),
    ("secrets", secrets::check, &[OnFailure, OrderedGroups]),
    ("outbox", outbox::check, &[Outbox]),
    ("transactions", transactions::check, &[]),
    ("completions", completions::check, &[]),
    ("workflows", workflows::check, &[Workflows]),
    ("reliable_lists", reliable_lists::check, &[]),
    ("coverage", coverage::check, &[]),
];

/// Returns the checks that compare the times of events, if a plan sets the store's clock back.
fn skipped(plan: &Plan) -> &'static [&'static str] {
    if plan.injects(Kind::ClockBack) { &["round_robin", "rates"] } else { &[] }
}

/// Runs all checks, and prints what they have examined. Returns the number of items.
pub(crate) async fn all(run: &Run) -> anyhow::Result<usize> {
    recovery::await_all(run).await?;
    let evidence = eventually(async || Evidence::collect(run).await).await?;
    let plan = &run.plan;
    let skipped = skipped(plan);

    let mut examined = Vec::new();
    for (name, check, features) in CHECKS.iter().filter(|(name, ..)| !skipped.contains(name)) {
        let count = check(&evidence).context(*name)?;
        // In a short run, every cancellation can coincide with a rollback.
        let may_be_empty = *name == "cancellation" && plan.may_roll_back();
        ensure!(
            count > 0 || may_be_empty || !features.iter().any(|feature| plan.has(*feature)),
            "{name}: nothing was examined"
        );
        examined.extend((count > 0).then(|| format!("{name} {count}")));
    }
    logs_report_no_bug(&run.folder)?;

    if plan.soak.is_none() {
        println!("  examined: {}", examined.join(", "));
        if !skipped.is_empty() {
            println!("  skipped: {}", skipped.join(", "));
        }
        println!("  causes of repeats: {:?}", repeats::causes(&evidence)?);
    }
    if plan.may_lose_accepted() {
        println!("  {}", outcomes::describe_losses(&evidence));
    }
    Ok(evidence.items().len())
}

pub(crate) fn logs_report_no_bug(folder: &Path) -> anyhow::Result<()> {
    for file in std::fs::read_dir(folder)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "log")
            && let Some(line) = std::fs::read_to_string(&path)?.lines().find(|line| is_bug(line))
        {
            bail!("{}: {line}", path.display());
        }
    }
    Ok(())
}

fn is_bug(line: &str) -> bool {
    let has_any = |texts: &[&str]| texts.iter().any(|text| line.contains(text));
    has_any(&["panic", "worker stalled", "rejected the call"]) && !has_any(&["on purpose", "swarm/handlers.rs"])
}

#[cfg(test)]
#[test]
fn only_designed_panics_are_no_bug() {
    assert!(is_bug("thread 'main' panicked at dtq/src/worker/mod.rs:1:1:"));
    assert!(!is_bug("thread 'main' panicked at tests/tools/swarm/handlers.rs:1:1:"));
}
