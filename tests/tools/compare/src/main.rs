//! Runs the same scenarios with dtq, with BullMQ or apalis, and with another build of this program.
//!
//! Each run has a new store and a new process for its contender. The contenders take turns, so that a change in the
//! machine's load affects all of them. The table shows the median of each figure.

mod chart;
mod contenders;
mod measure;
mod scenario;
mod server;
#[path = "../../bench/slow_line.rs"]
mod slow_line;
mod table;

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use contenders::Library;
use measure::{Contender, Figure};
use scenario::Scenario;
use table::Table;

#[derive(Debug, Parser)]
#[command(about = "Compares dtq with BullMQ, with apalis, and with another commit of dtq")]
#[command(override_usage = "tests/tools/compare/run.sh [--baseline COMMIT] [OPTIONS]")]
struct Options {
    /// The scenarios to run, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', default_value = "mixed,drain")]
    scenario: Vec<Scenario>,
    /// How often each contender runs each scenario
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// The number of tasks [default: 2,000 for single, 200 for queues, else 100,000]
    #[arg(long)]
    tasks: Option<NonZero<usize>>,
    /// Also runs dtq with this number of tasks, to show whether the cost of a task depends on the backlog
    #[arg(long, value_name = "TASKS")]
    other_size: Option<NonZero<usize>>,
    /// Instead of draining the backlog, measures how long commands and the first starts take
    #[arg(long, conflicts_with = "chart")]
    latencies: bool,
    /// Uses a SQLite file instead of Redis
    #[arg(long, conflicts_with_all = ["chart", "appendfsync", "round_trip"])]
    sqlite: bool,
    /// The round-trip time to add between the client and the server, in milliseconds
    #[arg(long, value_name = "MS", default_value = "0", value_parser = milliseconds)]
    round_trip: Duration,
    /// Turns the append-only file on, with this sync policy
    #[arg(long, value_parser = ["everysec", "always"])]
    appendfsync: Option<String>,
    /// The number of tasks that dtq and BullMQ run at once, and that apalis fetches at once [default: 64 and 128]
    #[arg(long)]
    concurrency: Option<NonZero<usize>>,
    /// Writes a chart of the drain scenario to this SVG file
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// This program, built with another commit of dtq. run.sh passes it for --baseline
    #[arg(long, hide = true)]
    baseline_program: Option<PathBuf>,
    /// Runs as the process of a contender, against the server at this URL
    #[arg(long, hide = true, requires = "library")]
    url: Option<String>,
    #[arg(long, hide = true, value_enum)]
    library: Option<Library>,
}

fn milliseconds(text: &str) -> anyhow::Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse::<f64>()? / 1000.0)?)
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let has_drain = options.scenario.contains(&Scenario::Drain);
    anyhow::ensure!(has_drain || options.chart.is_none(), "--chart needs the drain scenario: add it to --scenario");
    for &scenario in &options.scenario {
        anyhow::ensure!(
            scenario.shares_queue() || !options.latencies,
            "--latencies needs a shared queue: remove {scenario} from --scenario"
        );
        let tasks = options.tasks.map_or(scenario.default_tasks(), NonZero::get);
        match options.library.zip(options.url.as_deref()) {
            Some((library, url)) => contenders::run(&options, library, url, scenario, tasks)?,
            None => compare(&options, scenario, tasks)?,
        }
    }
    Ok(())
}

fn compare(options: &Options, scenario: Scenario, tasks: usize) -> anyhow::Result<()> {
    let contenders = Contender::all(options, scenario, tasks)?;
    let mut table = Table::new(contenders.iter().map(|contender| contender.name).collect());
    for _ in 0..options.runs {
        for (column, contender) in contenders.iter().enumerate() {
            for (figure, value) in contender.measure(options)? {
                table.add(figure, column, value);
            }
        }
    }
    table.print(&format!("{scenario}, {tasks} tasks, median of {}", options.runs));

    if let Some(file) = options.chart.as_ref().filter(|_| scenario == Scenario::Drain) {
        let panels = [
            ("Redis CPU time per task, in µs (less is better)", table.medians(Figure::Cpu)),
            ("Tasks enqueued per second by one producer", table.medians(Figure::EnqueueRate)),
            ("Tasks drained per second by one worker", table.medians(Figure::DrainRate)),
        ];
        std::fs::write(file, chart::svg(&table.names, &panels)?)?;
    }
    Ok(())
}
