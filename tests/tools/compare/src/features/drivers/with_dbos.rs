//! DBOS, with one queue that its workers poll often. A task is a workflow without steps.
//!
//! Its steps run in their workflow's process. That is its fastest way to run a step, so it stands for both of dtq's.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use dbos::{Config, DBOS, Enqueue, QueueConflict, QueueOptions, RateLimit, StartOptions, WorkflowRef};
use futures_util::future::try_join_all;
use sqlx::PgPool;
use tokio_util::sync::CancellationToken;

use super::{CALLERS, Driver, Item, RATE, Signals, call_each, count, until};
use crate::contenders::TIME_LIMIT;
use crate::features::case::Case;
use crate::features::feature::{Family, Feature};
use crate::features::workloads::expect;
use crate::ledger::{GROUP_LIMIT, LIMITED_GROUPS, ORDERED_GROUPS, ledger, message, note};

const QUEUE: &str = "items";
/// A worker claims only when it polls, so the default of a second would limit its rate.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The number of instances in this process. The first one is the producer.
static INSTANCES: AtomicUsize = AtomicUsize::new(0);

pub(super) struct Dbos {
    case: Case,
    instance: DBOS,
    workflow: WorkflowRef<Item, (), dbos::EngineOnly>,
    /// For reading its table.
    pool: PgPool,
}

async fn workflow(case: Case, item: Item) -> dbos::Result<()> {
    let number = item.number;
    let steps = number * case.items_per_call()..(number + 1) * case.items_per_call();
    let step = |number| {
        dbos::step("step", move || async move {
            ledger().run(number, &note());
            dbos::Result::<()>::Ok(())
        })
    };
    match case.feature {
        Feature::Signals => {
            let signal: dbos::Result<_> = dbos::recv(None, TIME_LIMIT).await;
            ledger().end_with_signal(number, signal?);
        }
        Feature::Agent => agent(case.items).await?,
        Feature::FanOut | Feature::LargeFanOut | Feature::InlineFanOut => drop(try_join_all(steps.map(step)).await?),
        _ if case.feature.family() == Family::Workflows => {
            for number in steps {
                step(number).await?;
            }
        }
        // Only a retried task returns an error.
        _ => drop(item.handle(case.feature).await),
    }
    if case.feature.family() == Family::Workflows {
        ledger().end_workflow(number);
    }
    Ok(())
}

async fn agent(turns: usize) -> dbos::Result<()> {
    let mut conversation = vec![message()];
    for _ in 0..turns {
        let reply =
            dbos::step("ask_model", || async { dbos::Result::<_>::Ok(ledger().reply_to(&conversation)) }).await?;
        let output = dbos::step("call_tool", || async { dbos::Result::<_>::Ok(message()) }).await?;
        conversation.extend([reply, output]);
    }
    Ok(())
}

impl Dbos {
    fn queue_options(&self) -> Result<QueueOptions> {
        let feature = self.case.feature;
        Ok(QueueOptions {
            polling_interval: POLL_INTERVAL,
            // A workflow that waits for a signal counts towards this limit.
            worker_concurrency: (feature != Feature::Signals).then_some(self.case.concurrency.try_into()?),
            partition_concurrency: match feature {
                Feature::Ordered => Some(1),
                Feature::Limited => Some(GROUP_LIMIT.try_into()?),
                _ => None,
            },
            rate_limit: (feature == Feature::Rated)
                .then_some(RateLimit { limit: RATE.try_into()?, period: Duration::from_secs(1) }),
            ..QueueOptions::default()
        })
    }
}

impl Driver for Dbos {
    async fn connect(case: Case, url: &str) -> Result<Self> {
        let number = INSTANCES.fetch_add(1, Ordering::Relaxed);
        let instance = DBOS::new(Config {
            app_version: Some("1".into()),
            executor_id: Some(format!("instance-{number}")),
            migrate: number == 0,
            listen_queues: (number == 0).then(Vec::new),
            ..Config::new("compare", url)
        });
        let workflow = instance.register_workflow("item", move |item| workflow(case, item))?;
        Ok(Self { case, instance, workflow, pool: PgPool::connect_lazy(url)? })
    }

    async fn prepare_calls(&mut self) -> Result<()> {
        self.instance.launch().await?;
        self.instance.register_queue(QUEUE, self.queue_options()?, QueueConflict::AlwaysUpdate).await?;
        Ok(())
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        call_each(numbers, CALLERS, async |number| {
            let partition = match self.case.feature {
                Feature::Ordered => Some((number % ORDERED_GROUPS).to_string()),
                Feature::Limited => Some((number % LIMITED_GROUPS).to_string()),
                _ => None,
            };
            let id = number.to_string();
            let queue = Enqueue { partition_key: partition.as_deref(), ..Enqueue::new(QUEUE) };
            let options = StartOptions { workflow_id: Some(&id), queue: Some(queue), ..StartOptions::default() };
            self.workflow.start_with(Item::new(number), options).await?;
            Ok(())
        })
        .await
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        self.instance.launch().await?;
        stop.cancelled().await;
        // A shutdown would leave the workflows whose results are not stored yet to a recovery.
        while self.unfinished().await? > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.instance.shutdown().await;
        Ok(())
    }

    async fn unfinished(&self) -> Result<usize> {
        count(&self.pool, "SELECT count(*) FROM dbos.workflow_status WHERE status IN ('ENQUEUED', 'PENDING')").await
    }

    async fn check(&self) -> Result<()> {
        let succeeded = count(&self.pool, "SELECT count(*) FROM dbos.workflow_status WHERE status = 'SUCCESS'").await?;
        expect("succeeded workflows", succeeded, self.case.calls())
    }
}

impl Signals for Dbos {
    async fn await_waiting(&self) -> Result<()> {
        // Each `recv` first stores its deadline as a step.
        let deadlines = "SELECT count(DISTINCT workflow_uuid) FROM dbos.operation_outputs";
        until(async || Ok(count(&self.pool, deadlines).await? == self.case.items)).await
    }

    async fn signal_all(&self) -> Result<()> {
        call_each(0..self.case.items, CALLERS, async |number| {
            Ok(self.instance.send(&number.to_string(), &number).await?)
        })
        .await
    }
}
