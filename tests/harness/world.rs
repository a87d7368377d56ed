//! The environment of a check: an empty store and its clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dtq::types::Timestamp;
use dtq::{Client, ClientLimits};
use dtq_core::internal::clock::{Clock, ManualClock};
use dtq_core::store::Store;
use dtq_redis::{RedisOptions, RedisStore};
use dtq_sqlite::{SqliteOptions, SqliteStore};
use tempfile::TempDir;

use crate::{DEFAULT, RedisServer, Tables, Topology, temp_dir};

/// How long stores and clients wait for a reply, because a busy machine may reply late. Tests of outages set their own
/// limits.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);

/// An empty store for one test. The test moves its clock; on Redis, real time passes, too. Redis stores are used with
/// the rights of the user `dtq` in docs/operations/redis.md.
pub struct World {
    store: Arc<dyn Store>,
    home: Home,
    /// True once the check has had direct access to a server, and so may have changed its settings.
    has_exposed_server: AtomicBool,
}

enum Home {
    Sql(Database, ManualClock),
    Redis(Topology),
}

enum Database {
    File(TempDir),
    /// An in-memory store, which all handles share.
    Memory(SqliteStore),
    #[cfg(feature = "standard")]
    /// With the calls of the world's own store.
    Postgres(crate::PostgresSchema, Arc<dtq_postgres::CallCounts>),
}

/// Only the tiers that may use a server have these constructors.
#[cfg(feature = "standard")]
impl World {
    /// A store in a Postgres schema of its own.
    pub async fn postgres() -> Self {
        Self::at(Home::Sql(Database::postgres(), ManualClock::new())).await
    }

    /// Deletes the data of a Postgres store, and returns the world if another check can use it. Its sessions then
    /// still have their plans, which take longer to make than most checks.
    pub(crate) fn into_reusable_postgres(mut self) -> Option<Self> {
        let Home::Sql(Database::Postgres(schema, calls), clock) = &self.home else { return None };
        let is_idle = Arc::strong_count(&self.store) == 1 && calls.in_flight.load(Ordering::Relaxed) == 0;
        let is_reusable = is_idle && !*self.has_exposed_server.get_mut() && schema.empty();
        clock.set(Clock::System.now());
        is_reusable.then_some(self)
    }

    /// The same Postgres store, opened with another URL and other options.
    pub fn through(self, url: &str, options: dtq::PostgresOptions) -> Self {
        let Home::Sql(_, clock) = &self.home else { panic!("this world is not on Postgres") };
        Self { store: open_postgres(url, options, clock), has_exposed_server: true.into(), ..self }
    }

    /// The schema of the store, if that is on Postgres.
    pub fn schema(&self) -> Option<&crate::PostgresSchema> {
        let Home::Sql(Database::Postgres(schema, _), _) = &self.home else { return None };
        self.has_exposed_server.store(true, Ordering::Relaxed);
        Some(schema)
    }

    /// A store on a redis-server of its own.
    pub async fn redis() -> Self {
        Self::redis_with(&[]).await
    }

    /// A store on a redis-server that was started with further arguments.
    pub async fn redis_with(arguments: &[&str]) -> Self {
        Self::on(Topology::Single(RedisServer::start_with(arguments))).await
    }

    /// A store on a redis-server that a sentinel names, over TLS. The server loads no functions.
    pub async fn sentinel() -> Self {
        Self::on(Topology::sentinel().unwrap()).await
    }

    /// A store on a cluster of three nodes.
    pub async fn cluster() -> Self {
        Self::on(Topology::cluster().unwrap()).await
    }

    /// Returns the servers if another check can use them after a reset.
    pub(crate) fn into_reusable_servers(self) -> Option<Topology> {
        match self.home {
            Home::Redis(servers) if !self.has_exposed_server.into_inner() => Some(servers),
            _ => None,
        }
    }
}

impl World {
    /// An embedded store in a temporary directory.
    pub async fn sqlite() -> Self {
        Self::sqlite_in(temp_dir()).await
    }

    /// An embedded store in the file `dtq.db` of this directory.
    pub async fn sqlite_in(dir: TempDir) -> Self {
        Self::at(Home::Sql(Database::File(dir), ManualClock::new())).await
    }

    /// An embedded store in memory. In a simulation, it runs on simulated time.
    pub async fn in_memory() -> Self {
        Self::at(Home::memory(ManualClock::new())).await
    }

    /// A store on these servers.
    pub async fn on(servers: Topology) -> Self {
        Self::at(Home::Redis(servers)).await
    }

    async fn at(home: Home) -> Self {
        let store = home.open().await;
        Self { store, home, has_exposed_server: false.into() }
    }

    /// The store under test.
    pub fn store(&self) -> Arc<dyn Store> {
        self.store.clone()
    }

    /// A client of the store under test, with the same timeout as the store.
    pub fn client(&self) -> Client {
        Client::with_store(self.store()).with_limits(ClientLimits::default().enqueue_timeout(STORE_TIMEOUT))
    }

    /// A second handle on the same data, as in another process.
    pub async fn second_store(&self) -> Arc<dyn Store> {
        self.home.open().await
    }

    /// Drops all handles, and opens the same data again.
    pub async fn reopened(self) -> Self {
        let Self { store, home, has_exposed_server } = self;
        drop(store);
        Self { has_exposed_server, ..Self::at(home).await }
    }

    /// The same store without data. Its clock continues.
    pub async fn emptied(self) -> Self {
        #[cfg(feature = "standard")]
        if matches!(&self.home, Home::Sql(Database::Postgres(schema, _), _) if schema.empty()) {
            return self;
        }
        let Self { store, home, has_exposed_server } = self;
        drop(store);
        let home = match home {
            Home::Sql(Database::File(_), clock) => Home::Sql(Database::File(temp_dir()), clock),
            #[cfg(feature = "standard")]
            Home::Sql(Database::Postgres(..), clock) => Home::Sql(Database::postgres(), clock),
            Home::Sql(Database::Memory(_), clock) => Home::memory(clock),
            Home::Redis(servers) => {
                servers.primaries().iter().for_each(|server| server.command(&["FLUSHALL"]));
                Home::Redis(servers)
            }
        };
        Self { has_exposed_server, ..Self::at(home).await }
    }

    /// The current time of the store's clock.
    pub fn now(&self) -> Timestamp {
        match &self.home {
            Home::Sql(_, clock) => clock.now(),
            Home::Redis(servers) => {
                let (seconds, micros): (i64, i64) = servers.server_of(DEFAULT).command(&["TIME"]);
                Timestamp::from_millis(seconds * 1000 + micros / 1000)
            }
        }
    }

    /// Moves the store's clock forward.
    pub fn advance(&self, by: Duration) {
        match &self.home {
            Home::Sql(_, clock) => clock.advance(by),
            Home::Redis(servers) => servers.primaries().iter().for_each(|server| server.advance(by)),
        }
    }

    /// Sets the store's clock back.
    pub fn set_back(&self, by: Duration) {
        match &self.home {
            Home::Sql(_, clock) => {
                let by = i64::try_from(by.as_millis()).expect("a duration that fits");
                clock.set(Timestamp::from_millis(clock.now().as_millis() - by));
            }
            Home::Redis(servers) => servers.primaries().iter().for_each(|server| server.set_back(by)),
        }
    }

    /// Returns true if the store is on Postgres.
    pub fn is_postgres(&self) -> bool {
        match &self.home {
            #[cfg(feature = "standard")]
            Home::Sql(Database::Postgres(..), _) => true,
            _ => false,
        }
    }

    /// The tolerance for instants and durations because real time passes. Zero on SQLite and Postgres.
    pub fn slack(&self) -> Duration {
        match self.home {
            Home::Sql(..) => Duration::ZERO,
            Home::Redis(_) => Duration::from_secs(10),
        }
    }

    /// Where another process finds the same data: a URL or a path.
    pub fn place(&self) -> String {
        match &self.home {
            #[cfg(feature = "standard")]
            Home::Sql(Database::Postgres(schema, _), _) => {
                self.has_exposed_server.store(true, Ordering::Relaxed);
                schema.url()
            }
            Home::Sql(Database::File(_), _) => self.file().to_string_lossy().into_owned(),
            Home::Sql(Database::Memory(_), _) => panic!("other processes cannot open an in-memory store"),
            Home::Redis(servers) => servers.worker_url(),
        }
    }

    /// Returns true if the store is on Redis.
    pub fn is_redis(&self) -> bool {
        matches!(self.home, Home::Redis(_))
    }

    /// The Redis server of the default queue.
    ///
    /// # Panics
    /// When this is not a Redis world.
    pub fn server(&self) -> &RedisServer {
        self.server_of(DEFAULT)
    }

    /// The Redis server of a queue.
    ///
    /// # Panics
    /// When this is not a Redis world.
    pub fn server_of(&self, queue: &str) -> &RedisServer {
        self.has_exposed_server.store(true, Ordering::Relaxed);
        match &self.home {
            Home::Redis(servers) => servers.server_of(queue),
            Home::Sql(..) => panic!("this world has no redis-server"),
        }
    }

    /// Opens a connection to the tables of SQLite or Postgres, as another program would.
    pub fn tables(&self) -> Tables {
        #[cfg(feature = "standard")]
        if let Some(schema) = self.schema() {
            return Tables::Postgres(schema.session());
        }
        let file = rusqlite::Connection::open(self.file()).unwrap();
        file.busy_timeout(STORE_TIMEOUT).unwrap();
        Tables::Sqlite(file)
    }

    /// The database file of the store.
    ///
    /// # Panics
    /// When this is not a SQLite world.
    pub fn file(&self) -> std::path::PathBuf {
        match &self.home {
            Home::Sql(Database::File(dir), _) => dir.path().join("dtq.db"),
            _ => panic!("this world has no file"),
        }
    }
}

#[cfg(feature = "standard")]
impl Database {
    fn postgres() -> Self {
        Self::Postgres(crate::PostgresSchema::create(), Arc::default())
    }
}

impl Home {
    fn memory(clock: ManualClock) -> Self {
        let options = SqliteOptions::default().clock(Clock::Manual(clock.clone()));
        Self::Sql(Database::Memory(SqliteStore::in_memory(options).expect("open the database")), clock)
    }

    async fn open(&self) -> Arc<dyn Store> {
        match self {
            Self::Sql(Database::File(dir), clock) => {
                let options = SqliteOptions::default().clock(Clock::Manual(clock.clone()));
                Arc::new(SqliteStore::open(dir.path().join("dtq.db"), options).expect("open the file"))
            }
            #[cfg(feature = "standard")]
            Self::Sql(Database::Postgres(schema, calls), clock) => {
                open_postgres(&schema.url(), dtq::PostgresOptions::default().count_calls(calls.clone()), clock)
            }
            Self::Sql(Database::Memory(store), _) => Arc::new(store.clone()),
            Self::Redis(servers) => {
                let options = RedisOptions::default().response_timeout(STORE_TIMEOUT).connect_timeout(STORE_TIMEOUT);
                Arc::new(RedisStore::connect(&servers.worker_url(), options).expect("connect"))
            }
        }
    }
}

#[cfg(feature = "standard")]
fn open_postgres(url: &str, options: dtq::PostgresOptions, clock: &ManualClock) -> Arc<dyn Store> {
    // A call leaves its chores to the next one after a small part of this time.
    let options = options.connect_timeout(STORE_TIMEOUT).response_timeout(10 * STORE_TIMEOUT);
    let options = options.clock(Clock::Manual(clock.clone()));
    Arc::new(dtq_postgres::PostgresStore::new(url, options).expect("a valid URL"))
}

/// Asserts that a SQLite file passes its integrity check.
pub fn assert_sound(path: &std::path::Path) {
    let conn = rusqlite::Connection::open(path).unwrap();
    let verdict: String = conn.query_row("PRAGMA integrity_check", (), |row| row.get(0)).unwrap();
    assert_eq!(verdict, "ok");
}
