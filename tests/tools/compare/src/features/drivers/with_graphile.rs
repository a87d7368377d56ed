//! graphile_worker, with the settings of the scenarios. Its actions need the jobs' ids, which the producer keeps.

use std::ops::Range;
use std::time::SystemTime;

use anyhow::Result;
use graphile_worker::worker_utils::types::RescheduleJobOptions;
use graphile_worker::{IntoTaskHandlerResult, JobSpec, TaskHandler, Worker, WorkerContext};
use sqlx::PgPool;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Actions, Driver, Item, count, open_pool};
use crate::contenders::POLL_INTERVAL;
use crate::contenders::with_graphile::{options, run_until};
use crate::features::case::Case;
use crate::features::feature::{Feature, Interface};
use crate::ledger::ORDERED_GROUPS;

const ADD_JOBS: &str = "SELECT count(*) FROM graphile_worker.add_jobs(ARRAY(
    SELECT ('item', payload::json, queue, now() + make_interval(secs => $4), NULL, key, NULL, NULL)
           ::graphile_worker.job_spec
    FROM unnest($1::text[], $2::text[], $3::text[]) AS job (payload, queue, key)))";

impl TaskHandler for Item {
    const IDENTIFIER: &'static str = "item";

    async fn run(self, context: WorkerContext) -> impl IntoTaskHandlerResult {
        let feature = *context.get_ext::<Feature>().ok_or("the worker has no feature")?;
        self.handle(feature).await
    }
}

pub(super) struct Graphile {
    case: Case,
    worker: Worker,
    pool: PgPool,
    ids: Mutex<Vec<i64>>,
}

impl Graphile {
    fn spec(&self, number: usize) -> JobSpec {
        let feature = self.case.feature;
        JobSpec {
            run_at: self.case.delay().map(|delay| (SystemTime::now() + delay).into()),
            job_key: (feature == Feature::Unique).then(|| number.to_string()),
            // The jobs of a named queue run one at a time.
            queue_name: (feature == Feature::Ordered).then(|| (number % ORDERED_GROUPS).to_string()),
            ..JobSpec::default()
        }
    }

    async fn add_in_sql(&self, jobs: &[(Item, &JobSpec)]) -> Result<()> {
        let payloads = jobs.iter().map(|(item, _)| serde_json::to_string(item)).collect::<Result<Vec<_>, _>>()?;
        let query = sqlx::query(ADD_JOBS)
            .bind(payloads)
            .bind(Vec::from_iter(jobs.iter().map(|(_, spec)| spec.queue_name.clone())))
            .bind(Vec::from_iter(jobs.iter().map(|(_, spec)| spec.job_key.clone())))
            .bind(self.case.delay().map(|delay| delay.as_secs_f64()));
        query.execute(&self.pool).await?;
        Ok(())
    }

    /// Applies an action in a transaction, or on a connection that commits by itself.
    async fn apply(&self, action: Feature, connection: &mut sqlx::PgConnection) -> Result<()> {
        let ids = self.ids.lock().await;
        let mut utils = self.worker.create_utils().with_executor(connection);
        let unchanged = RescheduleJobOptions::default();
        match action {
            Feature::Cancel => utils.permanently_fail_jobs(&ids, "cancelled").await?,
            Feature::Change => {
                utils.reschedule_jobs(&ids, RescheduleJobOptions { priority: Some(9), ..unchanged }).await?
            }
            _ => {
                let from_now =
                    RescheduleJobOptions { run_at: Some(SystemTime::now().into()), attempts: Some(0), ..unchanged };
                utils.reschedule_jobs(&ids, from_now).await?
            }
        };
        Ok(())
    }
}

impl Driver for Graphile {
    async fn connect(case: Case, url: &str) -> Result<Self> {
        let options = options(case.concurrency).poll_interval(POLL_INTERVAL).add_extension(case.feature);
        let pool = open_pool(url).await?;
        let worker = options.define_job::<Item>().pg_pool(pool.clone()).init().await?;
        Ok(Self { case, worker, pool, ids: Mutex::default() })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let specs: Vec<_> = numbers.clone().map(|number| self.spec(number)).collect();
        let jobs: Vec<_> = numbers.map(Item::new).zip(&specs).collect();
        let utils = self.worker.create_utils();
        match self.case.enqueue_interface() {
            Interface::Sql => self.add_in_sql(&jobs).await?,
            Interface::Transaction => {
                let mut tx = self.pool.begin().await?;
                utils.with_executor(&mut tx).add_jobs(&jobs).await?;
                tx.commit().await?;
            }
            _ => self.ids.lock().await.extend(utils.add_jobs(&jobs).await?.iter().map(|job| *job.id())),
        }
        Ok(())
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        run_until(&self.worker, stop).await
    }

    async fn unfinished(&self) -> Result<usize> {
        count(&self.pool, "SELECT count(*) FROM graphile_worker.jobs").await
    }
}

impl Actions for Graphile {
    async fn cancel_all(&self) -> Result<()> {
        self.apply(Feature::Cancel, &mut *self.pool.acquire().await?).await
    }

    async fn act(&self) -> Result<()> {
        if self.case.interface != Interface::Transaction {
            return self.apply(self.case.feature, &mut *self.pool.acquire().await?).await;
        }
        let mut tx = self.pool.begin().await?;
        self.apply(self.case.feature, &mut tx).await?;
        Ok(tx.commit().await?)
    }

    async fn affected(&self) -> Result<usize> {
        let query = match self.case.feature {
            Feature::Cancel => "SELECT count(*) FROM graphile_worker.jobs WHERE attempts = max_attempts",
            Feature::Change => "SELECT count(*) FROM graphile_worker.jobs WHERE priority = 9",
            _ => "SELECT count(*) FROM graphile_worker.jobs WHERE attempts < max_attempts AND run_at <= now()",
        };
        count(&self.pool, query).await
    }
}
