#![allow(unused_variables)]
use dtq::prelude::*;
use std::time::Duration;

#[dtq::task]
async fn charge(order: u64) {}

#[dtq::task]
async fn fetch(ctx: &Context) -> Result<(), TaskError> {
    let _url = ctx.state::<String>();
    let _approved: bool = ctx.wait_for_signal("approved").await?;
    let _day = ctx.scheduled_at();
    Err(TaskError::retry_after(Duration::from_secs(1), "429"))
}

#[dtq::task]
async fn checkout(flow: &Flow) -> Result<(), TaskError> {
    flow.execute_activity(charge::enqueue(1)).await?;
    flow.wait_for_signal::<bool>("approved");
    Ok(())
}

async fn produce(tx: &mut ()) -> Result<(), TaskError> {
    charge::enqueue_tx(tx, 1).await?;
    Ok(())
}

async fn produce_like_celery() {
    charge::delay(1).await;
}

fn approve(id: &str) {
    checkout::handle(id);
}

async fn work(worker: dtq::Worker) {
    worker.run().await;
}

fn test(_: &TestHarness) {}

fn test_with_import() {
    let _harness = dtq::testing::TestHarness::new();
}

fn main() {}
