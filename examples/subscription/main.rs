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

use dtq::prelude::*;
use tasks::{CHANGE_PLAN, Plan, subscription};

#[dtq::main]
async fn main() -> anyhow::Result<()> {
    match subscription::enqueue(17, 1, Plan::Basic).await {
        Ok(ended) if ended.is_duplicate() => println!("the subscription of user 17 has ended: {}", ended.id()),
        Ok(_) => subscription::by_key("17").signal(CHANGE_PLAN, Plan::Team).await?,
        Err(EnqueueError::InProgress { id, .. }) => println!("user 17 is already subscribed: {id}"),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
