//! A worker program for tasks with groups, rates and batches. Its argument is the lease in ms.

mod tasks;

use std::time::Duration;

use dtq::{App, Client, Worker, WorkerConfig};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let lease = Duration::from_millis(std::env::args().nth(1).unwrap_or_default().parse()?);
    let mut config = WorkerConfig::new().queues(["groups".parse()?]).concurrency(128).lease(lease);
    // With a long lease, no poll hides a missing notification.
    config.heartbeat = lease / 4;
    config.poll = lease;
    let client = Client::connect(&std::env::var("DTQ_URL")?)?;
    let _running = Worker::new(client, App::new(), config)?.start().await?;
    tracing::info!("worker runs");
    std::future::pending().await
}
