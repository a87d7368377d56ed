//! apalis, tuned for throughput. It keeps results, as dtq does, but publishes no events.

use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use apalis::prelude::*;
use apalis_redis::{Config, RedisStorage};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Contender, count_run, note};

/// The default of 10 tasks for each fetch is much slower.
const BATCH_SIZE: usize = 128;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Charge {
    order: usize,
    note: String,
}

async fn charge(_: Charge) -> Result<(), BoxDynError> {
    count_run();
    Ok(())
}

pub(super) struct Apalis {
    url: String,
    batch_size: usize,
    producer: RedisStorage<Charge>,
    worker: Option<(oneshot::Sender<()>, JoinHandle<Result<(), WorkerError>>)>,
}

async fn storage(url: &str, batch_size: usize) -> anyhow::Result<RedisStorage<Charge>> {
    // Locking a task takes time in proportion to the backlog.
    let config = Config::default().batch_size(batch_size).lock_tasks(false).emit_events(false);
    Ok(RedisStorage::new(apalis_redis::connect(url).await?).with_config(config))
}

impl Apalis {
    pub(super) async fn connect(url: &str, batch_size: Option<usize>) -> anyhow::Result<Self> {
        let batch_size = batch_size.unwrap_or(BATCH_SIZE);
        Ok(Self { url: url.to_owned(), batch_size, producer: storage(url, batch_size).await?, worker: None })
    }
}

impl Contender for Apalis {
    async fn enqueue(&mut self, numbers: Range<usize>) -> anyhow::Result<()> {
        self.producer.push_bulk(numbers.map(|order| Charge { order, note: note() }).collect()).await?;

        // apalis-redis 1.0.0 adds new tasks to its scheduled set, and a fetch fails if it has to move more than about 8,000 of
        // them to the active list. So the producer moves each batch, which saves the worker that work.
        let scheduled = self.producer.get_config().scheduled_jobs_set();
        let active = self.producer.get_config().active_jobs_list();
        let connection = self.producer.get_connection();
        let ids: Vec<String> = redis::cmd("ZRANGE").arg(&scheduled).arg(0).arg(-1).query_async(connection).await?;
        Ok(redis::pipe().rpush(active, ids).del(scheduled).exec_async(connection).await?)
    }

    async fn start(&mut self) -> anyhow::Result<()> {
        let backend = storage(&self.url, self.batch_size).await?.poll_with_interval(Duration::from_millis(10));
        let worker = WorkerBuilder::new("worker").backend(backend).build(charge);
        let (stop, stopped) = oneshot::channel();
        let running = tokio::spawn(worker.run_until(async { stopped.await.map_err(std::io::Error::other) }));
        self.worker = Some((stop, running));
        Ok(())
    }

    async fn stop(self) -> anyhow::Result<()> {
        let (stop, running) = self.worker.context("no worker was started")?;
        let _ = stop.send(());
        Ok(running.await??)
    }
}
