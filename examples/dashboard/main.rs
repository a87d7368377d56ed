//! A shop during an incident, for trying the dashboard: `cargo run --example dashboard --features web`.
//!
//! The last 70 minutes are simulated (`past.rs`). From then on, real workers run a steady load. Press Enter to roll
//! back the broken version, or Ctrl-C to quit.

#![allow(clippy::print_stdout, reason = "the program prints its address")]

mod past;
mod shop;

use std::time::Duration;

use dtq::prelude::*;
use dtq::web::{Access, Role, Site};
use dtq::{RunningWorker, Worker, WorkerConfig};
use futures_util::future::join_all;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use shop::{BROKEN, LOAD, Release, STABLE};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("shop.db");
    eprintln!("Simulating the last 70 minutes...");
    past::simulate(&file).await?;

    let client = Client::sqlite(&file, Default::default())?;
    let others: Vec<_> = LOAD.iter().map(|(queue, _)| *queue).filter(|queue| *queue != "gateway").collect();
    let stable = start(&client, STABLE, &others, 4).await?;
    let payments = start(&client, BROKEN, &["gateway"], 3).await?;
    past::remove_workers(&client, stable.len() + payments.len()).await?;

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("Something is wrong in the shop. Find out what: http://{}/", listener.local_addr()?);
    println!("Press Enter to roll back the last deployment, or Ctrl-C to quit.");
    let site = Site::new(client.clone(), |_| Some(Access::new("you", Role::Operate))).label("shop");
    tokio::select! {
        served = axum::serve(listener, site.router()) => served?,
        Err(error) = async {
            tokio::try_join!(customers(&client), roll_back_on_enter(&client, payments))
        } => return Err(error),
        signal = tokio::signal::ctrl_c() => signal?,
    }
    Ok(())
}

/// Starts workers of one version.
async fn start(
    client: &Client,
    version: &'static str,
    queues: &[&str],
    count: usize,
) -> anyhow::Result<Vec<RunningWorker>> {
    let queues = queues.iter().map(|queue| queue.parse()).collect::<Result<Vec<_>, _>>()?;
    let mut workers = Vec::new();
    for _ in 0..count {
        let config = WorkerConfig::new().version(version).concurrency(6).drain_timeout(Duration::from_secs(1));
        let mut app = App::new();
        app.state(Release(version));
        workers.push(Worker::new(client.clone(), app, config.queues(queues.clone()))?.start().await?);
    }
    Ok(workers)
}

/// Enqueues the steady load.
async fn customers(client: &Client) -> anyhow::Result<()> {
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    loop {
        seconds.tick().await;
        for (queue, per_minute) in LOAD {
            shop::enqueue(client, queue, shop::arrivals(per_minute, 1)).await?;
        }
    }
}

async fn roll_back_on_enter(client: &Client, broken: Vec<RunningWorker>) -> anyhow::Result<()> {
    let (pressed, enter) = oneshot::channel();
    std::thread::spawn(move || std::io::stdin().lines().next().map(|_| pressed.send(())));
    if enter.await.is_ok() {
        start(client, STABLE, &["gateway"], broken.len()).await?;
        join_all(broken.into_iter().map(RunningWorker::stop)).await;
        println!("Rolled back to {STABLE}. Resume the queue if you paused it, and requeue its dead letters.");
    }
    Ok(())
}
