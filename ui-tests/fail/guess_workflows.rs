#![allow(unused_variables)]
use dtq::prelude::*;
use std::time::Duration;

#[dtq::activity]
async fn charge(order: u64) {}

#[dtq::workflow]
async fn checkout(order: u64) {}

#[dtq::task]
async fn buy(order: u64) -> Result<(), TaskError> {
    let payment = charge::enqueue(order).priority(9).await?;
    payment.result(Duration::from_secs(60)).await?;
    Ok(())
}

struct WorkflowContext;

#[dtq::task]
async fn approve(_ctx: &WorkflowContext) {}

fn main() {}
