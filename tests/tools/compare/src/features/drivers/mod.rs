//! What the workloads need from a library, and its implementation for each.

mod with_apalis;
mod with_dbos;
mod with_dtq;
mod with_graphile;
mod with_river;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio_util::sync::CancellationToken;

use self::with_dtq::tasks::{BACKOFF, RATE};
use super::case::Case;
use super::feature::{Family, Feature};
use super::workloads::{action, backlog, listing, signals};
use crate::contenders::{Library, TIME_LIMIT};
use crate::ledger::{ledger, note};
use crate::stores::StoreKind;

/// How many calls are made at once, where a library has no call for many items.
const CALLERS: usize = 16;
/// The number of connections in a pool. This is the default of sqlx.
const POOL_SIZE: u32 = 10;
/// The number of tasks in a page of a listing. This is the limit of the HTTP API.
const PAGE: u32 = 500;

/// A producer or a worker with its own connections.
pub(super) trait Driver: Sized + Send + Sync + 'static {
    /// False if the library's schedules are part of the workers' configuration.
    const STORES_SCHEDULES: bool = true;

    /// Also creates the tables if they are missing.
    async fn connect(case: Case, url: &str) -> Result<Self>;

    /// Does what a producer needs before its first call. This is not timed.
    async fn prepare_calls(&mut self) -> Result<()> {
        Ok(())
    }

    /// Creates the tasks, workflows or schedules with these numbers.
    async fn enqueue(&self, numbers: Range<usize>) -> Result<()>;

    /// Waits for the work that the store has deferred until after the calls.
    async fn await_effect(&self) -> Result<()> {
        Ok(())
    }

    /// Does what is needed between the calls and the run. This is not timed.
    async fn prepare_run(&self) -> Result<()> {
        Ok(())
    }

    /// Does what a worker would otherwise do at its first tasks, and then never again. This is not timed.
    async fn warm_up(&self) -> Result<()> {
        Ok(())
    }

    /// Runs tasks until it is stopped, and then settles those that it has.
    fn work(self, name: String, stop: CancellationToken) -> impl Future<Output = Result<()>> + Send;

    /// Waits until the store has the ends of all workflows.
    async fn await_workflows(&self) -> Result<()> {
        until(async || Ok(self.unfinished().await? == 0)).await
    }

    /// Returns the number of unfinished tasks in the store.
    async fn unfinished(&self) -> Result<usize>;

    /// Checks what the ledger cannot see, after the run.
    async fn check(&self) -> Result<()> {
        Ok(())
    }
}

pub(super) trait Signals: Driver {
    /// Waits until all workflows wait for their signal.
    async fn await_waiting(&self) -> Result<()>;

    /// Sends each workflow its number.
    async fn signal_all(&self) -> Result<()>;
}

pub(super) trait Actions: Driver {
    /// Cancels all tasks before a requeue.
    async fn cancel_all(&self) -> Result<()>;

    /// Applies the action to all tasks, and waits for its effect.
    async fn act(&self) -> Result<()>;

    /// Returns the number of tasks in the state that the action leads to.
    async fn affected(&self) -> Result<usize>;
}

pub(super) trait Listings: Driver {
    /// Reads all tasks that match the filter, and returns their number.
    async fn list(&self) -> Result<usize>;

    /// Enqueues a task that the search must find.
    async fn enqueue_match(&self) -> Result<()>;
}

#[tokio::main]
pub(super) async fn run(case: Case, url: &str) -> Result<()> {
    match (case.library, case.feature.family()) {
        (Library::Dtq, Family::Signals) => signals::<with_dtq::Dtq>(case, url).await,
        (Library::Dtq, Family::Actions) => action::<with_dtq::Dtq>(case, url).await,
        (Library::Dtq, Family::Listings) => listing::<with_dtq::Dtq>(case, url).await,
        (Library::Dtq, _) => backlog::<with_dtq::Dtq>(case, url).await,
        (Library::Apalis, _) if case.store == StoreKind::Redis => backlog::<with_apalis::OnRedis>(case, url).await,
        (Library::Apalis, _) => backlog::<with_apalis::OnPostgres>(case, url).await,
        (Library::Dbos, Family::Signals) => signals::<with_dbos::Dbos>(case, url).await,
        (Library::Dbos, _) => backlog::<with_dbos::Dbos>(case, url).await,
        (Library::Graphile, Family::Actions) => action::<with_graphile::Graphile>(case, url).await,
        (Library::Graphile, _) => backlog::<with_graphile::Graphile>(case, url).await,
        (Library::River, Family::Listings) => listing::<with_river::River>(case, url).await,
        (Library::River, _) => backlog::<with_river::River>(case, url).await,
        (library @ (Library::Awa | Library::Bullmq | Library::Table), _) => bail!("{} has no driver", library.name()),
    }
}

/// The arguments of a task in the other libraries.
#[derive(Debug, Clone, Serialize, Deserialize, riverqueue::JobArgs)]
#[river(kind = "item")]
struct Item {
    number: usize,
    note: String,
}

impl Item {
    fn new(number: usize) -> Self {
        Self { number, note: note() }
    }

    /// The handler in the other libraries.
    async fn handle(self, feature: Feature) -> Result<(), &'static str> {
        let Self { number, note } = self;
        match feature {
            Feature::Retried => ledger().run_after_failure(number, &note)?,
            Feature::Ordered => ledger().run_in_order(number, &note),
            Feature::Limited => ledger().run_within_limit(number, &note).await,
            _ => ledger().run(number, &note),
        }
        Ok(())
    }
}

/// Makes a call for each number, with so many at once.
async fn call_each(numbers: Range<usize>, at_once: usize, call: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
    stream::iter(numbers).map(|number| call(number)).buffer_unordered(at_once).try_collect().await
}

/// Polls a store until a condition holds. The pauses grow, so that the polling adds little to the server's CPU time.
async fn until(condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !condition().await? {
        ensure!(began.elapsed() < TIME_LIMIT, "the store has not caught up in {TIME_LIMIT:?}");
        tokio::time::sleep((began.elapsed() / 4).clamp(Duration::from_millis(1), Duration::from_millis(50))).await;
    }
    Ok(())
}

/// Opens all connections at once, so that no phase includes that time.
async fn open_pool(url: &str) -> Result<PgPool> {
    Ok(PgPoolOptions::new().min_connections(POOL_SIZE).max_connections(POOL_SIZE).connect(url).await?)
}

/// Runs a query that returns a count.
async fn count(pool: &PgPool, query: &'static str) -> Result<usize> {
    Ok(sqlx::query_scalar::<_, i64>(query).fetch_one(pool).await?.try_into()?)
}
