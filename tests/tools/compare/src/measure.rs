//! Runs the process of a contender, and reads the server's usage at each of its checkpoints.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use crate::Options;
use crate::scenario::Scenario;
use crate::server::{Server, Usage};
use crate::slow_line::SlowLine;

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Figure {
    Cpu,
    EnqueueCpu,
    EnqueueRate,
    DrainRate,
    Seconds,
    Calls,
    NetworkBytes,
    QueuedBytes,
    FinishedBytes,
}

impl Figure {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Cpu => "server CPU per task, us",
            Self::EnqueueCpu => "  of that for the enqueue",
            Self::EnqueueRate => "enqueued per second",
            Self::DrainRate => "drained per second",
            Self::Seconds => "seconds until all have run",
            Self::Calls => "calls per task",
            Self::NetworkBytes => "network bytes per task",
            Self::QueuedBytes => "memory per queued task, bytes",
            Self::FinishedBytes => "memory per finished task, bytes",
        }
    }
}

/// A column of the table.
pub(crate) struct Contender {
    pub(crate) name: &'static str,
    program: PathBuf,
    library: &'static str,
}

impl Contender {
    /// Returns the contenders that can run a scenario, dtq first.
    pub(crate) fn all(scenario: Scenario, baseline: Option<&Path>) -> anyhow::Result<Vec<Self>> {
        let this = std::env::current_exe()?;
        let mut all = vec![Self { name: "dtq", program: this.clone(), library: "dtq" }];
        all.extend(baseline.map(|program| Self { name: "baseline", program: program.to_owned(), library: "dtq" }));
        if scenario == Scenario::Drain {
            all.push(Self { name: "apalis", program: this, library: "apalis" });
        }
        Ok(all)
    }

    /// Runs a scenario once.
    pub(crate) fn measure(
        &self,
        options: &Options,
        scenario: Scenario,
        tasks: usize,
    ) -> anyhow::Result<Vec<(Figure, f64)>> {
        let server = Server::start(options.appendfsync.as_deref())?;
        let port = match options.round_trip {
            Duration::ZERO => server.port,
            round_trip => SlowLine::to(server.port, round_trip / 2)?.port(),
        };
        let mut process = Command::new(&self.program)
            .args(["--library", self.library, "--url", &format!("redis://127.0.0.1:{port}")])
            .args(["--scenario", &scenario.to_string(), "--tasks", &tasks.to_string()])
            .args(options.concurrency.map(|concurrency| format!("--concurrency={concurrency}")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;

        let mut input = process.stdin.take().context("the process has no input")?;
        let output = process.stdout.take().context("the process has no output")?;
        let mut checkpoints = Vec::new();
        for line in BufReader::new(output).lines() {
            line?;
            checkpoints.push(server.usage()?);
            writeln!(input)?;
        }
        ensure!(process.wait()?.success(), "{} failed in the scenario {scenario}", self.name);
        figures(scenario, tasks as f64, &checkpoints)
    }
}

fn figures(scenario: Scenario, tasks: f64, checkpoints: &[Usage]) -> anyhow::Result<Vec<(Figure, f64)>> {
    let [began, enqueued, ran, settled] = checkpoints else { bail!("a contender must have four checkpoints") };
    let seconds = |from: &Usage, to: &Usage| (to.at - from.at).as_secs_f64();
    let per_task = |until: &Usage, figure: fn(&Usage) -> f64| (figure(until) - figure(began)) / tasks;

    let registrations = if scenario == Scenario::Queues { per_task(settled, |usage| usage.set_additions) } else { 0.0 };
    let mut figures = vec![
        (Figure::Cpu, per_task(settled, |usage| usage.cpu_us)),
        (Figure::Calls, per_task(settled, |usage| usage.calls) + registrations),
        (Figure::NetworkBytes, per_task(settled, |usage| usage.network_bytes)),
    ];
    if scenario.has_backlog() {
        figures.extend([
            (Figure::EnqueueCpu, per_task(enqueued, |usage| usage.cpu_us)),
            (Figure::EnqueueRate, tasks / seconds(began, enqueued)),
            (Figure::DrainRate, tasks / seconds(enqueued, ran)),
            (Figure::QueuedBytes, per_task(enqueued, |usage| usage.memory_bytes)),
            (Figure::FinishedBytes, per_task(settled, |usage| usage.memory_bytes)),
        ]);
    } else {
        figures.push((Figure::Seconds, seconds(began, ran)));
    }
    Ok(figures)
}
