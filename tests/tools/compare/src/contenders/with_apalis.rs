//! apalis, tuned for throughput. It keeps results, as dtq does, but publishes no events.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use apalis::prelude::*;
use apalis_postgres::{PgPool, PostgresStorage};
use apalis_redis::RedisStorage;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{CONCURRENCY, Charge, Endpoint, POLL_INTERVAL, Plan, handle};

/// The default of 10 tasks for each fetch is much slower.
const REDIS_BATCH_SIZE: usize = 128;

async fn charge(charge: Charge) -> Result<(), BoxDynError> {
    handle(charge.order).await;
    Ok(())
}

async fn stopped(stop: CancellationToken) -> std::io::Result<()> {
    stop.cancelled().await;
    Ok(())
}

pub(super) struct OnRedis(Mutex<RedisStorage<Charge>>);

impl Endpoint for OnRedis {
    async fn connect(plan: &Plan) -> Result<Self> {
        let batch_size = plan.concurrency.unwrap_or(REDIS_BATCH_SIZE);
        // Locking a task takes time in proportion to the backlog.
        let config = apalis_redis::Config::default().batch_size(batch_size).lock_tasks(false).emit_events(false);
        Ok(Self(RedisStorage::new(apalis_redis::connect(&*plan.url).await?).with_config(config).into()))
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let mut storage = self.0.lock().await;
        storage.push_bulk(numbers.map(Charge::new).collect()).await?;

        // apalis-redis 1.0.0 adds new tasks to its scheduled set, and a fetch fails if it has to move more than about
        // 8,000 of them to the active list. So the producer moves each batch, which saves the worker that work.
        let scheduled = storage.get_config().scheduled_jobs_set();
        let active = storage.get_config().active_jobs_list();
        let connection = storage.get_connection();
        let ids: Vec<String> = redis::cmd("ZRANGE").arg(&scheduled).arg(0).arg(-1).query_async(connection).await?;
        Ok(redis::pipe().rpush(active, ids).del(scheduled).exec_async(connection).await?)
    }

    async fn work(self, name: String, stop: CancellationToken) -> Result<()> {
        let backend = self.0.into_inner().poll_with_interval(Duration::from_millis(10));
        Ok(WorkerBuilder::new(name).backend(backend).build(charge).run_until(stopped(stop)).await?)
    }
}

pub(super) struct OnPostgres {
    pool: PgPool,
    batch_size: usize,
}

impl OnPostgres {
    fn storage(&self) -> PostgresStorage<Charge> {
        let config = apalis_postgres::Config::default().queue("charges").batch_size(self.batch_size).lock_tasks(false);
        PostgresStorage::new(&self.pool).with_config(config)
    }
}

impl Endpoint for OnPostgres {
    async fn connect(plan: &Plan) -> Result<Self> {
        let pool = PgPool::connect(&plan.url).await?;
        PostgresStorage::setup(&pool).await?;
        Ok(Self { pool, batch_size: plan.concurrency.unwrap_or(CONCURRENCY) })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        Ok(self.storage().push_bulk(numbers.map(Charge::new).collect()).await?)
    }

    async fn work(self, name: String, stop: CancellationToken) -> Result<()> {
        let backend = self.storage().with_pubsub().poll_with_interval(POLL_INTERVAL);
        Ok(WorkerBuilder::new(name).backend(backend).build(charge).run_until(stopped(stop)).await?)
    }
}
