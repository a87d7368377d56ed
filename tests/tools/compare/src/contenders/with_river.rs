//! River with default settings. Its free edition has no groups, so those tasks are plain ones here.

use std::ops::Range;

use anyhow::Result;
use riverqueue::migrate::PostgresMigrator;
use riverqueue::{BoxError, Client, InsertOpts, Job, QueueConfig, UniqueOpts, WorkContext, WorkOutcome, Workers};
use sqlx::PgPool;
use tokio_util::sync::CancellationToken;

use super::{CONCURRENCY, Charge, Endpoint, Plan, handle};
use crate::scenario::{Kind, Scenario};

async fn charge(_: WorkContext, job: Job<Charge>) -> Result<WorkOutcome, BoxError> {
    handle(job.args.order).await;
    Ok(WorkOutcome::Complete)
}

pub(super) struct River {
    client: Client,
    pool: PgPool,
    scenario: Scenario,
}

impl Endpoint for River {
    async fn connect(plan: &Plan) -> Result<Self> {
        let pool = PgPool::connect(&plan.url).await?;
        PostgresMigrator::new(pool.clone()).migrate_up().await?;
        let mut workers = Workers::new();
        workers.add_fn(charge)?;
        let queue = QueueConfig::new(plan.concurrency.unwrap_or(CONCURRENCY));
        Ok(Self {
            client: Client::builder(pool.clone()).workers(workers).queue("default", queue).build()?,
            pool,
            scenario: plan.scenario,
        })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        if numbers.len() > 1 {
            self.client.insert_many(numbers.map(Charge::new)).await?;
            return Ok(());
        }
        let mut insert = self.client.insert(Charge::new(numbers.start));
        if self.scenario.kind_of(numbers.start) == Kind::Unique {
            insert = insert.opts(InsertOpts::default().with_unique(UniqueOpts::default().with_by_args(true)));
        }
        if self.scenario == Scenario::Transactions {
            let mut tx = self.pool.begin().await?;
            insert.tx(&mut tx).await?;
            tx.commit().await?;
        } else {
            insert.await?;
        }
        Ok(())
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        Ok(self.client.start_with_graceful_stop(stop.cancelled_owned())?.wait().await?)
    }
}
