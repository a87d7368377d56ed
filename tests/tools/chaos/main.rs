//! Runs workers under many kinds of faults, and checks every accepted task.
//!
//! `cargo run --release -p dtq-tools --bin chaos -- --store redis --seed 1 --tasks 20000 --minutes 2`
//!
//! It starts a store, worker processes and a producer, each with a proxy to Redis. It kills, stops, restarts and
//! disconnects them by a plan that depends only on the seed (`--plan` prints it). Each handler records its start and
//! its end in a ledger outside of the store. At the end, every accepted task is looked up in both: see
//! docs/internals/reliability.md.

#![allow(clippy::print_stdout, reason = "an example speaks to its reader")]

mod args;
mod explain;
mod faults;
mod fleet;
mod history;
mod hooks;
mod inject;
mod ledger;
mod leftovers;
mod limits;
mod order;
mod outbox;
mod place;
mod plan;
mod producer;
mod reconcile;
mod recovery;
mod report;
mod run;
mod stalls;
mod starts;
mod tail;
mod tasks;
mod topology;
mod worker;
mod workflows;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

use args::{Cli, Member, Options};

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let cli = Cli::parse();
    match cli.member {
        Some(Member::Worker(args)) => {
            log_to_stderr();
            worker::run(&args).await?;
        }
        Some(Member::Producer(args)) => {
            log_to_stderr();
            producer::run(&args).await?;
        }
        None => {
            if let Err(error) = cli.options.check() {
                Cli::command().error(ErrorKind::ArgumentConflict, error).exit();
            }
            if cli.options.plan {
                print_plan(&cli.options)?;
            } else {
                return tokio::select! {
                    code = run::run(&cli.options) => Ok(ExitCode::from(code?)),
                    // Returning from `main` also stops the server and the processes.
                    () = dtq::shutdown_signal() => Ok(ExitCode::from(130)),
                };
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The log of a process: its standard error goes to a file next to its ledger.
fn log_to_stderr() {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
}

fn print_plan(options: &Options) -> anyhow::Result<()> {
    for fault in faults::faults(options) {
        println!("{fault}");
    }
    for submission in plan::submissions(options.seed, options.tasks, options.span())? {
        println!("{:7.3} s  enqueue", submission.at.as_secs_f64());
        for task in &submission.tasks {
            println!("           {task}");
        }
    }
    for scenario in workflows::plan(options) {
        println!("{scenario}");
    }
    for group in hooks::plan(options) {
        println!("{group}");
    }
    Ok(())
}
