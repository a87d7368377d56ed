//! Runs the same scenarios with dtq, with other libraries, and with another build of this program, on any store.
//!
//! Each run has a new store and a new process for its contender. The contenders take turns, so that a change in the
//! machine's load affects all of them. The table shows the median of each figure.
//!
//! The `features` command times each feature instead.

mod chart;
mod child;
mod commits;
mod contenders;
mod features;
mod figure;
mod ledger;
mod measure;
mod scenario;
#[path = "../../bench/slow_line.rs"]
mod slow_line;
mod stores;
mod table;

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::{Parser, Subcommand};

use contenders::{Library, Plan};
use figure::Figure;
use measure::Contender;
use scenario::Scenario;
use stores::{Settings, StoreKind};
use table::Table;

#[derive(Debug, Parser)]
#[command(about = "Compares dtq with other libraries, and with another commit of dtq")]
#[command(override_usage = "tests/tools/compare/run.sh [--baseline COMMIT] [features] [OPTIONS]")]
#[command(args_conflicts_with_subcommands = true)]
struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    /// The scenarios to run, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', default_value = "mixed,drain")]
    scenario: Vec<Scenario>,
    /// Where the tasks are stored
    #[arg(long, value_enum, default_value = "redis")]
    store: StoreKind,
    /// The other libraries, separated by commas; none if it has no value [default: all that can run the scenario]
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..=1)]
    peers: Option<Vec<Library>>,
    /// How often each contender runs each scenario
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// The number of tasks [default: the rate times the seconds on a timetable, 200 for queues, else 100,000]
    #[arg(long)]
    tasks: Option<NonZero<usize>>,
    /// The number of workers [default: 8 for a fleet, 4 for workflows, else 1]
    #[arg(long)]
    workers: Option<NonZero<usize>>,
    /// The number of queues that each of dtq's workers reads
    #[arg(long, default_value = "1")]
    queues: NonZero<usize>,
    /// The tasks per second on a timetable or in a soak [default: 200; 100 or 20 workflows; unlimited in a soak]
    #[arg(long)]
    rate: Option<NonZero<usize>>,
    /// The duration of a scenario without a backlog [default: 1,800 for soak, 30 for idle, else 10]
    #[arg(long)]
    seconds: Option<NonZero<usize>>,
    /// Holds a Postgres transaction open between these two seconds of a soak
    #[arg(long, num_args = 2, value_names = ["FROM", "TO"])]
    hold: Vec<u64>,
    /// Also runs dtq with this number of tasks, to show whether the cost of a task depends on the backlog
    #[arg(long, value_name = "TASKS")]
    other_size: Option<NonZero<usize>>,
    /// Instead of draining the backlog, measures how long commands and the first starts take
    #[arg(long, conflicts_with = "chart")]
    latencies: bool,
    /// Instead of a scenario, measures the application's commits on a disk whose flush takes this long, up to 100
    #[arg(long, value_name = "MS", value_parser = milliseconds, conflicts_with_all = ["scenario", "peers"])]
    flush: Option<Duration>,
    /// Connects dtq through PgBouncer in transaction mode, and runs no other library
    #[arg(long, conflicts_with = "peers")]
    pgbouncer: bool,
    /// The round-trip time to add between the client and the server, in milliseconds
    #[arg(long, value_name = "MS", default_value = "0", value_parser = milliseconds)]
    round_trip: Duration,
    /// Turns the append-only file on, with this sync policy
    #[arg(long, value_parser = ["everysec", "always"])]
    appendfsync: Option<String>,
    /// The number of tasks that a worker runs or fetches at once [default: 64; 128 for apalis on Redis]
    #[arg(long)]
    concurrency: Option<NonZero<usize>>,
    /// Writes a chart of the drain scenario to this SVG file
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// This program, built with another commit of dtq. run.sh passes it for --baseline
    #[arg(long, hide = true, global = true)]
    baseline_program: Option<PathBuf>,
    /// Runs as the process of a contender, with this JSON
    #[arg(long, hide = true)]
    plan: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Times each feature on each store, through each interface and at two sizes, and prints the worst ratios first
    #[command(override_usage = "tests/tools/compare/run.sh [--baseline COMMIT] features [OPTIONS]")]
    Features(features::Options),
}

impl Options {
    fn store_settings(&self) -> Settings<'_> {
        Settings {
            kind: self.store,
            round_trip: self.round_trip,
            appendfsync: self.appendfsync.as_deref(),
            pgbouncer: self.pgbouncer,
        }
    }

    fn check(&self) -> anyhow::Result<()> {
        let needs_redis = self.chart.is_some() || self.appendfsync.is_some();
        ensure!(!needs_redis || self.store == StoreKind::Redis, "--chart and --appendfsync need --store redis");
        let needs_postgres = self.pgbouncer || self.flush.is_some() || !self.hold.is_empty();
        ensure!(
            !needs_postgres || self.store == StoreKind::Postgres,
            "--pgbouncer, --flush and --hold need --store postgres"
        );
        ensure!(
            self.round_trip.is_zero() || self.store != StoreKind::Sqlite,
            "SQLite has no server: remove --round-trip"
        );
        ensure!(self.chart.is_none() || self.scenario.contains(&Scenario::Drain), "--chart needs --scenario drain");
        ensure!(self.hold.is_empty() || self.scenario.contains(&Scenario::Soak), "--hold needs --scenario soak");
        for scenario in &self.scenario {
            ensure!(
                !self.latencies || scenario.has_backlog() && scenario.shares_queue(),
                "--latencies needs a backlog in a shared queue: remove {scenario} from --scenario"
            );
            for peer in self.peers.iter().flatten() {
                ensure!(
                    scenario.peers(self.store).contains(peer),
                    "{peer:?} cannot run {scenario} on this store: remove it from --peers"
                );
            }
        }
        Ok(())
    }

    /// Returns dtq's plan for a scenario, without a URL.
    fn plan_for(&self, scenario: Scenario) -> Plan {
        let (workers, rate, seconds) = match scenario {
            Scenario::Fleet | Scenario::MixedFleet | Scenario::Transactions | Scenario::Spread => (8, 200, 10),
            Scenario::Workflows => (4, 100, 10),
            Scenario::QueuedWorkflows => (4, 20, 10),
            Scenario::Idle => (1, 0, 30),
            Scenario::Soak => (1, usize::MAX, 1800),
            _ => (1, 200, 10),
        };
        let rate = self.rate.map_or(rate, NonZero::get);
        let seconds = self.seconds.map_or(seconds, NonZero::get);
        let tasks = match scenario {
            _ if scenario.has_timetable() => rate * seconds,
            Scenario::Idle | Scenario::Soak => 0,
            Scenario::Queues => 200,
            _ => 100_000,
        };
        Plan {
            library: Library::Dtq,
            url: String::new(),
            scenario,
            tasks: self.tasks.map_or(tasks, NonZero::get),
            workers: self.workers.map_or(workers, NonZero::get),
            queues: self.queues.get(),
            concurrency: self.concurrency.map(NonZero::get),
            rate,
            duration: Duration::from_secs(seconds as u64),
            latencies: self.latencies,
        }
    }
}

fn milliseconds(text: &str) -> anyhow::Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse::<f64>()? / 1000.0)?)
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    if let Some(Command::Features(features)) = &options.command {
        return features::run(features, options.baseline_program.as_deref());
    }
    if let Some(plan) = &options.plan {
        return contenders::run(&serde_json::from_str(plan)?);
    }
    options.check()?;
    if let Some(flush) = options.flush {
        return commits::measure(&stores::Store::start(&options.store_settings())?.url, flush, options.runs);
    }
    options.scenario.iter().try_for_each(|&scenario| compare(&options, options.plan_for(scenario)))
}

fn compare(options: &Options, plan: Plan) -> anyhow::Result<()> {
    let Plan { scenario, tasks, workers, .. } = plan;
    let contenders = Contender::all(options, plan)?;
    if scenario == Scenario::Soak {
        return contenders.iter().try_for_each(|contender| contender.soak(options));
    }
    let mut table = Table::new(contenders.iter().map(|contender| contender.name).collect());
    for _ in 0..options.runs {
        for (column, contender) in contenders.iter().enumerate() {
            for (figure, value) in contender.measure(options)? {
                table.add(figure, column, value);
            }
        }
    }
    table.print(&format!("{scenario}; tasks: {tasks}, workers: {workers}, median of {}", options.runs));

    if let Some(file) = options.chart.as_ref().filter(|_| scenario == Scenario::Drain) {
        let panels = [
            ("Redis CPU time per task, in µs (less is better)", table.medians(Figure::Cpu)),
            ("Tasks enqueued per second by one producer", table.medians(Figure::EnqueueRate)),
            ("Tasks drained per second by one worker", table.medians(Figure::RunRate)),
        ];
        std::fs::write(file, chart::svg(&table.names, &panels)?)?;
    }
    Ok(())
}
