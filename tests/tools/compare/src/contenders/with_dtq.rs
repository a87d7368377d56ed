//! dtq with default settings.

use std::ops::Range;

use anyhow::{Context, Result};
use dtq::types::QueueName;
use dtq::{App, AttemptOutcome, Client, Flow, Next, TaskError, Worker, WorkerConfig};
use sqlx::PgPool;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    Endpoint, Plan, WORKFLOW_STEPS, Workers, checkpoint, connect, count_run, enqueue_backlog, handle, millis, mixed,
    note, report, runs, wait_until,
};
use crate::figure::Figure;
use crate::scenario::{Kind, Scenario};

dtq::driver!(sqlx::Postgres);

const SMALL_SHOP: usize = 1_000_000;
static SMALL_SHOP_STARTED: Notify = Notify::const_new();

/// The options of the task in the README.
#[dtq::task(max_attempts = 5, queue = "high", timeout = "30s")]
async fn charge(order: usize, note: String) {
    let _ = note;
    handle(order).await;
}

#[dtq::task(queue = "high", timeout = "30s", unique = "{order}")]
async fn refresh(order: usize, note: String) {
    let _ = note;
    handle(order).await;
}

#[dtq::task(inline)]
async fn inline_step() {}

#[dtq::task(queue = "high")]
async fn queued_step() {}

#[dtq::task(queue = "high")]
async fn five_steps(flow: &Flow, number: usize, is_inline: bool) -> Result<usize, TaskError> {
    for _ in 0..WORKFLOW_STEPS {
        if is_inline { flow.run(inline_step::enqueue()) } else { flow.run(queued_step::enqueue()) }.await?;
    }
    Ok(number)
}

/// Calls `handle` when all steps of a workflow are stored, and only its settlement is left.
async fn handle_end(ctx: dtq::Context, next: Next) -> AttemptOutcome {
    let outcome = next.run().await;
    if let ("five_steps", AttemptOutcome::Succeeded(Some(result))) = (ctx.task(), &outcome)
        && let Ok(number) = serde_json::from_slice(result)
    {
        handle(number).await;
    }
    outcome
}

/// Never enqueued. Its limits make the queue a shared one.
#[dtq::task(queue = "high", rate = "100/s", concurrency = 8)]
async fn call_partner() {}

#[dtq::task(queue = "high", timeout = "30s", group = "{shop}")]
async fn charge_in_shop(shop: usize, note: String) {
    let _ = note;
    if shop == SMALL_SHOP {
        SMALL_SHOP_STARTED.notify_one();
    }
    count_run();
}

#[dtq::task(queue = "high", timeout = "30s", group = "{shop}", group_concurrency = 4)]
async fn charge_within_limit(shop: usize, order: usize, note: String) {
    let _ = (shop, note);
    handle(order).await;
}

pub(super) struct Dtq {
    client: Client,
    /// The connections of the application.
    pool: Option<PgPool>,
    scenario: Scenario,
    queues: usize,
    config: WorkerConfig,
}

/// Enqueues a backlog and then one task of a small tenant. Reports the time from the start of the workers until any
/// task has run, and until that one has.
pub(super) async fn measure_first_starts(plan: &Plan) -> Result<()> {
    let producer = Dtq::connect(plan).await?;
    enqueue_backlog(&producer, plan.tasks).await?;
    charge_in_shop::enqueue(SMALL_SHOP, note()).on(&producer.client).await?;
    checkpoint().await?;

    let began = Instant::now();
    let workers = Workers::start(connect::<Dtq>(plan).await?, Dtq::work);
    wait_until(|| runs() > 0).await?;
    report(Figure::FirstStart, millis(began.elapsed()));
    SMALL_SHOP_STARTED.notified().await;
    report(Figure::SmallTenant, millis(began.elapsed()));
    workers.stop().await
}

fn queue_name(number: usize) -> String {
    if number == 0 { "high".to_owned() } else { format!("tenant-{number}") }
}

impl Endpoint for Dtq {
    async fn connect(plan: &Plan) -> Result<Self> {
        let client = Client::connect(&plan.url)?;
        client.check().await?;
        let count = if plan.scenario == Scenario::Queues { plan.tasks } else { plan.queues };
        let queues: Vec<QueueName> = (0..count).map(|number| queue_name(number).parse()).collect::<Result<_, _>>()?;
        // As by default, the queues have equal weights.
        let mut config = WorkerConfig::new().weighted_queues(queues.into_iter().map(|queue| (queue, 1)));
        if let Some(concurrency) = plan.concurrency {
            config = config.concurrency(concurrency);
        }
        let pool = (plan.scenario == Scenario::Transactions).then(|| PgPool::connect_lazy(&plan.url)).transpose()?;
        Ok(Self { client, pool, scenario: plan.scenario, queues: count, config })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let client = &self.client;
        let first = numbers.start;
        let calls = numbers.clone().map(|order| (order, note()));
        let in_shops = |count: usize| numbers.clone().map(move |order| (order % count, note()));
        match self.scenario {
            Scenario::Idle => {}
            Scenario::Mixed | Scenario::Soak => mixed::enqueue(client, numbers).await?,
            Scenario::Drain | Scenario::Shared => drop(charge::enqueue_many(calls).on(client).await?),
            Scenario::Tenant => drop(charge_in_shop::enqueue_many(in_shops(1)).on(client).await?),
            Scenario::Groups => drop(charge_in_shop::enqueue_many(in_shops(10_000)).on(client).await?),
            Scenario::Single | Scenario::Fleet | Scenario::MixedFleet => match self.scenario.kind_of(first) {
                Kind::Plain => drop(charge::enqueue(first, note()).on(client).await?),
                Kind::Unique => drop(refresh::enqueue(first, note()).on(client).await?),
                Kind::InGroup(shop) => drop(charge_within_limit::enqueue(shop, first, note()).on(client).await?),
            },
            Scenario::Workflows | Scenario::QueuedWorkflows => {
                five_steps::enqueue(first, self.scenario == Scenario::Workflows).on(client).await?;
            }
            Scenario::Transactions => {
                let mut tx = self.pool.as_ref().context("there is no pool")?.begin().await?;
                match self.scenario.kind_of(first) {
                    Kind::Plain => drop(charge::enqueue(first, note()).on(client).in_transaction(&mut tx).await?),
                    Kind::Unique => drop(refresh::enqueue(first, note()).on(client).in_transaction(&mut tx).await?),
                    Kind::InGroup(shop) => drop(
                        charge_within_limit::enqueue(shop, first, note()).on(client).in_transaction(&mut tx).await?,
                    ),
                }
                tx.commit().await?;
            }
            Scenario::Queues | Scenario::Spread => {
                charge::enqueue(first, note()).queue(queue_name(first % self.queues)).on(client).await?;
            }
        }
        Ok(())
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        let mut app = App::new();
        if !self.scenario.shares_queue() {
            app.only_registered().register::<charge>();
        }
        if self.scenario.runs_workflows() {
            app.register::<five_steps>().register::<inline_step>().register::<queued_step>().middleware(handle_end);
        }
        let worker = Worker::new(self.client, app, self.config)?.start().await?;
        stop.cancelled().await;
        anyhow::ensure!(worker.stop().await.drained, "not all tasks were settled");
        Ok(())
    }
}
