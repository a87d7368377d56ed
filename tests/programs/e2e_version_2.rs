//! The next version of `e2e_version_1`, for tests of a rolling deployment.

use std::path::PathBuf;
use std::time::Duration;

use dtq::prelude::*;

#[dtq::task]
async fn greet(name: String, #[arg(default)] politely: bool) -> String {
    if politely { format!("2: good evening, {name}") } else { format!("2: hello {name}") }
}

/// Tasks stored by the earlier version cannot run: this is a mistake in the new version.
#[dtq::task]
async fn weigh(grams: u64, scale: String) -> String {
    format!("{grams} g by {scale}")
}

#[dtq::task(aliases = ["old_name"])]
async fn new_name(n: u64) -> u64 {
    n + 100
}

#[dtq::task(removed = ["quality"])]
async fn shrink(photo: u64) -> String {
    format!("2: {photo}")
}

/// A new task.
#[dtq::task]
async fn added(n: u64) -> u64 {
    n
}

/// Fails once, and returns the attempt that succeeds.
#[dtq::task(max_attempts = 2, backoff = fixed("100ms"))]
async fn fails_once(ctx: &Context) -> Result<u32, TaskError> {
    if ctx.attempt() == 1 { Err(TaskError::new("once")) } else { Ok(ctx.attempt()) }
}

/// Waits for a file, and returns the attempt that succeeds.
#[dtq::task(max_attempts = 2)]
async fn waits_for(ctx: &Context, file: PathBuf) -> std::io::Result<u32> {
    std::fs::write(file.with_extension(format!("attempt-{}", ctx.attempt())), "")?;
    while !file.exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(ctx.attempt())
}

/// A new schedule.
#[dtq::task(every = "1s", missed = "all")]
async fn new_schedule() {}

#[dtq::task]
async fn report_journey(_failed: FailedTask<journey>) {}

#[dtq::task(on_failure = report_journey)]
async fn journey(flow: &Flow, photo: u64) -> Result<u64, TaskError> {
    flow.deprecate_patch("earlier");
    let small = flow.run(shrink::enqueue(photo));
    flow.run(greet::enqueue("you".into(), true)).await?;
    small.await?;
    if flow.patched("added") {
        flow.run(added::enqueue(photo)).await?;
    }
    flow.signal(Signal::<()>::new("go")).await;
    Ok(flow.run(new_name::enqueue(photo)).await?)
}

#[dtq::task(unique)]
async fn index(#[arg(alias = "page")] _number: u64) {}

#[dtq::task(idempotency_key = "bill-{order}")]
async fn bill(_order: u64) {}

#[derive(serde::Serialize, serde::Deserialize)]
enum Format {
    Png,
    Avif,
}

#[dtq::task(max_attempts = 1)]
async fn convert(_format: Format) {}

#[dtq::task(batch(size = 10, wait = "10ms"))]
async fn convert_all(#[each] _format: Vec<Format>) {}

#[dtq::task]
async fn publish(_flow: &Flow, _format: Format) {}

#[dtq::main]
async fn main() {}
