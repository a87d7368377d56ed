//! The schema of one check, on a Postgres server that all checks of a test program share.

use std::process::Child;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};

use super::pgbouncer::PgBouncer;
use super::{PostgresServer, SqlSession};

struct SharedServer {
    server: PostgresServer,
    pooler: Option<PgBouncer>,
    admin: Mutex<SqlSession>,
    _reapers: Vec<Child>,
}

/// With `DTQ_TEST_TOPOLOGY=pgbouncer`, stores connect through that pooler.
static SHARED: LazyLock<SharedServer> = LazyLock::new(|| {
    let server = PostgresServer::start_with(&["max_connections=500", "shared_buffers=128MB"]).unwrap();
    let admin = SqlSession::open(&server.url());
    // No function may rely on this setting.
    admin.run("CREATE USER dtq; ALTER USER dtq SET array_nulls = off");
    let pooler = std::env::var("DTQ_TEST_TOPOLOGY")
        .is_ok_and(|name| name == "pgbouncer")
        .then(|| PgBouncer::start(&server).unwrap());
    let reapers = pooler.iter().map(PgBouncer::reaper).chain([server.reaper()]).collect();
    SharedServer { server, pooler, admin: admin.into(), _reapers: reapers }
});

/// Empty schemas for later checks. Creating the tables takes longer than most checks.
static UNUSED: Mutex<Vec<(String, Arc<Database>)>> = Mutex::new(Vec::new());

/// Each schema has its own, because renaming one makes all sessions of its database plan their statements again.
struct Database {
    name: String,
    /// It has the catalog cached.
    admin: SqlSession,
}

fn admin_url(database: &str) -> String {
    format!("postgres://app@127.0.0.1:{}/{database}", SHARED.server.port())
}

/// A schema with dtq's tables. Its user has only the rights that `store migrate --grant` gives.
pub struct PostgresSchema {
    name: String,
    database: Arc<Database>,
}

impl PostgresSchema {
    /// Creates one.
    pub fn create() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("check_{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let unused = UNUSED.lock().unwrap().pop();
        if let Some((old_name, database)) = unused {
            database.admin.run(&reuse(&old_name, &name));
            return Self { name, database };
        }

        SHARED.admin.lock().unwrap().run(&format!("CREATE DATABASE {name} TEMPLATE template0"));
        let database = Arc::new(Database { admin: SqlSession::open(&admin_url(&name)), name: name.clone() });
        let schema = Self { name, database };
        let client = dtq::Client::connect(&schema.url()).unwrap();
        schema.database.admin.run(&client.store().schema().unwrap().script(&["dtq".to_owned()]));
        schema
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the tables that a store writes to.
    pub fn tables(&self) -> &'static [String] {
        static TABLES: OnceLock<Vec<String>> = OnceLock::new();
        TABLES.get_or_init(|| self.session().run("SELECT tablename FROM pg_tables WHERE schemaname = current_schema"))
    }

    /// Returns the port of the server.
    pub fn port(&self) -> u16 {
        SHARED.server.port()
    }

    /// Returns the port that the store connects to, which is that of the pooler if there is one.
    pub fn store_port(&self) -> u16 {
        SHARED.pooler.as_ref().map_or(self.port(), PgBouncer::port)
    }

    /// Returns the URL of the store.
    pub fn url(&self) -> String {
        self.url_at(self.store_port()) + if SHARED.pooler.is_some() { "&poll_interval=50ms" } else { "" }
    }

    /// The same with another port, such as that of a proxy. The application name identifies the store's connections.
    pub fn url_at(&self, port: u16) -> String {
        format!("postgres://dtq@127.0.0.1:{port}/{1}?schema={0}&application_name={0}", self.name, self.database.name)
    }

    /// Deletes all rows. Returns false if a transaction is in the way.
    pub(crate) fn empty(&self) -> bool {
        self.database.admin.try_run(&self.emptying()).is_ok()
    }

    /// Returns the script for that. Its locks wait for the last transaction of a store.
    fn emptying(&self) -> String {
        format!(
            "SET LOCAL lock_timeout = 500; SET LOCAL search_path = {0}; LOCK TABLE {1}; {2}
             SELECT setval(oid, 1, false) FROM pg_class WHERE relnamespace = '{0}'::regnamespace AND relkind = 'S'",
            self.name,
            self.tables().join(", "),
            self.tables().iter().map(|table| format!("DELETE FROM {table};")).collect::<String>(),
        )
    }

    /// Returns the URL of its database for a superuser.
    pub fn admin_url(&self) -> String {
        admin_url(&self.database.name)
    }

    /// Opens a superuser's session that finds the tables without their schema.
    pub fn session(&self) -> SqlSession {
        SqlSession::open(&format!("{}?options=-csearch_path%3D{}", admin_url(&self.database.name), self.name))
    }
}

/// Returns the script that gives an unused schema a new name, also in the routines that contain it.
fn reuse(old: &str, new: &str) -> String {
    format!(
        "SET LOCAL check_function_bodies = off; ALTER SCHEMA was_{old} RENAME TO {new};
         DO $$ DECLARE routine oid; BEGIN
             FOR routine IN SELECT oid FROM pg_proc
                            WHERE pronamespace = '{new}'::regnamespace AND concat(prosrc, proconfig) ~ '{old}\\M' LOOP
                 EXECUTE regexp_replace(pg_get_functiondef(routine), '{old}\\M', '{new}', 'g');
             END LOOP;
         END $$"
    )
}

impl Drop for PostgresSchema {
    fn drop(&mut self) {
        let name = &self.name;
        // A store that still runs does not find the renamed schema.
        let script = format!("{}; ALTER SCHEMA {name} RENAME TO was_{name}", self.emptying());
        if self.database.admin.try_run(&script).is_ok() {
            UNUSED.lock().unwrap().push((name.clone(), Arc::clone(&self.database)));
        }
    }
}
