//! A `TestApp` with a Postgres store, the application's connections, and the tasks that several modules use.

use std::ops::Deref;
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{PostgresSchema, SqlSession, connect_pool};
use sqlx::{Any, AnyPool, AssertSqlSafe};

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

pub(crate) const PAID: Signal<u32> = Signal::new("paid");

pub(crate) type Transaction = sqlx::Transaction<'static, Any>;

#[dtq::task]
pub(crate) async fn echo(n: u32) -> u32 {
    n
}

#[dtq::task(unique = "user-{user}")]
pub(crate) async fn sync(user: u32, version: u32) -> (u32, u32) {
    (user, version)
}

#[dtq::task(group = "{tenant}", ordered)]
pub(crate) async fn hook(_tenant: u32, n: u32) -> u32 {
    n
}

#[dtq::task(idempotency_key = "order-{id}")]
pub(crate) async fn order(flow: &Flow, _id: u32) -> u32 {
    flow.signal(PAID).await
}

pub(crate) struct Fixture {
    app: TestApp,
    pub(crate) pool: AnyPool,
    /// Its search path is the store's schema.
    pub(crate) sql: SqlSession,
    pub(crate) schema: PostgresSchema,
}

impl Fixture {
    /// The store becomes that of the current runtime.
    pub(crate) async fn new() -> Self {
        let schema = PostgresSchema::create();
        let app = TestApp::postgres(&format!("{}&response_timeout=60s", schema.url())).await;
        let pool = connect_pool(&schema.url_at(schema.port()));
        app.state(pool.clone());
        Self { app, pool, sql: schema.session(), schema }
    }

    pub(crate) async fn begin(&self) -> Transaction {
        self.pool.begin().await.unwrap()
    }

    /// Begins a transaction, and takes its snapshot.
    pub(crate) async fn begin_at(&self, level: &str) -> Transaction {
        let mut tx = self.pool.begin_with(AssertSqlSafe(format!("BEGIN ISOLATION LEVEL {level}"))).await.unwrap();
        sqlx::query("SELECT 1").execute(&mut *tx).await.unwrap();
        tx
    }

    /// Returns an expression over the view's row for a task.
    pub(crate) fn view(&self, id: &TaskId, expression: &str) -> String {
        self.sql.run(&format!("SELECT {expression} FROM task_records WHERE id = '{id}'")).concat()
    }

    /// Checks a status in the view, then through a client, which applies the requests, and then in the view again.
    pub(crate) async fn assert_status(&self, id: &TaskId, status: Status) {
        assert_eq!(self.view(id, "status"), status.as_str());
        assert_eq!(self.client().get(id).await.unwrap().unwrap().status, status);
        assert_eq!(self.view(id, "status"), status.as_str());
    }

    /// Waits until a call of the store waits for a lock.
    pub(crate) async fn store_waits(&self) {
        let sql =
            "SELECT pid FROM pg_stat_activity WHERE application_name = current_schema AND wait_event_type = 'Lock'";
        dtq_tests::eventually("the call waits", async || self.sql.run(sql).pop()).await;
    }
}

impl Deref for Fixture {
    type Target = TestApp;

    fn deref(&self) -> &TestApp {
        &self.app
    }
}

#[track_caller]
pub(crate) fn assert_has(text: impl ToString, words: &str) {
    let text = text.to_string();
    assert!(text.contains(words), "no {words:?} in: {text}");
}
