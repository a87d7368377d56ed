//! Enqueues one task, and runs a worker with the command line.

#[dtq::task]
async fn charge(order: u64) {
    println!("order {order}");
}

#[dtq::main]
async fn main() -> Result<(), dtq::BoxError> {
    charge::enqueue(17).await?;
    Ok(())
}
