//! Monthly billing as a workflow that runs indefinitely. `cargo test --example subscription` bills a customer for ten
//! years.
//!
//! `cargo run --example subscription` subscribes user 17, requests an upgrade for next month, and starts a worker. Then
//! try:
//!
//! - `cargo run --example subscription -- get --key 17`, which shows the id and the history
//! - `cargo run --example subscription -- signal send ID change-plan '"basic"'`
//! - `cargo run --example subscription -- cancel ID`, which refunds the rest of the month

#![allow(clippy::print_stdout, reason = "the example prints its results")]

mod tasks;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests;

use tasks::{CHANGE_PLAN, Plan, subscription};

#[dtq::main]
async fn main() -> anyhow::Result<()> {
    let handle = subscription::enqueue(17, 1, Plan::Basic).await?;
    if handle.is_duplicate() {
        println!("user 17 has subscribed before: {}", handle.id());
    }
    // With its key, the workflow gets this signal once, however often the program runs.
    handle.signal(CHANGE_PLAN, Plan::Team).idempotency_key("upgrade-1").await?;
    Ok(())
}
