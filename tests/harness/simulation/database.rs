//! The database of an application on simulated time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq::database::{DatabaseFuture, Transaction};
use dtq::outbox::{Database, Dialect};
use dtq_core::internal::clock::Clock;
use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};

/// The Julian day on which 1970 began.
const JULIAN_DAY_OF_1970: f64 = 2_440_587.5;

const MILLIS_PER_DAY: f64 = 86_400_000.0;

/// How long a relay waits for each statement, by default.
const LATENCY: Duration = Duration::from_millis(1);

/// An in-memory SQLite database with the tables of the outbox. It reads the simulated time, and the seed decides its
/// tokens.
///
/// A reference to it also serves as a transaction, which commits each statement at once.
#[derive(Debug, Clone)]
pub struct SimulatedDatabase {
    conn: Arc<Mutex<Connection>>,
    latency: Duration,
}

impl Default for SimulatedDatabase {
    fn default() -> Self {
        let conn = Connection::open_in_memory().unwrap();
        // The outbox calls these only as `julianday('now')` and `randomblob(16)`.
        let now =
            |_: &mut Context<'_>| Ok(JULIAN_DAY_OF_1970 + Clock::System.now().as_millis() as f64 / MILLIS_PER_DAY);
        let token = |_: &mut Context<'_>| Ok(fastrand::u128(..).to_be_bytes());
        conn.create_scalar_function("julianday", 1, FunctionFlags::SQLITE_UTF8, now).unwrap();
        conn.create_scalar_function("randomblob", 1, FunctionFlags::SQLITE_UTF8, token).unwrap();
        conn.execute_batch(Dialect::Sqlite.schema()).unwrap();
        Self { conn: Arc::new(Mutex::new(conn)), latency: LATENCY }
    }
}

impl SimulatedDatabase {
    /// Returns a handle on the same data, on which each statement of a relay takes this long.
    #[must_use]
    pub fn with_latency(&self, latency: Duration) -> Self {
        Self { latency, ..self.clone() }
    }

    /// Makes all rows older, and the postponed ones due.
    pub fn skip(&self, time: Duration) {
        let sql = "UPDATE dtq_outbox SET due_at = min(due_at, ?1 / 1000.0), created_at = created_at - ?2";
        self.conn.lock().unwrap().execute(sql, (Clock::System.now().as_millis(), time.as_secs_f64())).unwrap();
    }

    /// Returns the errors of the rows in the outbox.
    pub fn errors(&self) -> Vec<String> {
        let conn = self.conn.lock().unwrap();
        let mut select = conn.prepare_cached("SELECT error FROM dtq_outbox WHERE error IS NOT NULL").unwrap();
        select.query_map((), |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    }

    fn run(&self, sql: &str, parameter: String) -> rusqlite::Result<Vec<String>> {
        self.conn.lock().unwrap().prepare_cached(sql)?.query_map([parameter], |row| row.get(0))?.collect()
    }

    /// Returns the number of rows in the outbox.
    pub fn rows(&self) -> i64 {
        self.conn.lock().unwrap().query_row("SELECT count(*) FROM dtq_outbox", (), |row| row.get(0)).unwrap()
    }
}

impl Database<Self> for SimulatedDatabase {
    fn dialect(&self) -> Dialect {
        Dialect::Sqlite
    }

    fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
        Box::pin(async move {
            tokio::time::sleep(self.latency).await;
            Ok(self.run(sql, parameter)?)
        })
    }
}

impl Transaction<SimulatedDatabase> for &SimulatedDatabase {
    fn dialect(&self) -> Dialect {
        Dialect::Sqlite
    }

    fn is_open(&mut self) -> bool {
        true
    }

    fn query(&mut self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
        Box::pin(async move { Ok(self.run(sql, parameter)?) })
    }
}
