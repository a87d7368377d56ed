//! A worker program whose tasks have schedules. Each attempt appends its task's id to a file in the folder
//! `E2E_FOLDER`.

use std::io::Write;
use std::path::PathBuf;

use dtq::prelude::*;

/// Every second, with all missed runs.
#[dtq::task(every = "1s", missed = "all")]
async fn ticks(ctx: &Context, #[arg(default)] _unused: u32) -> std::io::Result<()> {
    let folder = PathBuf::from(std::env::var_os("E2E_FOLDER").unwrap_or_default());
    let mut reports = std::fs::OpenOptions::new().create(true).append(true).open(folder.join("reports"))?;
    // One write for each line, because several processes write to the file.
    reports.write_all(format!("{}\n", ctx.task_id()).as_bytes())
}

/// Never while a test runs.
#[dtq::task(cron = "30 2 29 2 *", tz = "Europe/Berlin", queue = "seldom")]
async fn seldom() {}

#[dtq::main]
async fn main() {}
