//! Order fulfilment as a workflow: payment, approval, delivery, refund. `cargo test --example workflow` runs its tests.
//!
//! `cargo run --example workflow` starts two orders and a worker. The second order waits for an approval:
//!
//! `cargo run --example workflow -- get --key order-18 --queue orders`, then
//! `cargo run --example workflow -- signal send ID approved '{"by":"ann"}'`, or `-- cancel ID` for a refund.

#![allow(clippy::print_stdout, reason = "the example prints its results")]

mod tasks;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests;

use dtq::prelude::*;
use tasks::fulfill;

#[dtq::main]
async fn main() -> anyhow::Result<()> {
    for (order, cents) in [(17, 500), (18, 500_000)] {
        // If the program runs again, the idempotency key finds the existing orders.
        match fulfill::enqueue(order, cents).await {
            Ok(handle) => println!("order {order}: {}", handle.id()),
            Err(EnqueueError::NotSucceeded { id, .. }) => println!("order {order} has failed: {id}"),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
