//! Tasks that write their name to the ledger when they have done their work.

use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dtq::prelude::*;
use serde::{Deserialize, Serialize};

/// Longer than a recording and its first check together.
pub(crate) const LONG: Duration = Duration::from_secs(2 * 3600);

/// The number of tasks that run until the worker is killed.
pub(crate) static HANGING: AtomicU64 = AtomicU64::new(0);

/// What a task does while the store is being filled. Later, it succeeds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Act {
    Succeeds,
    Hangs,
    Retries,
    Dies,
}

pub(crate) fn write_to_ledger(line: &str) {
    let mut ledger = std::fs::File::options().create(true).append(true).open("ledger").expect("open the ledger");
    ledger.write_all(format!("{line}\n").as_bytes()).expect("write to the ledger");
}

pub(crate) async fn perform(name: &str, act: Act) -> Result<String, TaskError> {
    let is_filling = std::env::var("STAGE").is_ok_and(|stage| stage == "fill");
    match if is_filling { act } else { Act::Succeeds } {
        Act::Succeeds => write_to_ledger(name),
        Act::Hangs => {
            HANGING.fetch_add(1, Ordering::SeqCst);
            return std::future::pending().await;
        }
        Act::Retries => return Err(format!("{name} must wait").into()),
        Act::Dies => return Err(TaskError::permanent(format!("{name} is broken"))),
    }
    Ok(format!("result of {name}"))
}

#[dtq::task(backoff = fixed("2h"), timeout = "1d")]
pub(crate) async fn work(ctx: &Context, name: String, act: Act) -> Result<String, TaskError> {
    ctx.log(format!("{name} begins"));
    ctx.log("a second line, with \"quotes\" and é");
    ctx.progress(0.5, "half");
    ctx.flush().await?;
    perform(&name, act).await
}

#[dtq::task(on_failure = alert)]
pub(crate) async fn watched(name: String, act: Act) -> Result<String, TaskError> {
    perform(&name, act).await
}

#[dtq::task]
async fn alert(failed: FailedTask<watched>) {
    write_to_ledger(&format!("alert about {}", failed.args.name));
}

#[dtq::task]
pub(crate) async fn resumes(ctx: &Context) -> Result<String, TaskError> {
    let result = ctx.once_shared("charge", 12 * LONG, || perform("once", Act::Succeeds)).await?;
    let checkpoint = ctx.last_checkpoint::<u32>()?;
    ctx.checkpoint(&7)?;
    ctx.flush().await?;
    perform(&format!("resumed from {checkpoint:?} with the {result}"), Act::Hangs).await
}

#[dtq::task(group = "{line}", ordered(on_dead_letter = "hold"))]
pub(crate) async fn in_order(line: String, place: u32, act: Act) -> Result<String, TaskError> {
    perform(&format!("{line} {place}"), act).await
}

#[dtq::task(unique = "{user}")]
pub(crate) async fn unique(user: u32, version: u32) -> Result<String, TaskError> {
    perform(&format!("unique {user}, version {version}"), Act::Hangs).await
}

#[dtq::task(debounce(key = "{user}", wait = "2h"))]
pub(crate) async fn debounced(user: u32, version: u32) {
    write_to_ledger(&format!("debounced {user}, version {version}"));
}

#[dtq::task(batch(size = 2, wait = "1s"))]
pub(crate) async fn batched(#[each] numbers: Vec<u32>) -> Result<(), TaskError> {
    HANGING.fetch_add(numbers.len() as u64 - 1, Ordering::SeqCst);
    for number in numbers {
        perform(&format!("batched {number}"), Act::Hangs).await?;
    }
    Ok(())
}

#[dtq::task(idempotency_key = "{name}")]
pub(crate) async fn keyed(name: String, padding: String) -> String {
    write_to_ledger(&name);
    padding
}

#[dtq::task]
pub(crate) async fn with_secret(token: Secret<String>) -> Secret<String> {
    write_to_ledger(&format!("secret {}", token.expose()));
    token
}

#[dtq::task(queue = "limited", group = "{tenant}", group_concurrency = 1, rate = "100/s")]
pub(crate) async fn limited(tenant: String, place: u32, act: Act) -> Result<String, TaskError> {
    perform(&format!("{tenant} {place}"), act).await
}

#[dtq::task(queue = "paused")]
pub(crate) async fn in_paused_queue(name: String) {
    write_to_ledger(&name);
}

#[dtq::task(cron = "0 2 * * *", overlap = "skip")]
async fn nightly() {
    write_to_ledger("declared schedule");
}

#[dtq::task]
pub(crate) async fn numbered(number: u64) {
    write_to_ledger(&format!("task {number}"));
}

#[dtq::task(retention = "1d")]
pub(crate) async fn nothing(number: u64) -> u64 {
    number
}
