//! Thousands of simulated workers on one queue of a real store: idle, lightly loaded, busy, and after a crash of some.

mod worker;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use dtq::types::{NewTask, QueueName};
use dtq::{Client, WorkerConfig};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Span, Spent};
use crate::ledger::Ledger;
use crate::options::Args;
use crate::report::{Line, percentile};
use crate::setting::Setting;
use worker::{Fleet, Observed, Simulated, TASK_TIME};

/// The stages, each with the percentage of the workers that are busy.
const STAGES: [(&str, usize); 3] = [("sim-idle", 0), ("sim-light", 10), ("sim-busy", 90)];
/// A stage lasts this many times [`TASK_TIME`]. The last round is measured.
const ROUNDS: usize = 3;
/// So many workers share a client, so that 10,000 fit into a limit of 1,024 open files.
const PER_CLIENT: usize = 25;

pub(super) async fn run(args: &Args, setting: &Setting) -> anyhow::Result<Vec<Line>> {
    let stages = STAGES.map(|(name, percent)| (name, args.workers * percent / 100));
    let ledger = Ledger::new(stages.iter().map(|(_, tasks)| tasks * ROUNDS).sum());
    let fleet = Arc::new(Fleet { config: WorkerConfig::new(), ledger, observed: Default::default() });
    let mut running = JoinSet::new();
    let mut workers = Vec::new();
    let mut client = setting.client()?;
    for n in 1..=args.workers {
        let worker = Arc::new(Simulated::new(fleet.clone(), client.clone(), QueueName::default()));
        // Each is at another point of its intervals.
        let delay = (fleet.config.poll * 2).mul_f64(fastrand::f64());
        workers.push((worker.clone(), running.spawn(worker.run(delay))));
        if n % PER_CLIENT == 0 {
            client = setting.client()?;
        }
    }

    let mut lines = Vec::new();
    let mut next = 0;
    for (name, tasks) in stages {
        for round in 1..=ROUNDS {
            *fleet.observed() = Observed::default();
            let span = Span::begin(setting)?;
            enqueue_evenly(&client, next..next + tasks).await?;
            next += tasks;
            if let Some(failed) = running.try_join_next() {
                failed??;
            }
            if round == ROUNDS {
                let observed = std::mem::take(&mut *fleet.observed());
                lines.push(line(name, args, &span.end(setting)?, observed));
            }
        }
    }
    let mut shares: Vec<_> = workers.iter().map(|(worker, _)| worker.started_tasks.load(Relaxed) as f64).collect();
    shares.sort_by(f64::total_cmp);

    let crash = Instant::now();
    let busy = workers.iter().filter(|(worker, _)| worker.is_busy.load(Relaxed));
    busy.take(args.workers.div_ceil(100)).for_each(|(_, task)| task.abort());
    fleet.ledger.all_ran().await;
    let recovery: Vec<_> = fleet.observed().reclaimed.iter().map(|at| (*at - crash).as_secs_f64() * 1e3).collect();
    let crashed = Line::new("sim-crash", args, recovery.len(), crash.elapsed()).with_percentiles(&recovery);

    let asked = Instant::now();
    let listed = client.workers().await?.len();
    let all = Line::new("sim-workers", args, 0, asked.elapsed())
        .with("listed_workers", listed as f64)
        .with("tasks_per_worker_min", percentile(&shares, 0.0))
        .with("tasks_per_worker_p50", percentile(&shares, 0.5))
        .with("tasks_per_worker_max", percentile(&shares, 1.0));
    lines.extend([crashed.reconciled(fleet.ledger.reconcile()), all]);
    running.shutdown().await;
    Ok(lines)
}

/// Enqueues the tasks with these numbers over [`TASK_TIME`].
async fn enqueue_evenly(client: &Client, numbers: Range<usize>) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut next = numbers.start;
    let mut share = 0.0;
    while share < 1.0 {
        sleep(Duration::from_millis(10)).await;
        share = began.elapsed().div_duration_f64(TASK_TIME).min(1.0);
        let due = numbers.start + (numbers.len() as f64 * share) as usize;
        let tasks = (next..due).map(|n| NewTask::new(QueueName::default(), "simulated", n.to_string()));
        for reply in client.enqueue_raw(tasks.collect()).await? {
            reply?;
        }
        next = due;
    }
    Ok(())
}

fn line(name: &'static str, args: &Args, spent: &Spent, mut observed: Observed) -> Line {
    let seconds = spent.time.as_secs_f64();
    observed.pickups_ms.sort_by(f64::total_cmp);
    observed.heartbeats_ms.sort_by(f64::total_cmp);
    Line::new(name, args, observed.pickups_ms.len(), spent.time)
        .with_percentiles(&observed.pickups_ms)
        .with("claims_per_second", observed.claims as f64 / seconds)
        .with("heartbeats_per_second", observed.heartbeats_ms.len() as f64 / seconds)
        .with("heartbeat_max_ms", percentile(&observed.heartbeats_ms, 1.0))
        .with("reclaimed", observed.reclaimed.len() as f64)
        .with("server_cores", spent.cpu_us.map(|us| us / 1e6 / seconds))
}
