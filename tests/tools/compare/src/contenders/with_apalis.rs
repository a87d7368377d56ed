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
pub(crate) const REDIS_BATCH_SIZE: usize = 128;
pub(crate) const REDIS_POLL_INTERVAL: Duration = Duration::from_millis(10);

async fn charge(charge: Charge) -> Result<(), BoxDynError> {
    handle(charge.order).await;
    Ok(())
}

pub(crate) async fn stopped(stop: CancellationToken) -> std::io::Result<()> {
    stop.cancelled().await;
    Ok(())
}

pub(crate) async fn redis_storage<T>(url: &str, batch_size: usize) -> Result<RedisStorage<T>> {
    // Locking a task takes time in proportion to the backlog.
    let config = apalis_redis::Config::default().batch_size(batch_size).lock_tasks(false).emit_events(false);
    // Without a time to live, apalis-redis 1.0.0 deletes each idempotency key at once.
    let config = config.idempotency_ttl(Some(Duration::from_hours(24)));
    Ok(RedisStorage::new(apalis_redis::connect(url).await?).with_config(config))
}

/// Moves the tasks in the scheduled set to the active list, which saves the worker that work.
///
/// apalis-redis 1.0.0 adds new tasks to that set, and a fetch fails if it has to move more than about 8,000 of them.
pub(crate) async fn activate_new_tasks<T>(storage: &mut RedisStorage<T>) -> Result<()> {
    let scheduled = storage.get_config().scheduled_jobs_set();
    let active = storage.get_config().active_jobs_list();
    let connection = storage.get_connection();
    let ids: Vec<String> = redis::cmd("ZRANGE").arg(&scheduled).arg(0).arg(-1).query_async(connection).await?;
    if !ids.is_empty() {
        redis::pipe().rpush(active, ids).del(scheduled).exec_async(connection).await?;
    }
    Ok(())
}

pub(crate) fn postgres_storage<T>(pool: &PgPool, batch_size: usize) -> PostgresStorage<T> {
    let config = apalis_postgres::Config::default().queue("charges").batch_size(batch_size).lock_tasks(false);
    PostgresStorage::new(pool).with_config(config)
}

pub(super) struct OnRedis(Mutex<RedisStorage<Charge>>);

impl Endpoint for OnRedis {
    async fn connect(plan: &Plan) -> Result<Self> {
        Ok(Self(redis_storage(&plan.url, plan.concurrency.unwrap_or(REDIS_BATCH_SIZE)).await?.into()))
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let mut storage = self.0.lock().await;
        storage.push_bulk(numbers.map(Charge::new).collect()).await?;
        activate_new_tasks(&mut storage).await
    }

    async fn work(self, name: String, stop: CancellationToken) -> Result<()> {
        let backend = self.0.into_inner().poll_with_interval(REDIS_POLL_INTERVAL);
        Ok(WorkerBuilder::new(name).backend(backend).build(charge).run_until(stopped(stop)).await?)
    }
}

pub(super) struct OnPostgres {
    pool: PgPool,
    batch_size: usize,
}

impl Endpoint for OnPostgres {
    async fn connect(plan: &Plan) -> Result<Self> {
        let pool = PgPool::connect(&plan.url).await?;
        PostgresStorage::setup(&pool).await?;
        Ok(Self { pool, batch_size: plan.concurrency.unwrap_or(CONCURRENCY) })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        Ok(postgres_storage::<Charge>(&self.pool, self.batch_size)
            .push_bulk(numbers.map(Charge::new).collect())
            .await?)
    }

    async fn work(self, name: String, stop: CancellationToken) -> Result<()> {
        let backend =
            postgres_storage::<Charge>(&self.pool, self.batch_size).with_pubsub().poll_with_interval(POLL_INTERVAL);
        Ok(WorkerBuilder::new(name).backend(backend).build(charge).run_until(stopped(stop)).await?)
    }
}
