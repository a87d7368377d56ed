//! Calls a slow API that allows each customer five calls per second, and sometimes fewer. One customer has 100,000
//! calls waiting, and 1,000 others have ten each.
//!
//! `cargo run --example rate-limits [-- CALLS]`, where `CALLS` is the first customer's backlog. Set
//! `DTQ_URL=redis://127.0.0.1:6379` to run it on Redis.

#![allow(clippy::print_stdout, reason = "the example prints its results")]

mod api;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dtq::prelude::*;
use dtq::{Worker, WorkerConfig};

use api::{Api, PERMITTED};

const CUSTOMERS: u64 = 1_000;
const CALLS: u64 = 10;

/// Customers are served round-robin, and each has its own rate limit.
#[dtq::task(queue = "api", group = "{customer}", group_rate = "5/s")]
async fn call(#[state] api: &Arc<Api>, customer: u64) -> Result<(), TaskError> {
    match api.call(customer).await {
        Ok(()) => Ok(()),
        // Pauses this customer's calls for a second. Other customers are not affected.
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
    println!("customer 0 has {waiting} calls waiting, and {CUSTOMERS} others have {CALLS} each");

    let began = Instant::now();
    let mut app = App::new();
    app.state(api.clone());
    let config = WorkerConfig::new().queues(["api".parse()?]).concurrency(512);
    let worker = Worker::new(client.clone(), app, config)?.start().await?;
    api.served(CUSTOMERS * CALLS).await;
    let elapsed = began.elapsed();
    worker.stop().await;

    println!("the other customers' calls finished in {:.1} s", elapsed.as_secs_f64());
    println!("customer 0 made {} calls in that time (the limit is {PERMITTED} per second)", api.answers(0).0);
    let mut customers = BTreeMap::new();
    for customer in 1..=CUSTOMERS {
        *customers.entry(api.answers(customer)).or_insert(0) += 1;
    }
    for ((served, refused), count) in customers {
        println!("{count} customers each had {served} calls served and {refused} rejected with 429");
    }
    client.queue("api").tasks().backlog().cancel("the example is over").await?;
    Ok(())
}
