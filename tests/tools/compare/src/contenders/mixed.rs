//! The tasks of the mixed scenario. bullmq/mixed.mjs has the same ones.

use std::ops::Range;
use std::time::Duration;

use dtq::{Client, Context, TaskError};

use super::{count_run, note};

/// So many tasks in a row include every kind.
const CHUNK: usize = 256;
const TENANTS: usize = 100;
const WORK: Duration = Duration::from_millis(5);

async fn work<T>(_arguments: T) {
    tokio::time::sleep(WORK).await;
    count_run();
}

#[dtq::task(queue = "high")]
async fn email(order: usize, note: String) {
    work((order, note)).await;
}

#[dtq::task(queue = "high")]
async fn push(order: usize, note: String) {
    work((order, note)).await;
}

#[dtq::task(queue = "high")]
async fn audit(order: usize, note: String) {
    work((order, note)).await;
}

#[dtq::task(queue = "high")]
async fn remind(order: usize, note: String) {
    work((order, note)).await;
}

#[dtq::task(queue = "high", unique = "order-{order}")]
async fn reindex(order: usize, note: String) {
    work((order, note)).await;
}

#[dtq::task(queue = "high")]
async fn invoice(order: usize, note: String) -> Result<String, TaskError> {
    work(note).await;
    Ok(format!("invoice {order}"))
}

#[dtq::task(queue = "high", group = "{tenant}")]
async fn export(tenant: usize, note: String) {
    work((tenant, note)).await;
}

#[dtq::task(queue = "high", backoff = fixed("100ms"))]
async fn webhook(ctx: &Context, order: usize, note: String) -> Result<(), TaskError> {
    if order % 40 == 19 && ctx.attempt() == 1 {
        tokio::time::sleep(WORK).await;
        return Err(TaskError::new("503"));
    }
    work(note).await;
    Ok(())
}

pub(super) async fn enqueue(client: &Client, numbers: Range<usize>) -> anyhow::Result<()> {
    for first in numbers.clone().step_by(CHUNK) {
        // Each kind has the tasks whose numbers are in a range, modulo 20.
        let calls = |own: Range<usize>| {
            (first..numbers.end.min(first + CHUNK))
                .filter(move |order| own.contains(&(order % 20)))
                .map(|order| (order, note()))
        };
        email::enqueue_many(calls(0..3)).on(client).await?;
        push::enqueue_many(calls(3..5)).on(client).await?;
        audit::enqueue_many(calls(5..7)).on(client).await?;
        invoice::enqueue_many(calls(7..10)).on(client).await?;
        remind::enqueue_many(calls(10..12)).delay(Duration::from_secs(1)).on(client).await?;
        reindex::enqueue_many(calls(12..15)).on(client).await?;
        export::enqueue_many(calls(15..19).map(|(order, note)| (order / 20 % TENANTS, note))).on(client).await?;
        webhook::enqueue_many(calls(19..20)).on(client).await?;
    }
    Ok(())
}
