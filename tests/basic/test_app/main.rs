//! `#[dtq::test]` and `TestApp` in a user's tests.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod clock;
mod config;
mod inline;
#[cfg(feature = "standard")]
mod interruptions;
mod isolation;
mod limits;
mod messages;
mod middleware;
mod periods;
mod refused_options;
mod running;
#[cfg(feature = "standard")]
mod snapshot;

use std::panic::{AssertUnwindSafe, catch_unwind};

use dtq::prelude::*;

/// Shared state.
struct Rates(Vec<u64>);

#[dtq::task(
    name = "testing_charge",
    aliases = ["testing_bill"],
    queue = "testing",
    max_attempts = 3,
    backoff = fixed("10s")
)]
async fn charge(ctx: &Context, #[state] rates: &Rates, order: u64, cents: u64) -> Result<u64, TaskError> {
    match cents {
        0 => Err(TaskError::permanent("nothing to charge")),
        13 => Err(TaskError::new(format!("declined at attempt {}", ctx.attempt()))),
        // Not before the second attempt.
        26 if ctx.attempt() == 1 => Err(TaskError::new("declined once")),
        _ => Ok(order + cents * rates.0[0]),
    }
}

/// Enqueues another task and waits for it.
#[dtq::task(name = "testing_order")]
async fn order(number: u64) -> Result<u64, TaskError> {
    charge_and_wait(number).await
}

/// The macro refuses this in the task's own function.
async fn charge_and_wait(number: u64) -> Result<u64, TaskError> {
    let charged = charge::enqueue(number, 1).await?;
    Ok(charged.result(std::time::Duration::from_secs(30)).await?)
}

/// A plain function.
#[dtq::task(name = "testing_shout")]
fn shout(text: String) -> String {
    text.to_uppercase()
}

/// The message of a failed assertion.
fn said<T>(assertion: impl FnOnce() -> T) -> String {
    let panic = catch_unwind(AssertUnwindSafe(|| drop(assertion()))).unwrap_err();
    *panic.downcast::<String>().unwrap()
}

fn with_rates(t: &TestApp) {
    t.state(Rates(vec![2]));
}
