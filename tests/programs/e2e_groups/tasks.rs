//! The tasks of the program, which `it/program/groups` enqueues. They append reports to a file in the folder
//! `E2E_FOLDER`.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use dtq::prelude::*;
use serde::{Deserialize, Serialize};

/// What a call does.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Act {
    Succeed,
    WaitForRelease,
    FailUntilRelease,
    RefuseUntilRelease,
}

#[dtq::task(queue = "groups", group = "{tenant}")]
pub(crate) async fn in_turn(tenant: u64) -> u64 {
    tenant
}

/// Reports its start and its end, and returns its attempt.
#[dtq::task(queue = "groups", group = "{tenant}", group_concurrency = 1, concurrency = 2, backoff = fixed("1ms"))]
pub(crate) async fn one_per_tenant(ctx: &Context, tenant: u64, act: Act) -> Result<u32, TaskError> {
    report(&format!("started {tenant}"))?;
    match act {
        Act::WaitForRelease => released().await,
        Act::FailUntilRelease if !is_released() => return Err(TaskError::new("not yet")),
        Act::RefuseUntilRelease if !is_released() => {
            return Err(TaskError::rate_limited(Duration::from_secs(3600), "429"));
        }
        _ => {}
    }
    report(&format!("ended {tenant}"))?;
    Ok(ctx.attempt())
}

#[dtq::task(queue = "groups")]
pub(crate) async fn step_of_tenant(flow: &Flow, tenant: u64) -> Result<u32, TaskError> {
    Ok(flow.run(one_per_tenant::enqueue(tenant, Act::Succeed)).await?)
}

/// Fails, because the record of a failed attempt has the time of its claim.
#[dtq::task(
    queue = "groups",
    group = "{tenant}",
    group_rate = "20/s, burst 3",
    rate = "50/s, burst 3",
    max_attempts = 2,
    backoff = fixed("1ms")
)]
pub(crate) async fn at_two_rates(tenant: u64) -> Result<(), TaskError> {
    Err(TaskError::new(format!("tenant {tenant} fails")))
}

/// The same after the release.
#[dtq::task(queue = "groups", group = "{tenant}", group_rate = "30/m", group_concurrency = 1, max_attempts = 1)]
pub(crate) async fn at_a_slow_rate(tenant: u64) -> Result<(), TaskError> {
    released().await;
    at_two_rates(tenant).await
}

#[dtq::task(queue = "groups", debounce(key = "{user}", wait = "50ms"))]
pub(crate) async fn last_version(user: u64, version: u64) -> std::io::Result<()> {
    report(&format!("user {user}, version {version}"))?;
    released().await;
    Ok(())
}

#[dtq::task(queue = "groups", batch(size = 6, wait = "1h"))]
pub(crate) async fn six_documents(#[each] documents: Vec<u32>) -> std::io::Result<()> {
    report(&format!("{} documents", documents.len()))
}

#[dtq::task(queue = "groups", batch(size = 500, wait = "50ms"), max_attempts = 4, backoff = fixed("1ms"))]
pub(crate) async fn many_documents(#[each] documents: Vec<u32>) -> Result<(), TaskError> {
    if documents.contains(&13) { Err("13 is no document".into()) } else { Ok(()) }
}

fn file(name: &str) -> PathBuf {
    PathBuf::from(std::env::var_os("E2E_FOLDER").unwrap_or_default()).join(name)
}

fn is_released() -> bool {
    file("release").exists()
}

async fn released() {
    while !is_released() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn report(line: &str) -> std::io::Result<()> {
    let mut reports = std::fs::OpenOptions::new().create(true).append(true).open(file("reports"))?;
    reports.write_all(format!("{line}\n").as_bytes())
}
