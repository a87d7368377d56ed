//! River, with its default settings except for shorter waits.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use riverqueue::jiff::Timestamp;
use riverqueue::migrate::PostgresMigrator;
use riverqueue::{
    BoxError, Client, InsertOpts, IntervalSchedule, Job, JobListParams, JobRow, MaintenanceConfig, PeriodicJob,
    PeriodicJobOpts, QueueConfig, RetryPolicy, UniqueOpts, WorkContext, WorkError, WorkOutcome, Workers,
};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use tokio_util::sync::CancellationToken;

use super::{BACKOFF, Driver, Item, Listings, PAGE, POOL_SIZE, call_each, count, open_pool};
use crate::contenders::POLL_INTERVAL;
use crate::features::case::Case;
use crate::features::feature::{Feature, Interface};

pub(super) struct River {
    case: Case,
    client: Client,
    pool: PgPool,
}

#[derive(Serialize, Deserialize, riverqueue::JobArgs)]
#[river(kind = "wanted")]
struct Wanted {}

struct FixedBackoff;

impl RetryPolicy for FixedBackoff {
    fn next_retry(&self, _: &JobRow, _: &WorkError, _: Timestamp) -> Duration {
        BACKOFF
    }
}

impl River {
    async fn insert(&self, numbers: Range<usize>) -> Result<()> {
        let mut options = InsertOpts::default();
        if let Some(delay) = self.case.delay() {
            options = options.with_scheduled_at((SystemTime::now() + delay).try_into()?);
        }
        // By default, a completed job keeps its unique key, as a task keeps its idempotency key.
        if matches!(self.case.feature, Feature::Unique | Feature::Idempotent) {
            options = options.with_unique(UniqueOpts::default().with_by_args(true));
        }
        let insert = self.client.insert_many(numbers.map(|number| (Item::new(number), options.clone())));
        if self.case.enqueue_interface() == Interface::Transaction {
            let mut tx = self.pool.begin().await?;
            insert.tx(&mut tx).await?;
            tx.commit().await?;
        } else {
            insert.await?;
        }
        Ok(())
    }
}

impl Driver for River {
    const STORES_SCHEDULES: bool = false;

    async fn connect(case: Case, url: &str) -> Result<Self> {
        let pool = open_pool(url).await?;
        PostgresMigrator::new(pool.clone()).migrate_up().await?;
        let mut workers = Workers::new();
        workers.add_fn(move |_: WorkContext, job: Job<Item>| async move {
            job.args.handle(case.feature).await?;
            Ok::<_, BoxError>(WorkOutcome::Complete)
        })?;
        let queue = QueueConfig::new(case.concurrency)
            .with_fetch_cooldown(riverqueue::FETCH_COOLDOWN_MIN)
            .with_fetch_poll_interval(POLL_INTERVAL);
        let mut builder = Client::builder(pool.clone())
            .workers(workers)
            .allow_unregistered_job_kinds()
            .queue("default", queue)
            .maintenance(MaintenanceConfig::default().with_scheduler_interval(POLL_INTERVAL))
            .retry_policy(FixedBackoff);
        if case.feature == Feature::Scheduled {
            for number in 0..case.items {
                let daily = IntervalSchedule::new(Duration::from_hours(24))?;
                let at_once = PeriodicJobOpts::new().with_run_on_start(true);
                builder = builder.periodic_job(PeriodicJob::with_options(daily, move || Item::new(number), at_once));
            }
        }
        Ok(Self { case, client: builder.build()?, pool })
    }

    /// River inserts the jobs of a call one after another, so each connection gets a share of them.
    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let share = numbers.len().div_ceil(POOL_SIZE as usize);
        call_each(0..numbers.len().div_ceil(share), POOL_SIZE as usize, async |part| {
            let first = numbers.start + part * share;
            self.insert(first..numbers.end.min(first + share)).await
        })
        .await
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        Ok(self.client.start_with_graceful_stop(stop.cancelled_owned())?.wait().await?)
    }

    async fn unfinished(&self) -> Result<usize> {
        count(&self.pool, "SELECT count(*) FROM river_job WHERE state <> 'completed'").await
    }
}

impl Listings for River {
    async fn list(&self) -> Result<usize> {
        let mut filter = JobListParams::default().limit(PAGE);
        if self.case.feature == Feature::SearchTask {
            filter = filter.kinds(["wanted"]);
        }
        let mut listed = 0;
        loop {
            let page = self.client.jobs().list(filter.clone()).await?;
            listed += page.jobs.len();
            let Some(cursor) = page.last_cursor else { return Ok(listed) };
            filter = filter.after(cursor);
        }
    }

    async fn enqueue_match(&self) -> Result<()> {
        self.client.insert(Wanted {}).await?;
        Ok(())
    }
}
