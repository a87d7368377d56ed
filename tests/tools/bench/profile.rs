//! Runs one step of the hot path for a profiler: the instructions of the client or worker for each task.
//!
//! The cost of a task is the difference of two runs of different length, divided by the difference of their lengths.
//! Another process prepares each step, so the profiler does not count it. The program uses one thread, so the counts
//! hardly vary.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use dtq::types::QueueName;
use dtq::{App, Client, Worker, WorkerConfig};
use tokio::sync::Notify;

use crate::options::Args;
use crate::setting::{self, Setting};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Step {
    /// Enqueue them one by one
    Single,
    /// Enqueue them in batches
    Batch,
    /// Run them
    Drain,
}

/// The number of tasks that have not run yet. As `#[state]`, it would be needed by the workers of every phase.
static LEFT: AtomicUsize = AtomicUsize::new(0);
static NONE_LEFT: Notify = Notify::const_new();

#[dtq::task(queue = "profile", retention = "0s")]
async fn profiled(n: usize, padding: String) {
    let _ = (n, padding);
    if LEFT.fetch_sub(1, Ordering::AcqRel) == 1 {
        NONE_LEFT.notify_one();
    }
}

/// Runs a step on a new store, or on that of the process which has started this one.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(step: Step, args: &Args, place: Option<&str>) -> anyhow::Result<()> {
    let mut own_store = None;
    let place = match place {
        Some(place) => place.to_owned(),
        None => own_store.insert(Setting::new(args)?).place(),
    };
    let client = setting::connect(args, &place)?;
    match step {
        Step::Single => {
            for n in 0..args.tasks {
                profiled::enqueue(n, padding(args)).on(&client).await?;
            }
        }
        Step::Batch => {
            profiled::enqueue_many((0..args.tasks).map(|n| (n, padding(args)))).on(&client).await?;
        }
        Step::Drain => {
            fill(args, &place)?;
            drain(client, args).await?;
        }
    }
    println!("{step:?}: {} tasks of {} bytes", args.tasks, args.payload);
    Ok(())
}

/// Padding, so that the arguments have the requested size with a number of five digits.
fn padding(args: &Args) -> String {
    "x".repeat(args.payload.saturating_sub(r#"{"n":12345,"padding":""}"#.len()))
}

/// Enqueues the tasks in another process.
fn fill(args: &Args, place: &str) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("find this program")?;
    let tasks = args.tasks.to_string();
    let payload = args.payload.to_string();
    let mut fill = Command::new(program);
    fill.args([
        "--profile",
        "batch",
        "--store",
        args.store.name(),
        "--tasks",
        &tasks,
        "--payload",
        &payload,
        "--part",
        place,
    ])
    .stdout(Stdio::null());
    ensure!(fill.status()?.success(), "the tasks could not be enqueued");
    Ok(())
}

async fn drain(client: Client, args: &Args) -> anyhow::Result<()> {
    LEFT.store(args.tasks, Ordering::Release);
    let mut app = App::new();
    app.register::<profiled>().only_registered();
    let config = WorkerConfig::new().concurrency(args.concurrency).queues([QueueName::new("profile")?]);
    let worker = Worker::new(client, app, config)?.start().await?;
    NONE_LEFT.notified().await;
    ensure!(worker.stop().await.drained, "the worker was not drained");
    Ok(())
}
