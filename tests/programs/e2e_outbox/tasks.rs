//! The tasks of the outbox tests, which the tests and their worker program share.

use std::time::Duration;

use dtq::outbox;
use dtq::prelude::*;
use sqlx::AnyPool;

/// Is stored and never run, because no worker of the tests reads its queue.
#[dtq::task(queue = "stored")]
pub(crate) async fn numbered(producer: u32, number: u32) {
    let _ = (producer, number);
}

/// Adds to the balance once, and enqueues a task in the same transaction. `dies` names when the first attempt aborts
/// its worker.
#[dtq::task]
pub(crate) async fn credit(
    ctx: &Context,
    #[state] pool: &AnyPool,
    order: u32,
    dies: String,
) -> Result<bool, TaskError> {
    let die = |moment| {
        if ctx.attempt() == 1 && dies == moment {
            std::process::abort();
        }
    };
    let mut tx = pool.begin().await?;
    let is_first = outbox::first_time(&mut tx, format!("credit-{order}"), Duration::from_secs(3600)).await?;
    if is_first {
        sqlx::query("INSERT INTO credits VALUES ($1)").bind(i64::from(order)).execute(&mut *tx).await?;
        numbered::enqueue(0, order).via_outbox(&mut tx).await?;
    }
    die("before the commit");
    tx.commit().await?;
    die("after the commit");
    Ok(is_first)
}
