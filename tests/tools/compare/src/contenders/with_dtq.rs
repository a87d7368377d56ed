//! dtq with default settings.

use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use dtq::types::QueueName;
use dtq::{App, Client, Flow, RunningWorker, TaskError, Worker, WorkerConfig};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{BATCH, Contender, checkpoint, count_run, mixed, note, wait_for_runs};
use crate::scenario::Scenario;

const CHAIN_STEPS: usize = 10;
const SMALL_SHOP: usize = 1_000_000;
static SMALL_SHOP_STARTED: Notify = Notify::const_new();

/// The options of the task in the README.
#[dtq::task(max_attempts = 5, queue = "high", timeout = "30s")]
async fn charge(order: usize, note: String) {
    let _ = (order, note);
    count_run();
}

#[dtq::task(queue = "high", timeout = "30s", backoff = fixed("1ms"))]
async fn charge_with_retries(ctx: &dtq::Context, order: usize, note: String) -> Result<(), TaskError> {
    let _ = (order, note);
    if ctx.attempt() < 3 {
        return Err(TaskError::new("the gateway is busy"));
    }
    count_run();
    Ok(())
}

#[dtq::task(queue = "high", timeout = "30s", unique = "{order}")]
async fn refresh(order: usize, note: String) {
    let _ = (order, note);
    count_run();
}

#[dtq::task(queue = "high", timeout = "30s", group = "{shop}", ordered)]
async fn charge_in_order(shop: usize, note: String) {
    let _ = (shop, note);
    count_run();
}

#[dtq::task(queue = "high")]
async fn charge_each(flow: &Flow, orders: Range<usize>) -> Result<(), TaskError> {
    for order in orders {
        flow.run(charge::enqueue(order, note())).await?;
    }
    Ok(())
}

/// Never enqueued. Its limits make the queue a shared one.
#[dtq::task(queue = "high", rate = "100/s", concurrency = 8)]
async fn call_partner() {}

#[dtq::task(queue = "high", timeout = "30s", idempotency_key = "{order}")]
async fn charge_once(order: usize, note: String) {
    let _ = (order, note);
    count_run();
}

#[dtq::task(queue = "high", timeout = "30s", group = "{shop}")]
async fn charge_in_shop(shop: usize, note: String) {
    let _ = note;
    if shop == SMALL_SHOP {
        SMALL_SHOP_STARTED.notify_one();
    }
    count_run();
}

pub(super) struct Dtq {
    url: String,
    client: Client,
    scenario: Scenario,
    config: WorkerConfig,
    worker: Option<RunningWorker>,
}

impl Dtq {
    pub(super) async fn connect(
        url: &str,
        scenario: Scenario,
        tasks: usize,
        concurrency: Option<usize>,
    ) -> anyhow::Result<Self> {
        let client = Client::connect(url)?;
        client.check().await?;
        let queues: Vec<QueueName> = match scenario {
            Scenario::Queues => (0..tasks).map(|number| queue_name(number).parse()).collect::<Result<_, _>>()?,
            _ => vec!["high".parse()?],
        };
        let mut config = WorkerConfig::new().queues(queues);
        if let Some(concurrency) = concurrency {
            config = config.concurrency(concurrency);
        }
        Ok(Self { url: url.to_owned(), client, scenario, config, worker: None })
    }

    /// Enqueues a backlog and then one task of a small tenant. Prints the milliseconds from the start of a worker until any task has
    /// run, and until that one has.
    pub(super) async fn measure_first_starts(mut self, tasks: usize) -> anyhow::Result<()> {
        for first in (0..tasks).step_by(BATCH) {
            self.enqueue(first..tasks.min(first + BATCH)).await?;
        }
        charge_in_shop::enqueue(SMALL_SHOP, note()).on(&self.client).await?;
        checkpoint().await?;

        let began = Instant::now();
        self.start().await?;
        wait_for_runs(1, began).await?;
        println!("{}", began.elapsed().as_secs_f64() * 1000.0);
        SMALL_SHOP_STARTED.notified().await;
        println!("{}", began.elapsed().as_secs_f64() * 1000.0);
        self.stop().await
    }
}

fn queue_name(number: usize) -> String {
    format!("tenant-{number}")
}

impl Contender for Dtq {
    async fn enqueue(&mut self, numbers: Range<usize>) -> anyhow::Result<()> {
        let client = &self.client;
        let first = numbers.start;
        let calls = numbers.clone().map(|order| (order, note()));
        let in_shops = |count: usize| numbers.clone().map(move |order| (order % count, note()));
        match self.scenario {
            Scenario::Mixed => mixed::enqueue(client, numbers).await?,
            Scenario::Drain | Scenario::Shared => drop(charge::enqueue_many(calls).on(client).await?),
            Scenario::Keys => drop(charge_once::enqueue_many(calls).on(client).await?),
            Scenario::Unique => drop(refresh::enqueue_many(calls).on(client).await?),
            Scenario::Tenant => drop(charge_in_shop::enqueue_many(in_shops(1)).on(client).await?),
            Scenario::Groups => drop(charge_in_shop::enqueue_many(in_shops(10_000)).on(client).await?),
            Scenario::Ordered => drop(charge_in_order::enqueue_many(in_shops(1_000)).on(client).await?),
            Scenario::Delayed => drop(charge::enqueue_many(calls).delay(Duration::from_millis(1)).on(client).await?),
            Scenario::Failing => drop(charge_with_retries::enqueue_many(calls).on(client).await?),
            Scenario::Chains => {
                let chain = |first| first..numbers.end.min(first + CHAIN_STEPS);
                charge_each::enqueue_many(numbers.clone().step_by(CHAIN_STEPS).map(chain)).on(client).await?;
            }
            Scenario::Single => drop(charge::enqueue(first, note()).on(client).await?),
            Scenario::Queues => drop(charge::enqueue(first, note()).queue(queue_name(first)).on(client).await?),
        }
        Ok(())
    }

    async fn start(&mut self) -> anyhow::Result<()> {
        let mut app = App::new();
        if !self.scenario.shares_queue() {
            app.only_registered().register::<charge>();
        }
        self.worker = Some(Worker::new(Client::connect(&self.url)?, app, self.config.clone())?.start().await?);
        Ok(())
    }

    async fn stop(self) -> anyhow::Result<()> {
        let report = self.worker.context("no worker was started")?.stop().await;
        anyhow::ensure!(report.drained, "not all tasks were settled");
        Ok(())
    }
}
