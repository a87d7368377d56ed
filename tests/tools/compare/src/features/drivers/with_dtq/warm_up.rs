//! Runs a few tasks of each basic kind in a queue of their own.
//!
//! Postgres compiles dtq's functions once for each connection. In a small case, that cost would hide how the cost of an
//! item grows with the size.

use anyhow::Result;
use dtq::prelude::*;
use dtq::{Worker, WorkerConfig};

use crate::features::drivers::until;

const QUEUE: &str = "warm-up";
const TASKS: usize = 200;

#[dtq::task(queue = QUEUE, backoff = fixed("1ms"))]
async fn warm_up_task(ctx: &Context, number: usize) -> Result<(), TaskError> {
    if number.is_multiple_of(20) && ctx.attempt() == 1 { Err(TaskError::new("not yet")) } else { Ok(()) }
}

#[dtq::task(inline)]
async fn warm_up_step() {}

#[dtq::task(queue = QUEUE)]
async fn warm_up_workflow(flow: &Flow, number: usize) -> Result<(), TaskError> {
    flow.run(warm_up_step::enqueue()).await?;
    Ok(flow.run(warm_up_task::enqueue(number)).await?)
}

pub(super) async fn run(client: &Client) -> Result<()> {
    let mut app = App::new();
    app.only_registered().register::<warm_up_task>().register::<warm_up_step>().register::<warm_up_workflow>();
    warm_up_task::enqueue_many(0..TASKS).on(client).await?;
    warm_up_workflow::enqueue_many(0..TASKS / 20).on(client).await?;
    let worker = Worker::new(client.clone(), app, WorkerConfig::new().queues([QUEUE.parse()?]))?.start().await?;
    let finished = until(async || Ok(client.queue(QUEUE).stats().await?.unfinished() == 0)).await;
    worker.stop().await;
    finished
}
