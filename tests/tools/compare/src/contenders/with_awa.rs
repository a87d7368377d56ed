//! awa with default settings. It has no groups, so those tasks are plain ones here.

use std::ops::Range;

use anyhow::Result;
use awa::{Client, InsertOpts, JobArgs, JobResult, QueueConfig, QueueStorage, QueueStorageConfig, UniqueOpts};
use sqlx_0_8::PgPool;
use tokio_util::sync::CancellationToken;

use super::{CONCURRENCY, Charge, Endpoint, Plan, TIME_LIMIT, handle};
use crate::scenario::{Kind, Scenario};

impl JobArgs for Charge {
    fn kind() -> &'static str {
        "charge"
    }
}

pub(super) struct Awa {
    pool: PgPool,
    scenario: Scenario,
    max_workers: u32,
}

impl Awa {
    async fn start(&self) -> Result<Client> {
        let client = Client::builder(self.pool.clone())
            .queue("default", QueueConfig { max_workers: self.max_workers, ..QueueConfig::default() })
            .register(|charge: Charge, _| async move {
                handle(charge.order).await;
                Ok(JobResult::Completed)
            })
            .build()?;
        client.start().await?;
        Ok(client)
    }
}

impl Endpoint for Awa {
    async fn connect(plan: &Plan) -> Result<Self> {
        let pool = PgPool::connect(&plan.url).await?;
        awa::migrations::run(&pool).await?;
        let max_workers = plan.concurrency.unwrap_or(CONCURRENCY).try_into()?;
        let awa = Self { pool, scenario: plan.scenario, max_workers };
        // A new database gets the faster of awa's two storage engines only if a worker starts before the first job.
        if awa::storage::status(&awa.pool).await?.active_engine != "queue_storage" {
            awa.start().await?.shutdown(TIME_LIMIT).await;
        }
        Ok(awa)
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        if numbers.len() > 1 {
            let jobs =
                numbers.map(|number| awa::insert::params(&Charge::new(number))).collect::<Result<Vec<_>, _>>()?;
            QueueStorage::new(QueueStorageConfig::default())?.enqueue_params_copy(&self.pool, &jobs).await?;
            return Ok(());
        }
        let charge = Charge::new(numbers.start);
        let unique = (self.scenario.kind_of(numbers.start) == Kind::Unique).then(UniqueOpts::default);
        let options = InsertOpts { unique, ..InsertOpts::default() };
        if self.scenario == Scenario::Transactions {
            let mut tx = self.pool.begin().await?;
            awa::insert_with(&mut *tx, &charge, options).await?;
            tx.commit().await?;
        } else {
            awa::insert_with(&self.pool, &charge, options).await?;
        }
        Ok(())
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        let client = self.start().await?;
        stop.cancelled().await;
        client.shutdown(TIME_LIMIT).await;
        Ok(())
    }
}
