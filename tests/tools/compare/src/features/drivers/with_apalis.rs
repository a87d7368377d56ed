//! apalis, with the settings of the scenarios. It retries without a backoff.

use std::ops::Range;

use anyhow::Result;
use apalis::prelude::*;
use apalis_postgres::{PgPool, PostgresStorage};
use apalis_redis::RedisStorage;
use futures_util::stream;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Driver, Item, count, open_pool};
use crate::contenders::POLL_INTERVAL;
use crate::contenders::with_apalis::{
    REDIS_BATCH_SIZE, REDIS_POLL_INTERVAL, activate_new_tasks, postgres_storage, redis_storage, stopped,
};
use crate::features::case::Case;
use crate::features::feature::Feature;

async fn handle(item: Item, feature: Data<Feature>) -> Result<(), BoxDynError> {
    Ok(item.handle(*feature).await?)
}

fn tasks(case: Case, numbers: Range<usize>) -> Vec<Task<Item>> {
    let task = |number: usize| {
        let task = TaskBuilder::new(Item::new(number)).max_attempts(5);
        match (case.feature, case.delay()) {
            (_, Some(delay)) => task.run_after(delay),
            (Feature::Idempotent, _) => task.idempotency_key(number.to_string()),
            _ => task,
        }
    };
    numbers.map(|number| task(number).build()).collect()
}

pub(super) struct OnRedis {
    case: Case,
    storage: Mutex<RedisStorage<Item>>,
}

impl Driver for OnRedis {
    async fn connect(case: Case, url: &str) -> Result<Self> {
        Ok(Self { case, storage: redis_storage(url, REDIS_BATCH_SIZE.max(case.concurrency)).await?.into() })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let mut storage = self.storage.lock().await;
        storage.push_all(stream::iter(tasks(self.case, numbers))).await?;
        activate_new_tasks(&mut storage).await
    }

    async fn work(self, name: String, stop: CancellationToken) -> Result<()> {
        let backend = self.storage.into_inner().poll_with_interval(REDIS_POLL_INTERVAL);
        let worker = WorkerBuilder::new(name).backend(backend).data(self.case.feature).build(handle);
        Ok(worker.run_until(stopped(stop)).await?)
    }

    async fn unfinished(&self) -> Result<usize> {
        let mut storage = self.storage.lock().await;
        let mut counts = redis::pipe();
        counts.hlen(storage.get_config().job_data_hash()).scard(storage.get_config().done_jobs_set());
        let (all, done): (usize, usize) = counts.query_async(storage.get_connection()).await?;
        Ok(all - done)
    }
}

pub(super) struct OnPostgres {
    case: Case,
    pool: PgPool,
}

impl Driver for OnPostgres {
    async fn connect(case: Case, url: &str) -> Result<Self> {
        let pool = open_pool(url).await?;
        PostgresStorage::setup(&pool).await?;
        Ok(Self { case, pool })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let mut storage = postgres_storage::<Item>(&self.pool, self.case.concurrency);
        Ok(storage.push_all(stream::iter(tasks(self.case, numbers))).await?)
    }

    async fn work(self, name: String, stop: CancellationToken) -> Result<()> {
        let storage = postgres_storage::<Item>(&self.pool, self.case.concurrency);
        let backend = storage.with_pubsub().poll_with_interval(POLL_INTERVAL);
        let worker = WorkerBuilder::new(name).backend(backend).data(self.case.feature).build(handle);
        Ok(worker.run_until(stopped(stop)).await?)
    }

    async fn unfinished(&self) -> Result<usize> {
        count(&self.pool, "SELECT count(*) FROM apalis.jobs WHERE status <> 'Done'").await
    }
}
