//! The database of an application, with the tables of the outbox.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq::database::DatabaseFuture;
use dtq::outbox::{Database, Dialect};
use sqlx::any::AnyPoolOptions;
use sqlx::{Any, AnyPool, AssertSqlSafe, Executor, Transaction};
use tempfile::TempDir;

use crate::{PostgresServer, drains, temp_dir};

dtq::driver!(sqlx::Any);

/// Returns a pool that connects when it is first used. Its time limits are long, because the machine may be busy.
pub fn connect_pool(url: &str) -> AnyPool {
    sqlx::any::install_default_drivers();
    let options = AnyPoolOptions::new().max_connections(20).after_connect(|connection, _| {
        Box::pin(async {
            if connection.backend_name() == "SQLite" {
                connection.execute("PRAGMA busy_timeout = 60000").await?;
            }
            Ok(())
        })
    });
    options.connect_lazy(url).expect("a valid URL")
}

/// A SQLite file or a Postgres server. Its methods panic if a statement fails.
#[derive(Debug)]
pub struct AppDatabase {
    /// Its kind.
    pub dialect: Dialect,
    /// Its URL.
    pub url: String,
    /// A pool of connections.
    pub pool: AnyPool,
    /// The server, unless the database is a file.
    pub server: Option<PostgresServer>,
    _folder: Option<TempDir>,
}

impl AppDatabase {
    /// Creates the database that `DTQ_TEST_DATABASE` names: `sqlite` (the default) or `postgres`.
    pub async fn new() -> Self {
        match std::env::var("DTQ_TEST_DATABASE").as_deref().unwrap_or("sqlite") {
            "sqlite" => Self::sqlite().await,
            "postgres" => Self::on(PostgresServer::start().unwrap()).await,
            other => panic!("DTQ_TEST_DATABASE is {other:?}: use sqlite or postgres"),
        }
    }

    /// Creates a SQLite file in a temporary folder.
    pub async fn sqlite() -> Self {
        let folder = temp_dir();
        let mut database = Self::sqlite_in(folder.path()).await;
        database._folder = Some(folder);
        database
    }

    /// Creates a SQLite file in this folder.
    pub async fn sqlite_in(folder: &Path) -> Self {
        let database = Self::at(Dialect::Sqlite, Self::sqlite_url(folder), None).await;
        database.execute("PRAGMA journal_mode = WAL").await;
        database
    }

    /// Returns the URL of the file that [`AppDatabase::sqlite_in`] creates.
    pub fn sqlite_url(folder: &Path) -> String {
        format!("sqlite://{}?mode=rwc", folder.join("application.db").display())
    }

    /// Creates the tables on a server.
    pub async fn on(server: PostgresServer) -> Self {
        Self::at(Dialect::Postgres, server.url(), Some(server)).await
    }

    async fn at(dialect: Dialect, url: String, server: Option<PostgresServer>) -> Self {
        let database = Self { dialect, pool: connect_pool(&url), url, server, _folder: None };
        database.execute(dialect.schema()).await;
        database
    }

    /// Returns the text for this kind of database.
    pub fn choose<'a>(&self, postgres: &'a str, sqlite: &'a str) -> &'a str {
        if self.dialect == Dialect::Postgres { postgres } else { sqlite }
    }

    /// Begins a transaction.
    pub async fn begin(&self) -> Transaction<'static, Any> {
        self.pool.begin().await.unwrap()
    }

    /// Runs any number of statements.
    pub async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// Returns the result of a query for one number.
    pub async fn number(&self, sql: &str) -> i64 {
        sqlx::query_scalar(AssertSqlSafe(sql))
            .fetch_one(&self.pool)
            .await
            .unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Returns the result of a query for one text column.
    pub async fn texts(&self, sql: &str) -> Vec<String> {
        sqlx::query_scalar(AssertSqlSafe(sql))
            .fetch_all(&self.pool)
            .await
            .unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Inserts a row into the outbox, as a program in another language does.
    pub async fn insert_row(&self, queue: &str, task: &str, payload: &str, options: &str) {
        let sql = "INSERT INTO dtq_outbox (queue, task, payload, options) VALUES ($1, $2, $3, $4)";
        sqlx::query(sql).bind(queue).bind(task).bind(payload).bind(options).execute(&self.pool).await.unwrap();
    }

    /// Returns the number of rows in the outbox.
    pub async fn rows(&self) -> i64 {
        self.number("SELECT count(*) FROM dtq_outbox").await
    }

    /// Returns the number of rows that are due and have no error.
    pub async fn due_rows(&self) -> i64 {
        self.number(&format!("SELECT count(*) FROM dtq_outbox WHERE error IS NULL AND due_at <= {}", self.now())).await
    }

    /// Waits until the relays have handled each row that is due, except for the retries of failing rows. The time limit
    /// applies to each step of their progress.
    pub async fn relayed(&self) {
        drains("due rows in the outbox", async || self.due_rows().await.unsigned_abs()).await;
    }

    /// Returns the errors of the rows in the outbox, in order.
    pub async fn errors(&self) -> Vec<String> {
        self.texts("SELECT error FROM dtq_outbox WHERE error IS NOT NULL ORDER BY seq").await
    }

    /// Makes the postponed rows due, as if their time had come.
    pub async fn make_due(&self) {
        let now = self.now();
        self.execute(&format!("UPDATE dtq_outbox SET due_at = {now} WHERE due_at > {now}")).await;
    }

    /// Makes all rows older.
    pub async fn age_rows(&self, by: Duration) {
        let second = self.choose("interval '1 second'", "1");
        self.execute(&format!("UPDATE dtq_outbox SET created_at = created_at - {} * {second}", by.as_secs())).await;
    }

    fn now(&self) -> &str {
        self.choose("now()", "(julianday('now') - 2440587.5) * 86400")
    }
}

/// A statement of a relay.
#[derive(Debug, Clone)]
pub struct Statement {
    /// Its text.
    pub sql: &'static str,
    /// Its parameter.
    pub parameter: String,
    /// The number of rows that it returned.
    pub rows: usize,
}

/// A pool for relays that records their statements. Its driver is implemented by hand.
#[derive(Debug, Clone)]
pub struct RecordingPool {
    pool: AnyPool,
    dialect: Dialect,
    statements: Arc<Mutex<Vec<Statement>>>,
}

impl RecordingPool {
    /// Wraps the pool of a database.
    pub fn new(database: &AppDatabase) -> Self {
        Self { pool: database.pool.clone(), dialect: database.dialect, statements: Arc::default() }
    }

    /// Returns the statements that have succeeded.
    pub fn statements(&self) -> Vec<Statement> {
        self.statements.lock().unwrap().clone()
    }

    /// Returns the statements that have read due rows.
    pub fn reads(&self) -> Vec<Statement> {
        self.statements().into_iter().filter(|statement| statement.parameter.contains("row_size")).collect()
    }

    /// Returns how many rows the relays have read, and so have sent.
    pub fn rows_read(&self) -> usize {
        self.reads().iter().map(|read| read.rows).sum()
    }
}

impl Database<Self> for RecordingPool {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
        Box::pin(async move {
            let rows: Vec<String> = sqlx::query_scalar(sql).bind(&parameter).fetch_all(&self.pool).await?;
            self.statements.lock().unwrap().push(Statement { sql, parameter, rows: rows.len() });
            Ok(rows)
        })
    }
}
