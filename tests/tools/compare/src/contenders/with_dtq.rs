//! dtq with default settings.

use std::ops::Range;

use anyhow::Context;
use dtq::types::QueueName;
use dtq::{App, Client, RunningWorker, TaskError, Worker, WorkerConfig};

use super::{Contender, count_run, note};
use crate::scenario::Scenario;

/// The options of the task in the README.
#[dtq::task(max_attempts = 5, queue = "high", timeout = "30s")]
async fn charge(order: usize, note: String) {
    let _ = (order, note);
    count_run();
}

#[dtq::task(queue = "high", max_attempts = 1, timeout = "30s")]
async fn ship(order: usize, note: String) -> Result<String, TaskError> {
    let _ = note;
    count_run();
    if order % 50 == 1 { Err(TaskError::new("out of stock")) } else { Ok(format!("parcel {order}")) }
}

#[dtq::task(queue = "high", timeout = "30s", idempotency_key = "{order}")]
async fn charge_once(order: usize, note: String) {
    let _ = (order, note);
    count_run();
}

#[dtq::task(queue = "high", timeout = "30s", group = "{shop}")]
async fn charge_in_shop(order: usize, shop: usize, note: String) {
    let _ = (order, shop, note);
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
}

fn queue_name(number: usize) -> String {
    format!("tenant-{number}")
}

impl Contender for Dtq {
    async fn enqueue(&mut self, numbers: Range<usize>) -> anyhow::Result<()> {
        let client = &self.client;
        let first = numbers.start;
        let calls = numbers.map(|order| (order, note()));
        match self.scenario {
            Scenario::Drain => drop(charge::enqueue_many(calls).on(client).await?),
            Scenario::Keys => drop(charge_once::enqueue_many(calls).on(client).await?),
            Scenario::Groups => {
                charge_in_shop::enqueue_many(calls.map(|(order, note)| (order, order % 10, note))).on(client).await?;
            }
            Scenario::Mixed => {
                // Each claim of 64 tasks gets both names.
                for chunk in calls.collect::<Vec<_>>().chunks(64) {
                    let (charges, shipments) = chunk.split_at(chunk.len() / 2);
                    charge::enqueue_many(charges.to_vec()).on(client).await?;
                    ship::enqueue_many(shipments.to_vec()).on(client).await?;
                }
            }
            Scenario::Single => drop(charge::enqueue(first, note()).on(client).await?),
            Scenario::Queues => drop(charge::enqueue(first, note()).queue(queue_name(first)).on(client).await?),
        }
        Ok(())
    }

    async fn start(&mut self) -> anyhow::Result<()> {
        // A task with groups changes how its whole queue is claimed, so the other scenarios must not register it.
        let mut app = App::new();
        match self.scenario {
            Scenario::Groups => app.only_registered().register::<charge_in_shop>(),
            _ => app.only_registered().register::<charge>().register::<ship>().register::<charge_once>(),
        };
        self.worker = Some(Worker::new(Client::connect(&self.url)?, app, self.config.clone())?.start().await?);
        Ok(())
    }

    async fn stop(self) -> anyhow::Result<()> {
        let report = self.worker.context("no worker was started")?.stop().await;
        anyhow::ensure!(report.drained, "not all tasks were settled");
        Ok(())
    }
}
