//! Runs the process of a contender, and reads the server's usage at each of its checkpoints.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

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
    RunCpu,
    EnqueueRate,
    DrainRate,
    Seconds,
    Calls,
    NetworkBytes,
    QueuedBytes,
    FinishedBytes,
    Command(&'static str),
    FirstStart,
    SmallTenant,
}

impl Figure {
    pub(crate) fn label(self) -> String {
        let label = match self {
            Self::Cpu => "server CPU per task, us",
            Self::EnqueueCpu => "  of that for the enqueue",
            Self::RunCpu => "  of that for the run",
            Self::EnqueueRate => "enqueued per second",
            Self::DrainRate => "drained per second",
            Self::Seconds => "seconds until all have run",
            Self::Calls => "calls per task",
            Self::NetworkBytes => "network bytes per task",
            Self::QueuedBytes => "memory per queued task, bytes",
            Self::FinishedBytes => "memory per finished task, bytes",
            Self::Command(name) => return format!("`{name}`, ms"),
            Self::FirstStart => "first success, ms",
            Self::SmallTenant => "first start of a small tenant, ms",
        };
        label.to_owned()
    }
}

/// A column of the table.
#[derive(Clone)]
pub(crate) struct Contender {
    pub(crate) name: &'static str,
    program: PathBuf,
    first_argument: String,
    scenario: Scenario,
    tasks: usize,
}

impl Contender {
    /// Returns the contenders for a scenario, dtq first.
    pub(crate) fn all(options: &Options, scenario: Scenario, tasks: usize) -> anyhow::Result<Vec<Self>> {
        let dtq = Self {
            name: "dtq",
            program: std::env::current_exe()?,
            first_argument: "--library=dtq".into(),
            scenario,
            tasks,
        };
        let mut all = vec![dtq.clone()];
        all.extend(options.baseline_program.clone().map(|program| Self { name: "baseline", program, ..dtq.clone() }));
        all.extend(options.other_size.map(|tasks| Self { name: "other size", tasks: tasks.get(), ..dtq.clone() }));
        all.extend(match scenario {
            _ if options.latencies => None,
            Scenario::Shared => Some(Self { name: "alone", scenario: Scenario::Drain, ..dtq }),
            _ if options.sqlite => None,
            Scenario::Drain => Some(Self { name: "apalis", first_argument: "--library=apalis".into(), ..dtq }),
            Scenario::Mixed => {
                let first_argument = install_bullmq(&dtq.program.with_file_name("bullmq"))?;
                Some(Self { name: "BullMQ", program: "node".into(), first_argument, ..dtq })
            }
            _ => None,
        });
        Ok(all)
    }

    /// Runs the scenario once.
    pub(crate) fn measure(&self, options: &Options) -> anyhow::Result<Vec<(Figure, f64)>> {
        let folder = tempfile::tempdir()?;
        let server =
            (!options.sqlite).then(|| Server::start(folder.path(), options.appendfsync.as_deref())).transpose()?;
        let url = match (&server, options.round_trip) {
            (None, _) => format!("sqlite://{}", folder.path().join("tasks.db").display()),
            (Some(server), Duration::ZERO) => format!("redis://127.0.0.1:{}", server.port),
            (Some(server), round_trip) => {
                format!("redis://127.0.0.1:{}", SlowLine::to(server.port, round_trip / 2)?.port())
            }
        };

        let mut figures = Vec::new();
        if options.latencies {
            let starts = self.run(options, &url, || self.time_commands(&url, &mut figures))?;
            figures.extend([Figure::FirstStart, Figure::SmallTenant].into_iter().zip(starts));
            return Ok(figures);
        }
        let (mut times, mut usages) = (Vec::new(), Vec::new());
        self.run(options, &url, || {
            times.push(Instant::now());
            usages.extend(server.as_ref().map(Server::usage).transpose()?);
            Ok(())
        })?;
        Ok([self.time_figures(&times)?, self.server_figures(&usages)].concat())
    }

    /// Runs the process, and returns the numbers that it prints. An empty line is a checkpoint.
    fn run(
        &self,
        options: &Options,
        url: &str,
        mut checkpoint: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<Vec<f64>> {
        let mut process = Command::new(&self.program)
            .args([&self.first_argument, "--url", url])
            .args(["--scenario", &self.scenario.to_string(), "--tasks", &self.tasks.to_string()])
            .args(options.concurrency.map(|concurrency| format!("--concurrency={concurrency}")))
            .args(options.latencies.then_some("--latencies"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;

        let mut input = process.stdin.take().context("the process has no input")?;
        let output = process.stdout.take().context("the process has no output")?;
        let mut numbers = Vec::new();
        for line in BufReader::new(output).lines() {
            let line = line?;
            if line.is_empty() {
                checkpoint()?;
                writeln!(input)?;
            } else {
                numbers.push(line.parse()?);
            }
        }
        ensure!(process.wait()?.success(), "{} failed in the scenario {}", self.name, self.scenario);
        Ok(numbers)
    }

    fn time_commands(&self, url: &str, figures: &mut Vec<(Figure, f64)>) -> anyhow::Result<()> {
        for name in ["list", "status", "doctor"] {
            let began = Instant::now();
            let output = Command::new(self.program.with_file_name("commands")).args([name, "--url", url]).output()?;
            // `doctor` fails, because no worker runs.
            ensure!(!output.stdout.is_empty(), "`{name}` failed: {}", String::from_utf8_lossy(&output.stderr));
            figures.push((Figure::Command(name), began.elapsed().as_secs_f64() * 1000.0));
        }
        Ok(())
    }

    fn time_figures(&self, checkpoints: &[Instant]) -> anyhow::Result<Vec<(Figure, f64)>> {
        let &[began, enqueued, ran, _] = checkpoints else { bail!("a contender must have four checkpoints") };
        let rate = |time: Duration| self.tasks as f64 / time.as_secs_f64();
        Ok(if self.scenario.has_backlog() {
            vec![(Figure::EnqueueRate, rate(enqueued - began)), (Figure::DrainRate, rate(ran - enqueued))]
        } else {
            vec![(Figure::Seconds, (ran - began).as_secs_f64())]
        })
    }

    fn server_figures(&self, checkpoints: &[Usage]) -> Vec<(Figure, f64)> {
        let [began, enqueued, _, settled] = checkpoints else { return Vec::new() };
        let per_task = |until: &Usage, figure: fn(&Usage) -> f64| (figure(until) - figure(began)) / self.tasks as f64;

        let registrations =
            if self.scenario == Scenario::Queues { per_task(settled, |usage| usage.set_additions) } else { 0.0 };
        let cpu = per_task(settled, |usage| usage.cpu_us);
        let mut figures = vec![
            (Figure::Cpu, cpu),
            (Figure::Calls, per_task(settled, |usage| usage.calls) + registrations),
            (Figure::NetworkBytes, per_task(settled, |usage| usage.network_bytes)),
        ];
        if self.scenario.has_backlog() {
            let enqueue_cpu = per_task(enqueued, |usage| usage.cpu_us);
            figures.extend([
                (Figure::EnqueueCpu, enqueue_cpu),
                (Figure::RunCpu, cpu - enqueue_cpu),
                (Figure::QueuedBytes, per_task(enqueued, |usage| usage.memory_bytes)),
                (Figure::FinishedBytes, per_task(settled, |usage| usage.memory_bytes)),
            ]);
        }
        figures
    }
}

/// Installs BullMQ in a folder, and returns the path of its contender.
fn install_bullmq(folder: &Path) -> anyhow::Result<String> {
    std::fs::create_dir_all(folder)?;
    std::fs::write(folder.join("package.json"), include_str!("../bullmq/package.json"))?;
    std::fs::write(folder.join("mixed.mjs"), include_str!("../bullmq/mixed.mjs"))?;
    let output = Command::new("npm").args(["install", "--ignore-scripts", "--no-audit"]).current_dir(folder).output();
    let output = output.context("the mixed scenario needs npm and Node.js for BullMQ; are they on the PATH?")?;
    ensure!(output.status.success(), "npm failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(folder.join("mixed.mjs").display().to_string())
}
