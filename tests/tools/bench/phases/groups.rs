//! Tasks whose groups take turns.

use super::Span;
use super::load::{CHUNK, drain};
use super::standing::compared;
use super::tasks::{grouped, padding};
use crate::ledger::Ledger;
use crate::options::Args;
use crate::report::Line;
use crate::setting::Setting;

/// Compares few groups with as many as there are tasks.
pub(super) async fn run(args: &Args, setting: &Setting) -> anyhow::Result<Vec<Line>> {
    let few = load(args, setting, 10).await?;
    Ok(compared(few, load(args, &Setting::new(args)?, args.tasks).await?))
}

async fn load(args: &Args, setting: &Setting, groups: usize) -> anyhow::Result<Vec<Line>> {
    let client = setting.client()?;
    let padding = padding(args.payload);
    let span = Span::begin(setting)?;
    for start in (0..args.tasks).step_by(CHUNK) {
        let calls = (start..args.tasks.min(start + CHUNK)).map(|n| (n, n % groups, padding.clone()));
        grouped::enqueue_many(calls).on(&client).await?;
    }
    let enqueued = span.end(setting)?;
    let ledger = Ledger::new(args.tasks);
    let span = Span::begin(setting)?;
    drain(args, setting, &ledger).await?;
    let drained = span.end(setting)?;
    let line = |line: Line| line.with("groups", groups as f64);
    Ok(vec![
        line(enqueued.line("groups-in", args, args.tasks)),
        line(drained.line("groups-out", args, args.tasks)).reconciled(ledger.reconcile()),
    ])
}
