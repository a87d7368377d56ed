//! The application's transactions in the database of a Postgres store. About half of the calls and attempts use one.
//!
//! Their connections have no proxy and a user of their own, so a worker that is cut off from the store can still
//! commit.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context;
use dtq::types::TaskId;
use sqlx::any::AnyPoolOptions;
use sqlx::{Any, AnyPool, AssertSqlSafe, Transaction};
use tokio::time::sleep;

use crate::run::eventually;

const URL_FILE: &str = "database-url";

static DATABASE: OnceLock<Database> = OnceLock::new();

pub(crate) struct Database(AnyPool);

impl Database {
    /// Creates the application's table, and tells the other processes where it is.
    pub(crate) fn create(folder: &Path, url: &str) -> anyhow::Result<()> {
        dtq_tests::SqlSession::open(url).try_run("CREATE TABLE writes (task text, token text)")?;
        std::fs::write(folder.join(URL_FILE), url)?;
        Self::open(folder)
    }

    /// Sets up this process, if the run has such a database.
    pub(crate) fn open(folder: &Path) -> anyhow::Result<()> {
        if let Ok(url) = std::fs::read_to_string(folder.join(URL_FILE)) {
            sqlx::any::install_default_drivers();
            let pool = AnyPoolOptions::new().max_connections(3).connect_lazy(&url)?;
            DATABASE.get_or_init(|| Self(pool));
        }
        Ok(())
    }

    pub(crate) fn get() -> anyhow::Result<&'static Self> {
        DATABASE.get().context("the store is not on Postgres")
    }

    /// Repeats a script until it succeeds, because the server may be restarting.
    pub(crate) async fn run(&self, script: &str) -> anyhow::Result<()> {
        eventually(async || sqlx::raw_sql(AssertSqlSafe(script)).execute(&self.0).await.map(drop)).await
    }

    pub(crate) async fn hold_snapshot(&self, time: Duration) -> anyhow::Result<()> {
        let _connection = eventually(async || {
            let mut connection = self.0.acquire().await?.detach();
            let begin =
                "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM dtq.schema_version, dtq.task_records LIMIT 1";
            sqlx::raw_sql(begin).execute(&mut connection).await?;
            anyhow::Ok(connection)
        })
        .await?;
        sleep(time).await;
        Ok(())
    }

    pub(crate) async fn slow_down_flushes(&self, time: Duration) -> anyhow::Result<()> {
        self.run("ALTER SYSTEM SET commit_siblings = 0").await?;
        for (micros, time) in [(20_000, time), (0, Duration::ZERO)] {
            self.run(&format!("ALTER SYSTEM SET commit_delay = {micros}")).await?;
            self.run("SELECT pg_reload_conf()").await?;
            sleep(time).await;
        }
        Ok(())
    }

    /// Returns the database every other time, on average.
    pub(crate) fn sometimes() -> Option<&'static Self> {
        DATABASE.get().filter(|_| fastrand::bool())
    }

    /// Begins a transaction at a random isolation level.
    pub(crate) async fn begin(&self) -> sqlx::Result<Transaction<'static, Any>> {
        let statements = ["BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ", "BEGIN ISOLATION LEVEL SERIALIZABLE"];
        self.0.begin_with(statements[fastrand::usize(..statements.len())]).await
    }

    /// Returns the store's time in milliseconds. Unlike a call of the store, this cannot help to apply a commit.
    pub(crate) async fn now(&self) -> sqlx::Result<i64> {
        sqlx::query_scalar("SELECT ceil(1000 * extract(epoch FROM clock_timestamp()))::bigint").fetch_one(&self.0).await
    }

    /// Removes and returns what attempts have committed with `complete_in`: their tasks and their tokens.
    pub(crate) async fn take_writes() -> anyhow::Result<Vec<(TaskId, String)>> {
        let Some(Self(pool)) = DATABASE.get() else { return Ok(Vec::new()) };
        let rows: Vec<(String, String)> =
            sqlx::query_as("DELETE FROM writes RETURNING task, token").fetch_all(pool).await?;
        rows.into_iter().map(|(task, token)| Ok((task.parse()?, token))).collect()
    }
}
