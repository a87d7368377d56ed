//! dtq with default settings.

mod actions;
mod checks;
mod command_line;
mod enqueue;
mod http;
mod listings;
mod schedules;
mod signals;
pub(super) mod tasks;
mod warm_up;

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use dtq::types::{QueueStats, TaskId};
use dtq::{App, Client, RunningWorker, Worker, WorkerConfig};
use sqlx::PgPool;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use self::command_line::CommandLine;
use self::http::Http;
use self::tasks::QUEUE;
use super::{CALLERS, Driver, open_pool};
use crate::features::case::Case;
use crate::features::feature::{Family, Feature, Interface};

pub(super) struct Dtq {
    case: Case,
    url: String,
    client: Client,
    /// The connections of the application.
    pool: Option<PgPool>,
    http: Option<Http>,
    /// The workflows that wait for a signal.
    ids: Mutex<Vec<TaskId>>,
}

impl Dtq {
    fn pool(&self) -> Result<&PgPool> {
        self.pool.as_ref().context("this interface has no pool")
    }

    fn http(&self) -> Result<&Http> {
        self.http.as_ref().context("this interface has no HTTP server")
    }

    fn command_line(&self) -> CommandLine<'_> {
        CommandLine { url: &self.url }
    }

    /// Returns how many calls for single items are made at once. A script runs one command after another.
    fn callers(&self) -> usize {
        if self.case.interface == Interface::Cli { 1 } else { CALLERS }
    }

    async fn stats(&self) -> Result<QueueStats> {
        Ok(self.client.queue(QUEUE).stats().await?)
    }

    /// Starts a worker that has only the tasks of the feature, so that no other task's limits apply to the queue.
    async fn start_worker(&self) -> Result<RunningWorker> {
        let mut app = App::new();
        app.only_registered();
        match self.case.feature {
            Feature::Retried => app.register::<tasks::retried>(),
            Feature::Unique => app.register::<tasks::unique>(),
            Feature::Idempotent => app.register::<tasks::idempotent>(),
            Feature::Grouped | Feature::Cancel | Feature::Change => app.register::<tasks::grouped>(),
            Feature::Ordered => app.register::<tasks::ordered>(),
            Feature::Limited => app.register::<tasks::limited>(),
            Feature::Rated => app.register::<tasks::rated>(),
            Feature::Batched => app.register::<tasks::batched>(),
            Feature::Once => app.register::<tasks::with_once>(),
            Feature::Progress => app.register::<tasks::with_progress>(),
            Feature::Secrets => app.register::<tasks::with_secret>(),
            Feature::Signals => app.register::<tasks::await_signal>(),
            Feature::Agent => {
                app.register::<tasks::agent>().register::<tasks::ask_model>().register::<tasks::call_tool>()
            }
            feature if feature.family() == Family::Workflows => {
                app.register::<tasks::chain>().register::<tasks::fan_out>();
                app.register::<tasks::plain>().register::<tasks::inline>()
            }
            _ => app.register::<tasks::plain>(),
        };
        let config = WorkerConfig::new().queues([QUEUE.parse()?]).concurrency(self.case.concurrency);
        Ok(Worker::new(self.client.clone(), app, config)?.start().await?)
    }
}

impl Driver for Dtq {
    async fn connect(case: Case, url: &str) -> Result<Self> {
        let client = Client::connect(url)?;
        client.check().await?;
        Ok(Self { case, url: url.to_owned(), client, pool: None, http: None, ids: Mutex::default() })
    }

    async fn prepare_calls(&mut self) -> Result<()> {
        let worker = self.start_worker().await?;
        match self.case.interface {
            Interface::Transaction | Interface::Sql => self.pool = Some(open_pool(&self.url).await?),
            Interface::Http => self.http = Some(Http::serve(self.client.clone()).await?),
            Interface::Rust | Interface::Cli => {}
        }
        if self.case.interface == Interface::Sql && self.case.feature != Feature::Signals {
            self.await_definition().await?;
        }
        worker.stop().await;
        Ok(())
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        match (self.case.feature, self.case.enqueue_interface()) {
            (Feature::Scheduled, _) => self.add_schedules(numbers).await,
            (_, Interface::Rust | Interface::Transaction) => self.enqueue_in_rust(numbers).await,
            (_, Interface::Sql) => self.enqueue_in_sql(numbers).await,
            (_, Interface::Http) => self.enqueue_over_http(numbers).await,
            (_, Interface::Cli) => self.enqueue_with_commands(numbers).await,
        }
    }

    async fn await_effect(&self) -> Result<()> {
        if self.pool.is_some() {
            // A bulk action first applies all requests of committed transactions. This one then matches no task.
            self.client.queue(QUEUE).dead_letters().requeue("").await?;
        }
        Ok(())
    }

    async fn prepare_run(&self) -> Result<()> {
        if self.case.feature == Feature::Scheduled {
            return self.make_schedules_due_once().await;
        }
        self.check_backlog().await
    }

    async fn warm_up(&self) -> Result<()> {
        warm_up::run(&self.client).await
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        let worker = self.start_worker().await?;
        stop.cancelled().await;
        ensure!(worker.stop().await.drained, "not all tasks were settled");
        Ok(())
    }

    async fn unfinished(&self) -> Result<usize> {
        Ok(self.stats().await?.unfinished().try_into()?)
    }

    async fn check(&self) -> Result<()> {
        self.check_outcomes().await?;
        self.check_feature().await
    }
}
