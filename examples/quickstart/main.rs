//! A complete program: one task for each file in a folder, one that fails twice, one that fails permanently, and one
//! that writes a report.
//!
//! `cargo run --example quickstart [-- FOLDER]`. Set `DTQ_URL=redis://127.0.0.1:6379` to run it on Redis.

#![allow(clippy::print_stdout, reason = "the example prints its results")]

mod summary;
mod tasks;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use dtq::prelude::*;
use dtq::types::Record;
use dtq::{ResultError, RunningWorker, Worker, WorkerConfig};
use indicatif::{ProgressBar, ProgressStyle};
use walkdir::WalkDir;

use summary::Summary;
use tasks::{ChunkSize, FileInfo, digest, flaky, hopeless, report};

/// Long enough for the slowest disk; the retries take about half a second.
const TIMEOUT: Duration = Duration::from_secs(300);

/// How many files the report lists.
const LARGEST: usize = 5;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let base = std::env::args_os().nth(1).map_or_else(|| PathBuf::from("."), PathBuf::from);
    anyhow::ensure!(base.is_dir(), "usage: quickstart [FOLDER]; {} is not a folder", base.display());
    let base = base.canonicalize().with_context(|| format!("the folder {} cannot be read", base.display()))?;
    let client = Client::current()?;
    let worker = start_worker(&client).await?;
    let began = Instant::now();

    let files = files_under(&base);
    println!("{} files under {}", files.len(), base.display());
    let digests = digest::enqueue_many(files).await?;
    let flaky = flaky::enqueue(2).await?;
    let hopeless = hopeless::enqueue("a parcel without an address".into()).await?;

    let bar = progress_bar(digests.len() as u64 + 2);
    let mut infos: Vec<FileInfo> = Vec::new();
    let mut failed: Vec<Record> = Vec::new();
    for handle in &digests {
        match handle.result(TIMEOUT).await {
            Ok(info) => infos.push(info),
            // The file could not be read, so its task is a dead letter now.
            Err(ResultError::NotSucceeded { .. }) => failed.extend(handle.record().await?),
            Err(error) => return Err(error.into()),
        }
        bar.inc(1);
    }
    let attempts = flaky.result(TIMEOUT).await?;
    bar.inc(1);
    // This task becomes a dead letter, and its handle returns the error.
    let error = hopeless.result(TIMEOUT).await.err().context("the hopeless task succeeded unexpectedly")?;
    failed.extend(hopeless.record().await?);
    bar.inc(1);
    bar.finish_and_clear();

    infos.sort_by_key(|info| std::cmp::Reverse(info.bytes));
    let bytes = infos.iter().map(|info| info.bytes).sum();
    let read = infos.len();
    infos.truncate(LARGEST);
    let largest = report::enqueue(infos).await?.result(TIMEOUT).await?;
    let elapsed = began.elapsed();
    worker.stop().await;

    // One task per file, plus the flaky task, the hopeless task and the report.
    let enqueued = digests.len() + 3;
    let succeeded = read + 2;
    Summary { enqueued, succeeded, failed, elapsed, bytes, largest, attempts, error }.print()
}

async fn start_worker(client: &Client) -> anyhow::Result<RunningWorker> {
    let mut app = App::new();
    app.state(ChunkSize(64 * 1024));
    let config = WorkerConfig::new().concurrency(std::thread::available_parallelism()?.get() * 4);
    Ok(Worker::new(client.clone(), app, config)?.start().await?)
}

/// Returns the files under `base`, sorted. The paths are absolute, because a worker in another process may run the
/// task. Skips build output, version control, the store's own file, and names that are not Unicode (arguments are
/// JSON).
fn files_under(base: &Path) -> Vec<PathBuf> {
    let skipped = |name: &str| matches!(name, "target" | ".git" | "node_modules") || name.starts_with("dtq.db");
    let walk = WalkDir::new(base).sort_by_file_name().into_iter();
    walk.filter_entry(|entry| entry.depth() == 0 || !entry.file_name().to_str().is_some_and(skipped))
        .filter_map(Result::ok)
        .filter(|entry| entry.file_type().is_file() && entry.path().to_str().is_some())
        .map(walkdir::DirEntry::into_path)
        .collect()
}

fn progress_bar(length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} {per_sec} {elapsed}");
    ProgressBar::new(length).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
