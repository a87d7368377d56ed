//! Runs the process of a contender, and reads the server's usage at each of its checkpoints.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::contenders::{Library, Plan, SOAK_INTERVAL};
use crate::figure::Figure;
use crate::scenario::Scenario;
use crate::stores::{Store, Usage};
use crate::{Options, child};

type Figures = Vec<(Figure, f64)>;

/// A column of the table.
#[derive(Clone)]
pub(crate) struct Contender {
    pub(crate) name: &'static str,
    program: PathBuf,
    /// The argument before the plan.
    first_argument: String,
    plan: Plan,
}

impl Contender {
    /// Returns the contenders for dtq's plan, dtq first.
    pub(crate) fn all(options: &Options, plan: Plan) -> Result<Vec<Self>> {
        let dtq = Self {
            name: "dtq",
            program: std::env::current_exe()?,
            first_argument: "--plan".into(),
            plan: plan.clone(),
        };
        let mut all = vec![dtq.clone()];
        if let Some(program) = options.baseline_program.clone() {
            all.push(Self { name: "baseline", program, ..dtq.clone() });
        }
        if let Some(tasks) = options.other_size {
            all.push(Self { name: "other size", plan: Plan { tasks: tasks.get(), ..plan.clone() }, ..dtq.clone() });
        }
        if options.latencies || options.pgbouncer {
            return Ok(all);
        }
        if plan.scenario == Scenario::Shared {
            all.push(Self { name: "alone", plan: Plan { scenario: Scenario::Drain, ..plan.clone() }, ..dtq.clone() });
        }
        for &library in options.peers.as_deref().unwrap_or(plan.scenario.peers(options.store)) {
            let mut peer = Self { name: library.name(), plan: Plan { library, ..plan.clone() }, ..dtq.clone() };
            if library == Library::Bullmq {
                ensure!(plan.workers == 1, "BullMQ's program has one worker: add --peers without a value");
                peer.first_argument = install_bullmq(&dtq.program.with_file_name("bullmq"))?;
                peer.program = "node".into();
            }
            all.push(peer);
        }
        Ok(all)
    }

    /// Runs the scenario once.
    pub(crate) fn measure(&self, options: &Options) -> Result<Figures> {
        if options.latencies {
            return self.run(options, |store, figures| self.time_commands(&store.url, figures));
        }
        let (mut phases, mut usages) = (Vec::new(), Vec::new());
        let mut began = Instant::now();
        let reported = self.run(options, |store, _| {
            phases.push(began.elapsed());
            usages.extend(store.usage()?);
            let is_before_drain = self.plan.scenario.has_backlog() && phases.len() == 2;
            if is_before_drain && let Some(postgres) = store.postgres() {
                postgres.analyze()?;
            }
            began = Instant::now();
            Ok(())
        })?;
        Ok([reported, self.time_figures(&phases)?, self.server_figures(&usages)].concat())
    }

    /// Runs a soak, and prints a line for each interval.
    pub(crate) fn soak(&self, options: &Options) -> Result<()> {
        println!("\nsoak of {}", self.name);
        let mut seconds = 0;
        let is_held = |seconds| matches!(options.hold[..], [from, to] if (from..to).contains(&seconds));
        self.run(options, |store, figures| {
            if let Some((_, rate)) = figures.pop() {
                let size =
                    store.usage()?.map(|usage| format!("{:8.0} MB", usage.stored_bytes / 1e6)).unwrap_or_default();
                let note = if is_held(seconds) { "  (open transaction)" } else { "" };
                seconds += SOAK_INTERVAL.as_secs();
                println!("{seconds:5} s {rate:8.0} tasks per second {size}{note}");
            }
            store.postgres().map_or(Ok(()), |postgres| postgres.hold_transaction(is_held(seconds)))
        })?;
        Ok(())
    }

    /// Runs the process on a new store, and returns the figures that it prints.
    fn run(
        &self,
        options: &Options,
        mut checkpoint: impl FnMut(&mut Store, &mut Figures) -> Result<()>,
    ) -> Result<Figures> {
        let mut store = Store::start(&options.store_settings())?;
        let url = store.url.clone();
        let plan = serde_json::to_string(&Plan { url, ..self.plan.clone() })?;
        let mut figures = Vec::new();
        // JSON has null in place of NaN.
        let to_figure = |(figure, value): (Figure, Option<f64>)| (figure, value.unwrap_or(f64::NAN));
        let mut command = Command::new(&self.program);
        let messages = child::run(command.args([&self.first_argument, &plan]), |messages| {
            figures.extend(messages.drain(..).map(to_figure));
            checkpoint(&mut store, &mut figures)
        });
        let messages =
            messages.with_context(|| format!("{} failed in the scenario {}", self.name, self.plan.scenario))?;
        figures.extend(messages.into_iter().map(to_figure));
        Ok(figures)
    }

    fn time_commands(&self, url: &str, figures: &mut Figures) -> Result<()> {
        for (figure, name) in [(Figure::List, "list"), (Figure::Status, "status"), (Figure::Doctor, "doctor")] {
            let began = Instant::now();
            let output = Command::new(self.program.with_file_name("commands")).args([name, "--url", url]).output()?;
            // `doctor` fails, because no worker runs.
            ensure!(!output.stdout.is_empty(), "`{name}` failed: {}", String::from_utf8_lossy(&output.stderr));
            figures.push((figure, began.elapsed().as_secs_f64() * 1000.0));
        }
        Ok(())
    }

    /// `phases` has the time that has led up to each checkpoint.
    fn time_figures(&self, phases: &[Duration]) -> Result<Figures> {
        let &[_, enqueue, run, _] = phases else { bail!("a contender must have four checkpoints") };
        let rate = |time: Duration| self.plan.tasks as f64 / time.as_secs_f64();
        Ok(if self.plan.scenario.has_backlog() {
            vec![(Figure::EnqueueRate, rate(enqueue)), (Figure::RunRate, rate(run))]
        } else if self.plan.scenario == Scenario::Queues {
            vec![(Figure::Seconds, enqueue.as_secs_f64())]
        } else {
            Vec::new()
        })
    }

    fn server_figures(&self, checkpoints: &[Usage]) -> Figures {
        let [began, enqueued, ran, stopped] = checkpoints else { return Vec::new() };
        let Plan { scenario, tasks, duration, .. } = self.plan;
        let mut figures = vec![(Figure::Connections, ran.connections)];
        if scenario == Scenario::Idle {
            figures.push((Figure::IdleCalls, (enqueued.calls - began.calls) / duration.as_secs_f64()));
            return figures;
        }

        // Closing the connections of a fleet is not a cost of its tasks.
        let end = if scenario.has_timetable() { enqueued } else { stopped };
        let per_task = |before: f64, after: f64| (after - before) / tasks as f64;
        let registrations = if scenario == Scenario::Queues { end.set_additions - began.set_additions } else { 0.0 };
        figures.push((Figure::Cpu, per_task(began.cpu_us, end.cpu_us)));
        figures.push((Figure::Calls, per_task(began.calls, end.calls + registrations)));
        for (figure, counts) in [
            (Figure::NetworkBytes, began.network_bytes.zip(end.network_bytes)),
            (Figure::Buffers, began.buffers.zip(end.buffers)),
            (Figure::WalBytes, began.wal_bytes.zip(end.wal_bytes)),
        ] {
            figures.extend(counts.map(|(before, after)| (figure, per_task(before, after))));
        }
        if scenario.has_backlog() {
            figures.extend([
                (Figure::EnqueueCpu, per_task(began.cpu_us, enqueued.cpu_us)),
                (Figure::RunCpu, per_task(enqueued.cpu_us, end.cpu_us)),
                (Figure::QueuedBytes, per_task(began.stored_bytes, enqueued.stored_bytes)),
                (Figure::FinishedBytes, per_task(began.stored_bytes, end.stored_bytes)),
            ]);
        }
        figures
    }
}

/// Installs BullMQ in a folder, and returns the path of its contender.
fn install_bullmq(folder: &Path) -> Result<String> {
    std::fs::create_dir_all(folder)?;
    std::fs::write(folder.join("package.json"), include_str!("../bullmq/package.json"))?;
    std::fs::write(folder.join("mixed.mjs"), include_str!("../bullmq/mixed.mjs"))?;
    let output = Command::new("npm").args(["install", "--ignore-scripts", "--no-audit"]).current_dir(folder).output();
    let output = output.context("the mixed scenario needs npm and Node.js for BullMQ; are they on the PATH?")?;
    ensure!(output.status.success(), "npm failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(folder.join("mixed.mjs").display().to_string())
}
