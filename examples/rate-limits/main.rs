//! Calls a slow API that permits each customer five calls a second, and sometimes fewer. One customer has 100,000 waiting
//! calls, and 1,000 others have ten each.
//!
//! `cargo run --example rate-limits [-- CALLS]`, with another number for the first customer; with
//! `DTQ_URL=redis://127.0.0.1:6379` on Redis.

#![allow(clippy::print_stdout, reason = "an example speaks to its reader")]

mod api;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dtq::prelude::*;
use dtq::{Worker, WorkerConfig};

use api::{Api, PERMITTED};

const CUSTOMERS: u64 = 1_000;
const CALLS: u64 = 10;

/// Customers take turns, and each has its own rate.
#[dtq::task(queue = "api", group = "{customer}", group_rate = "5/s")]
async fn call(#[state] api: &Arc<Api>, customer: u64) -> Result<(), TaskError> {
    match api.call(customer).await {
        Ok(()) => Ok(()),
        // Stops the calls of this customer for a second. The others continue.
        Err(refused) => Err(TaskError::rate_limited(Duration::from_secs(1), refused)),
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let waiting = std::env::args().nth(1).map_or(Ok(100_000), |calls| calls.parse())?;
    let folder = tempfile::tempdir()?;
    let url = std::env::var("DTQ_URL").unwrap_or_else(|_| format!("sqlite:{}", folder.path().join("dtq.db").display()));
    let client = Client::connect(&url)?;
    let api = Arc::new(Api::default());

    call::enqueue_many((0..waiting).map(|_| 0)).on(&client).await?;
    call::enqueue_many((0..CUSTOMERS * CALLS).map(|n| 1 + n % CUSTOMERS)).on(&client).await?;
    println!("customer 0 has {waiting} waiting calls, and {CUSTOMERS} others have {CALLS} each");

    let began = Instant::now();
    let mut app = App::new();
    app.state(api.clone());
    let config = WorkerConfig::new().queues(["api".parse()?]).concurrency(512);
    let worker = Worker::new(client.clone(), app, config)?.start().await?;
    api.served(CUSTOMERS * CALLS).await;
    let elapsed = began.elapsed();
    worker.stop().await;

    println!("all calls of the others were made within {:.1} s", elapsed.as_secs_f64());
    println!("customer 0 got {} calls meanwhile: {PERMITTED} a second are permitted", api.answers(0).0);
    let mut customers = BTreeMap::new();
    for customer in 1..=CUSTOMERS {
        *customers.entry(api.answers(customer)).or_insert(0) += 1;
    }
    for ((served, refused), count) in customers {
        println!("{count} customers got {served} calls each, and {refused} refused with 429");
    }
    client.queue("api").tasks().backlog().cancel("the example is over").await?;
    Ok(())
}
