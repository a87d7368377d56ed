//! Swarm testing: each seed combines a random subset of the features with a random subset of the faults, and accounts
//! for every task. See README.md.
//!
//! `cargo run -p dtq-tools --bin swarm -- --store redis --seed 1 --runs 10`
//!
//! The method is that of Groce et al., "Swarm Testing" (ISSTA 2012): a run that leaves most features out reaches states
//! that the others would hide. `--soak` does the opposite: it runs all features for a long time, and looks for leaks.

#![allow(clippy::print_stdout, reason = "the tool reports to its user")]

mod chart;
mod checks;
mod database;
mod faults;
mod fleet;
mod handlers;
mod ledger;
mod plan;
mod run;
mod servers;
mod soak;
mod stalls;
mod worker;
mod workload;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand};
use dtq_tests::ServerClock;
use tokio::runtime::Runtime;

use plan::{Choices, Plan};
use workload::producer;

/// Combines random features with random faults, accounts for every task, and checks that every worker recovers
#[derive(Debug, Parser)]
#[command(name = "swarm")]
struct Cli {
    #[command(flatten)]
    choices: Choices,
    /// The seed of the first run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many runs, with consecutive seeds
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Print the plans and do nothing
    #[arg(long)]
    plan: bool,
    /// Draw the worker memory and the store size of a soak test into this SVG file
    #[arg(long, requires = "soak")]
    chart: Option<PathBuf>,
    #[command(subcommand)]
    role: Option<Role>,
}

/// The processes that the program starts.
#[derive(Debug, Subcommand)]
enum Role {
    /// Runs the plan in a folder.
    #[command(hide = true)]
    Run { folder: PathBuf, chart: Option<PathBuf> },
    #[command(hide = true)]
    Worker(worker::Arguments),
    #[command(hide = true)]
    Producer(worker::Arguments),
}

fn main() -> anyhow::Result<ExitCode> {
    let cli = Cli::parse();
    let has_passed = match &cli.role {
        Some(Role::Worker(arguments)) => Runtime::new()?.block_on(worker::run(arguments)).map(|()| true)?,
        Some(Role::Producer(arguments)) => Runtime::new()?.block_on(producer::run(arguments)).map(|()| true)?,
        Some(Role::Run { folder, chart }) => {
            let clock = ServerClock::new(folder);
            Runtime::new()?.block_on(run::run(folder, clock, chart.as_deref()))?
        }
        None => run_all(&cli)?,
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_all(cli: &Cli) -> anyhow::Result<bool> {
    let mut failed = Vec::new();
    for seed in cli.seed..cli.seed + cli.runs {
        let plan = Plan::new(seed, &cli.choices)?;
        println!("{plan}");
        if cli.plan {
            continue;
        }
        let folder = tempfile::tempdir()?;
        if !run_one(&plan, folder.path(), cli.chart.as_deref())? {
            println!("ledger and logs: {}", folder.keep().display());
            failed.push(seed);
        }
    }
    if !failed.is_empty() {
        println!("failed seeds: {failed:?}");
    }
    Ok(failed.is_empty())
}

/// Runs a plan in a process of its own, whose servers and workers inherit a clock that it can move.
fn run_one(plan: &Plan, folder: &Path, chart: Option<&Path>) -> anyhow::Result<bool> {
    plan.write(folder)?;
    let mut command = Command::new(std::env::current_exe()?);
    ServerClock::new(folder).preload_into(&mut command);
    Ok(command.arg("run").arg(folder).args(chart).status()?.success())
}
