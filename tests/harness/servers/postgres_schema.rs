//! The schema of one check, on a Postgres server that all checks of a test program share.

use std::process::Child;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{LazyLock, Mutex, OnceLock};

use super::pgbouncer::PgBouncer;
use super::{PostgresServer, SqlSession};

struct SharedServer {
    server: PostgresServer,
    pooler: Option<PgBouncer>,
    /// It has the catalog cached, which makes new schemas cheaper.
    admin: Mutex<SqlSession>,
    _reapers: Vec<Child>,
}

/// With `DTQ_TEST_TOPOLOGY=pgbouncer`, stores connect through that pooler.
static SHARED: LazyLock<SharedServer> = LazyLock::new(|| {
    let server = PostgresServer::start_with(&["max_connections=500", "shared_buffers=128MB"]).unwrap();
    let admin = SqlSession::open(&server.url());
    admin.run("CREATE USER dtq");
    let pooler = std::env::var("DTQ_TEST_TOPOLOGY")
        .is_ok_and(|name| name == "pgbouncer")
        .then(|| PgBouncer::start(&server).unwrap());
    let reapers = pooler.iter().map(PgBouncer::reaper).chain([server.reaper()]).collect();
    SharedServer { server, pooler, admin: admin.into(), _reapers: reapers }
});

/// Empty schemas for later checks. Creating the tables takes longer than most checks.
static UNUSED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// A schema with dtq's tables. Its user has only the rights that docs/operations/postgres.md lists.
pub struct PostgresSchema {
    name: String,
    pub(crate) is_native: bool,
}

impl PostgresSchema {
    fn with_new_name(is_native: bool) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        Self { name: format!("check_{}", COUNT.fetch_add(1, Ordering::Relaxed)), is_native }
    }

    /// Creates an empty one for the native store, which adds its tables on its first call.
    pub fn native() -> Self {
        let schema = Self::with_new_name(true);
        SHARED.admin.lock().unwrap().run(&format!("CREATE SCHEMA {} AUTHORIZATION dtq", schema.name));
        schema
    }

    /// Creates one. It is for the native store if `DTQ_TEST_NATIVE` is set.
    pub fn create() -> Self {
        if std::env::var_os("DTQ_TEST_NATIVE").is_some() {
            return Self::native();
        }
        let schema = Self::with_new_name(false);
        let script = match UNUSED.lock().unwrap().pop() {
            Some(unused) => format!("ALTER SCHEMA {unused} RENAME TO {}", schema.name),
            None => dtq::Client::connect(&schema.url()).unwrap().store().schema().unwrap().script(&["dtq".to_owned()]),
        };
        SHARED.admin.lock().unwrap().run(&script);
        schema
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the tables that a store writes to.
    pub fn tables(&self) -> &'static [String] {
        static TABLES: OnceLock<Vec<String>> = OnceLock::new();
        TABLES.get_or_init(|| {
            self.session().run(
                "SELECT tablename FROM pg_tables WHERE schemaname = current_schema AND tablename <> 'schema_version'",
            )
        })
    }

    /// Returns the port of the server.
    pub fn port(&self) -> u16 {
        SHARED.server.port()
    }

    /// Returns the URL of the store.
    pub fn url(&self) -> String {
        match &SHARED.pooler {
            Some(pooler) => self.url_at(pooler.port()) + "&poll_interval=50ms",
            None => self.url_at(self.port()),
        }
    }

    /// The same with another port, such as that of a proxy. The application name identifies the store's connections.
    pub fn url_at(&self, port: u16) -> String {
        let native = if self.is_native { "&native=true" } else { "" };
        format!("postgres://dtq@127.0.0.1:{port}/postgres?schema={0}&application_name={0}{native}", self.name)
    }

    /// Opens a superuser's session that finds the tables without their schema.
    pub fn session(&self) -> SqlSession {
        SqlSession::open(&format!("{}?options=-csearch_path%3D{}", SHARED.server.url(), self.name))
    }
}

impl Drop for PostgresSchema {
    fn drop(&mut self) {
        if self.is_native {
            // Its functions contain its name, so it cannot be renamed and used again.
            let script = format!("SET LOCAL lock_timeout = 500; DROP SCHEMA {} CASCADE", self.name);
            return drop(SHARED.admin.lock().map(|admin| admin.try_run(&script)));
        }
        let name = &self.name;
        // A store that still runs does not find the renamed schema. The locks wait for its last transaction.
        let script = format!(
            "SET LOCAL lock_timeout = 500; SET LOCAL search_path = {name}; LOCK TABLE {}; {} UPDATE sampled SET at = -1;
             SELECT setval(oid, 1, false) FROM pg_class WHERE relnamespace = '{name}'::regnamespace AND relkind = 'S';
             ALTER SCHEMA {name} RENAME TO was_{name}",
            self.tables().join(", "),
            self.tables().iter().filter(|table| *table != "sampled").map(|table| format!("DELETE FROM {table};")).collect::<String>(),
        );
        if SHARED.admin.lock().is_ok_and(|admin| admin.try_run(&script).is_ok()) {
            UNUSED.lock().unwrap().push(format!("was_{name}"));
        }
    }
}
