//! The feature benchmark: times each feature on each store, through each interface and at several sizes.
//!
//! Each case has a new store and a new process, in which a driver calls one library. The case fails unless its work was
//! done. The report begins with the worst ratios.

mod case;
mod drivers;
mod feature;
mod measure;
mod options;
mod ratios;
mod report;
mod stopwatch;
mod workloads;

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};

use measure::Row;
pub(crate) use options::Options;

/// `baseline` is this program, built with another commit of dtq.
pub(crate) fn run(options: &Options, baseline: Option<&Path>) -> Result<()> {
    if let Some(json) = &options.case {
        let (case, url): (_, String) = serde_json::from_str(json)?;
        return drivers::run(case, &url);
    }
    let own_program = std::env::current_exe()?;
    let mut rows: Vec<_> = options.cases(baseline.is_some())?.into_iter().map(Row::new).collect();
    let mut failures = Vec::new();
    for run in 1..=options.runs.get() {
        // A failed case does not end the benchmark, which may have run for an hour.
        rows.retain_mut(|row| {
            let began = Instant::now();
            let program = baseline.filter(|_| row.case.is_baseline).unwrap_or(&own_program);
            let outcome = row.measure(program, options.round_trip);
            let name = format!("{}  {}", row.case, row.case.contender());
            eprintln!("run {run}: {name:61}{:7.1} s", began.elapsed().as_secs_f64());
            outcome.map_err(|error| failures.push(format!("{name}: {error:#}"))).is_ok()
        });
    }
    report::print(&rows, options);
    ensure!(failures.is_empty(), "these cases have failed:\n{}", failures.join("\n"));
    Ok(())
}
