use std::time::Duration;

use dtq::prelude::*;

async fn pay(order: u64) -> Result<String, std::io::Error> {
    Ok(order.to_string())
}

#[dtq::task]
async fn charge(ctx: &Context, order: u64) -> Result<String, TaskError> {
    ctx.once("charge", Duration::from_secs(60), || pay(order)).await
}

fn main() {}
