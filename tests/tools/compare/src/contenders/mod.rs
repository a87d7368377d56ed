//! The process of a contender: it enqueues the tasks of a scenario and runs them.
//!
//! All producers and workers share this process, but each has its own connections. The process reaches four
//! checkpoints: before the first task, after the last enqueue, after the last run, and after the workers have stopped.

mod mixed;
mod timetable;
pub(crate) mod with_apalis;
mod with_awa;
mod with_dbos;
mod with_dtq;
pub(crate) mod with_graphile;
mod with_river;
mod with_table;

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::child::{self, checkpoint};
use crate::figure::Figure;
use crate::ledger::note;
use crate::scenario::Scenario;

/// The number of tasks that a producer passes to the library at once.
const BATCH: usize = 1024;
/// How many tasks each worker runs at once. This is dtq's default.
pub(crate) const CONCURRENCY: usize = 64;
/// How often the contenders poll that need to on Postgres.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the workers get to become idle, or to open their connections under load.
const WARM_UP: Duration = Duration::from_secs(3);
pub(crate) const WORKFLOW_STEPS: usize = 5;
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(900);
/// The time between two checkpoints of a soak.
pub(crate) const SOAK_INTERVAL: Duration = Duration::from_secs(30);

/// The number of handlers that have run.
static RUNS: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Library {
    #[value(skip)]
    Dtq,
    Apalis,
    Awa,
    Bullmq,
    Dbos,
    Graphile,
    River,
    /// A hand-written table with SKIP LOCKED
    Table,
}

impl Library {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Dtq => "dtq",
            Self::Apalis => "apalis",
            Self::Awa => "awa",
            Self::Bullmq => "BullMQ",
            Self::Dbos => "DBOS",
            Self::Graphile => "graphile_worker",
            Self::River => "River",
            Self::Table => "table",
        }
    }
}

/// What the process of a contender does.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) library: Library,
    pub(crate) url: String,
    pub(crate) scenario: Scenario,
    pub(crate) tasks: usize,
    pub(crate) workers: usize,
    pub(crate) queues: usize,
    pub(crate) concurrency: Option<usize>,
    /// In tasks per second.
    pub(crate) rate: usize,
    pub(crate) duration: Duration,
    pub(crate) latencies: bool,
}

/// What a scenario needs from a library: a producer or a worker with its own connections.
trait Endpoint: Sized + Send + Sync + 'static {
    /// False if the producers run the tasks.
    const NEEDS_WORKERS: bool = true;

    /// Also creates the tables if they are missing.
    async fn connect(plan: &Plan) -> Result<Self>;

    /// Enqueues the tasks with these numbers.
    fn enqueue(&self, numbers: Range<usize>) -> impl Future<Output = Result<()>> + Send;

    /// Runs tasks until it is stopped, and then settles those that it has.
    fn work(self, name: String, stop: CancellationToken) -> impl Future<Output = Result<()>> + Send;
}

/// The arguments of a task in the other libraries.
#[derive(Debug, Clone, Serialize, Deserialize, riverqueue::JobArgs)]
#[river(kind = "charge")]
struct Charge {
    order: usize,
    note: String,
}

impl Charge {
    fn new(order: usize) -> Self {
        Self { order, note: note() }
    }
}

#[tokio::main]
pub(crate) async fn run(plan: &Plan) -> Result<()> {
    match plan.library {
        Library::Dtq if plan.latencies => with_dtq::measure_first_starts(plan).await,
        Library::Dtq => play::<with_dtq::Dtq>(plan).await,
        Library::Apalis if plan.url.starts_with("redis:") => play::<with_apalis::OnRedis>(plan).await,
        Library::Apalis => play::<with_apalis::OnPostgres>(plan).await,
        Library::Awa => play::<with_awa::Awa>(plan).await,
        Library::Dbos => play::<with_dbos::Dbos>(plan).await,
        Library::Graphile => play::<with_graphile::Graphile>(plan).await,
        Library::River => play::<with_river::River>(plan).await,
        Library::Table => play::<with_table::Table>(plan).await,
        Library::Bullmq => bail!("BullMQ has its own program"),
    }
}

async fn play<E: Endpoint>(plan: &Plan) -> Result<()> {
    if plan.scenario.has_backlog() {
        return drain::<E>(plan).await;
    }
    let workers = Workers::start(if E::NEEDS_WORKERS { connect::<E>(plan).await? } else { Vec::new() }, E::work);
    match plan.scenario {
        Scenario::Idle => idle(plan).await?,
        Scenario::Queues => one_after_another(E::connect(plan).await?, plan).await?,
        Scenario::Soak => soak(E::connect(plan).await?, plan).await?,
        _ => timetable::run(connect::<E>(plan).await?, plan).await?,
    }
    checkpoint().await?;
    workers.stop().await?;
    checkpoint().await
}

async fn drain<E: Endpoint>(plan: &Plan) -> Result<()> {
    let producer = E::connect(plan).await?;
    let workers = connect::<E>(plan).await?;
    checkpoint().await?;
    enqueue_backlog(&producer, plan.tasks).await?;
    checkpoint().await?;

    let workers = Workers::start(workers, E::work);
    wait_until(|| runs() >= plan.tasks).await?;
    checkpoint().await?;
    workers.stop().await?;
    ensure!(runs() == plan.tasks, "{} tasks ran {} times", plan.tasks, runs());
    checkpoint().await
}

async fn enqueue_backlog(producer: &impl Endpoint, tasks: usize) -> Result<()> {
    for first in (0..tasks).step_by(BATCH) {
        producer.enqueue(first..tasks.min(first + BATCH)).await?;
    }
    Ok(())
}

async fn idle(plan: &Plan) -> Result<()> {
    sleep(WARM_UP).await;
    checkpoint().await?;
    sleep(plan.duration).await;
    checkpoint().await
}

async fn one_after_another(producer: impl Endpoint, plan: &Plan) -> Result<()> {
    sleep(WARM_UP).await;
    checkpoint().await?;
    for number in 0..plan.tasks {
        producer.enqueue(number..number + 1).await?;
        wait_until(|| runs() > number).await?;
    }
    checkpoint().await
}

/// Keeps a small backlog, and reports the rate at a further checkpoint after each interval.
async fn soak(producer: impl Endpoint, plan: &Plan) -> Result<()> {
    const BACKLOG: usize = 2000;
    const TASKS_PER_CALL: usize = 200;
    let began = Instant::now();
    let mut enqueued = 0;
    while began.elapsed() < plan.duration {
        checkpoint().await?;
        let (since, runs_before) = (Instant::now(), runs());
        while since.elapsed() < SOAK_INTERVAL {
            if enqueued as f64 > plan.rate as f64 * began.elapsed().as_secs_f64() || enqueued > runs() + BACKLOG {
                sleep(Duration::from_millis(5)).await;
            } else {
                producer.enqueue(enqueued..enqueued + TASKS_PER_CALL).await?;
                enqueued += TASKS_PER_CALL;
            }
        }
        report(Figure::RunRate, (runs() - runs_before) as f64 / since.elapsed().as_secs_f64());
    }
    Ok(())
}

/// Connects as many endpoints as the plan has workers.
async fn connect<E: Endpoint>(plan: &Plan) -> Result<Vec<E>> {
    let mut endpoints = Vec::new();
    for _ in 0..plan.workers {
        endpoints.push(E::connect(plan).await?);
    }
    Ok(endpoints)
}

pub(crate) struct Workers {
    running: JoinSet<()>,
    stop: CancellationToken,
}

impl Workers {
    /// Calls `work` for each endpoint, with its name and the token that stops it.
    pub(crate) fn start<E, F>(endpoints: Vec<E>, work: impl Fn(E, String, CancellationToken) -> F) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let mut workers = Self { running: JoinSet::new(), stop: CancellationToken::new() };
        for (number, endpoint) in endpoints.into_iter().enumerate() {
            let work = work(endpoint, format!("worker-{number}"), workers.stop.clone());
            workers.running.spawn(async {
                if let Err(error) = work.await {
                    eprintln!("a worker has failed: {error:#}");
                    std::process::exit(1);
                }
            });
        }
        workers
    }

    pub(crate) async fn stop(self) -> Result<()> {
        self.stop.cancel();
        tokio::time::timeout(TIME_LIMIT, self.running.join_all()).await?;
        Ok(())
    }
}

async fn wait_until(mut have_run: impl FnMut() -> bool) -> Result<()> {
    let began = Instant::now();
    while !have_run() {
        ensure!(began.elapsed() < TIME_LIMIT, "not all tasks have run after {TIME_LIMIT:?}");
        sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Sends a figure to the parent process.
fn report(figure: Figure, value: f64) {
    child::send((figure, value));
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// The body of the task with a number, in every library.
async fn handle(number: usize) {
    timetable::handle(number).await;
    count_run();
}

fn count_run() {
    RUNS.fetch_add(1, Ordering::Relaxed);
}

fn runs() -> usize {
    RUNS.load(Ordering::Relaxed)
}
