use std::time::Duration;

use dtq::prelude::*;

#[dtq::task]
async fn charge(order: u64) -> String {
    order.to_string()
}

async fn no_await() -> Result<(), TaskError> {
    charge::enqueue(17)?;
    Ok(())
}

async fn result_of_a_call() -> Result<String, TaskError> {
    Ok(charge::enqueue(17).result(Duration::from_secs(5)).await?)
}

async fn handle_for_result() -> Result<String, TaskError> {
    let receipt: String = charge::enqueue(17).await?;
    Ok(receipt)
}

fn main() {}
