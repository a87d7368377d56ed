//! The process of a contender: it enqueues the tasks of a scenario and runs them.

mod mixed;
mod with_apalis;
mod with_dtq;

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Options;
use crate::scenario::Scenario;

/// The number of tasks that a producer passes to the library at once.
const BATCH: usize = 1024;
/// The time between two tasks in [`Scenario::Single`].
const INTERVAL: Duration = Duration::from_millis(5);
/// How long a new worker gets to become idle.
const WARM_UP: Duration = Duration::from_secs(1);
const TIME_LIMIT: Duration = Duration::from_secs(900);

/// The number of handlers that have run.
static RUNS: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Library {
    Dtq,
    Apalis,
}

/// What a scenario needs from a library.
trait Contender {
    /// Enqueues the tasks with these numbers.
    async fn enqueue(&mut self, numbers: Range<usize>) -> anyhow::Result<()>;

    /// Starts a worker.
    async fn start(&mut self) -> anyhow::Result<()>;

    /// Stops the worker after it has settled its tasks.
    async fn stop(self) -> anyhow::Result<()>;
}

#[tokio::main]
pub(crate) async fn run(
    options: &Options,
    library: Library,
    url: &str,
    scenario: Scenario,
    tasks: usize,
) -> anyhow::Result<()> {
    let concurrency = options.concurrency.map(usize::from);
    match library {
        Library::Dtq => {
            let dtq = with_dtq::Dtq::connect(url, scenario, tasks, concurrency).await?;
            if options.latencies { dtq.measure_first_starts(tasks).await } else { play(dtq, scenario, tasks).await }
        }
        Library::Apalis => play(with_apalis::Apalis::connect(url, concurrency).await?, scenario, tasks).await,
    }
}

async fn play(mut contender: impl Contender, scenario: Scenario, tasks: usize) -> anyhow::Result<()> {
    if !scenario.has_backlog() {
        contender.start().await?;
        sleep(WARM_UP).await;
    }
    checkpoint().await?;

    let began = Instant::now();
    let batch = if scenario.has_backlog() { BATCH } else { 1 };
    for first in (0..tasks).step_by(batch) {
        if scenario == Scenario::Single {
            sleep_until(began + INTERVAL * u32::try_from(first)?).await;
        }
        contender.enqueue(first..tasks.min(first + batch)).await?;
        if scenario == Scenario::Queues {
            wait_for_runs(first + 1, began).await?;
        }
    }
    checkpoint().await?;

    if scenario.has_backlog() {
        contender.start().await?;
    }
    wait_for_runs(tasks, began).await?;
    checkpoint().await?;

    contender.stop().await?;
    let runs = RUNS.load(Ordering::Relaxed);
    anyhow::ensure!(runs == tasks, "{tasks} tasks ran {runs} times");
    checkpoint().await
}

/// Waits until so many handlers have run. `began` is the start of the scenario.
async fn wait_for_runs(count: usize, began: Instant) -> anyhow::Result<()> {
    while RUNS.load(Ordering::Relaxed) < count {
        anyhow::ensure!(began.elapsed() < TIME_LIMIT, "not all tasks have run after {TIME_LIMIT:?}");
        sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Waits until the parent process has read the server's usage.
async fn checkpoint() -> anyhow::Result<()> {
    println!();
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    Ok(())
}

fn count_run() {
    RUNS.fetch_add(1, Ordering::Relaxed);
}

/// Returns the text that makes a payload 183 bytes long: `{"order":12345,"note":".."}`.
fn note() -> String {
    "x".repeat(158)
}
