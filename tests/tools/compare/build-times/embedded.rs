//! Enqueues one task, and runs a worker without the command line.

use dtq::{App, BoxError, Client, Worker, WorkerConfig};

#[dtq::task]
async fn charge(order: u64) {
    println!("order {order}");
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    charge::enqueue(17).await?;
    let _running = Worker::new(Client::current()?, App::new(), WorkerConfig::new())?.start().await?;
    Ok(tokio::signal::ctrl_c().await?)
}
