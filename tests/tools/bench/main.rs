//! Measures throughput, latency, and the load on the server.
//!
//! ```text
//! cargo run --release -p dtq-tools --bin bench -- --store redis --json
//! cargo run --release -p dtq-tools --bin bench -- --phase delayed
//! ```
//!
//! Each phase uses a new store: a SQLite file in a temporary folder, or a server on a free local port. On Redis,
//! the plain stream commands are measured in the same run for comparison. Every task is checked by its number: `lost`
//! and `duplicates` are counted.

#![allow(clippy::print_stdout, reason = "an example speaks to its reader")]

mod compare;
mod floor;
mod ledger;
mod options;
mod part;
mod phases;
mod process;
mod profile;
mod report;
mod setting;
mod slow_line;
mod usage;

use clap::Parser;

use options::{Args, Options};

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    options.check()?;
    let runs = options.runs();
    match (options.profile, runs.first()) {
        (Some(step), Some(args)) => profile::run(step, args, options.part.as_deref()),
        _ => run_phases(&options, &runs),
    }
}

#[tokio::main]
async fn run_phases(options: &Options, runs: &[Args]) -> anyhow::Result<()> {
    if let (Some(place), Some(args)) = (&options.part, runs.first()) {
        return part::serve(args, place).await;
    }
    let mut lines = Vec::new();
    for phase in phases::chosen(&options.phase) {
        let mut of_phase = Vec::new();
        for args in runs {
            of_phase.push(phases::run(phase, args).await?);
        }
        let done = compare::with_shares(of_phase);
        if options.json {
            done.iter().for_each(report::Line::print_json);
        }
        lines.extend(done);
    }
    if !options.json {
        report::print_table(&lines);
    }
    let lost: usize = lines.iter().map(|line| line.lost).sum();
    anyhow::ensure!(lost == 0, "{lost} tasks were lost");
    let slow = Vec::from_iter(lines.iter().filter(|line| line.exceeds_bound()).map(|line| line.phase));
    anyhow::ensure!(slow.is_empty(), "these exceed their bounds, unless the machine was busy: {}", slow.join(", "));
    Ok(())
}
