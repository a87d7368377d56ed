//! The store of a run, and its faults. This file and `plan/` have all that depends on the kind of store. All methods
//! block.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use dtq::{Client, KeyRing, PostgresOptions, RedisOptions, SqliteOptions, Synchronous};
use dtq_tests::{Appendonly, Cluster, PostgresServer, RedisServer, Sentinels, ServerConfig, SqlSession, replication};

use crate::database::Database;
use crate::plan::{Durability, Kind, Plan, Store, WORKERS};
use crate::stalls;
use crate::worker::SHORT;

/// The id of the encryption key of all processes.
pub(crate) const KEY_ID: &str = "swarm";

/// Returns a client. Its event log holds a whole run, except in a soak test, where the store must stop growing.
pub(crate) fn connect(plan: &Plan, url: &str) -> anyhow::Result<Client> {
    let client = if plan.soak.is_some() {
        Client::connect(url)?
    } else if let Some(file) = url.strip_prefix("sqlite:") {
        let synchronous = if plan.durability == Durability::Full { Synchronous::Full } else { Synchronous::Normal };
        Client::sqlite(file, SqliteOptions::default().synchronous(synchronous).event_log_size(10_000_000))?
    } else if plan.store == Store::Postgres {
        let options = PostgresOptions::default().event_log_size(10_000_000);
        Client::postgres(
            url,
            if plan.defaults { options } else { options.response_timeout(SHORT).connect_timeout(SHORT) },
        )?
    } else {
        let options = RedisOptions::default().event_log_size(1 << 17);
        Client::redis(
            url,
            if plan.defaults { options } else { options.response_timeout(SHORT).connect_timeout(SHORT) },
        )?
    };
    Ok(client.with_key_ring(KeyRing::new(KEY_ID, [7; 32])?))
}

/// Returns true if processes hold write locks, so that a frozen one can block the others.
pub(crate) fn has_locks(store: Store) -> bool {
    store == Store::Sqlite
}

pub(crate) enum Servers {
    Sqlite(PathBuf),
    Postgres(PostgresServer),
    Redis(RedisServer),
    Sentinel(Sentinels),
    /// As many nodes as there are workers, so that the target of a fault can be either.
    Cluster(Cluster),
}

impl Servers {
    pub(crate) fn start(plan: &Plan, folder: &Path) -> anyhow::Result<Self> {
        Ok(match plan.store {
            Store::Sqlite => Self::Sqlite(folder.join("swarm.db")),
            Store::Postgres => {
                let server = PostgresServer::start()?;
                ensure!(
                    !server.log().contains("cannot be preloaded"),
                    "the user nobody must be able to read the target folder, which has the clock"
                );
                SqlSession::open(&server.url())
                    .try_run("CREATE USER jobs; GRANT CREATE ON DATABASE postgres TO jobs")?;
                Database::create(folder, &server.url())?;
                Self::Postgres(server)
            }
            Store::Redis => {
                let config = ServerConfig::default().appendonly(match plan.durability {
                    Durability::Full => Appendonly::Always,
                    Durability::Relaxed => Appendonly::Everysec,
                    Durability::None => Appendonly::No,
                });
                // A rewrite would move the end of the append-only file to another file.
                let rewrite = if plan.injects(Kind::PowerLoss) { "0" } else { "100" };
                Self::Redis(config.args(&["--auto-aof-rewrite-percentage", rewrite]).start()?)
            }
            Store::Sentinel => Self::Sentinel(Sentinels::start(1)?),
            Store::Cluster => Self::Cluster(Cluster::with_replicas(WORKERS)?),
        })
    }

    pub(crate) fn url(&self, durability: Durability) -> String {
        let options = if durability == Durability::Full { "?replicas=1" } else { "" };
        match self {
            Self::Sqlite(file) => format!("sqlite:{}", file.display()),
            Self::Postgres(server) => self.url_at(server.port()),
            Self::Redis(server) => server.url(),
            Self::Sentinel(sentinels) => sentinels.url() + options,
            Self::Cluster(cluster) => cluster.url() + options,
        }
    }

    /// Returns the port of the server if there is only one, which processes can reach through a proxy.
    pub(crate) fn single(&self) -> Option<u16> {
        match self {
            Self::Redis(server) => Some(server.port()),
            Self::Postgres(server) => Some(server.port()),
            _ => None,
        }
    }

    /// Returns the URL of that server, with its own port or that of a proxy.
    pub(crate) fn url_at(&self, port: u16) -> String {
        if let Self::Postgres(_) = self {
            format!("postgres://jobs@127.0.0.1:{port}/postgres")
        } else {
            format!("redis://127.0.0.1:{port}?allow_no_aof=true")
        }
    }

    /// Opens a superuser's session if the store is on Postgres.
    fn postgres(&self) -> Option<SqlSession> {
        if let Self::Postgres(server) = self { Some(SqlSession::open(&server.url())) } else { None }
    }

    /// Returns the primaries and the replicas.
    fn all(&self) -> (&[RedisServer], &[RedisServer]) {
        match self {
            Self::Sqlite(_) | Self::Postgres(_) => (&[], &[]),
            Self::Redis(server) => (std::slice::from_ref(server), &[]),
            Self::Sentinel(sentinels) => (std::slice::from_ref(sentinels.primary()), sentinels.replicas()),
            Self::Cluster(cluster) => (cluster.nodes(), cluster.replicas()),
        }
    }

    fn primary(&self, node: usize) -> anyhow::Result<&RedisServer> {
        self.all().0.iter().cycle().nth(node).context("the store has no server")
    }

    /// Records a stall whenever a server replies slowly. A server that is down refuses at once.
    pub(crate) fn watch(&self, folder: &Path) -> anyhow::Result<()> {
        let (primaries, replicas) = self.all();
        for server in primaries.iter().chain(replicas) {
            let client = redis::Client::open(server.url())?;
            let mut connection = None;
            stalls::watch(folder, "", move || {
                let open = connection.take().or_else(|| client.get_connection().ok());
                connection = open.and_then(|mut open| redis::cmd("PING").exec(&mut open).ok().map(|()| open));
            })?;
        }
        Ok(())
    }

    /// Does the work of autovacuum, if the store is Postgres. A crash resets the statistics that would trigger it, and
    /// a soak test crashes the server every few minutes.
    pub(crate) fn vacuum(&self) -> anyhow::Result<()> {
        if let Some(admin) = self.postgres() {
            admin.try_run("VACUUM (TRUNCATE false)")?;
        }
        Ok(())
    }

    /// Returns the size of the SQLite file with its write-ahead log, that of the Postgres database,
    /// or the used memory of all primaries, in bytes.
    pub(crate) fn size(&self) -> anyhow::Result<u64> {
        if let Self::Sqlite(file) = self {
            return Ok(file.metadata()?.len() + file.with_extension("db-wal").metadata()?.len());
        }
        if let Some(admin) = self.postgres() {
            return Ok(admin.try_run("SELECT pg_database_size('postgres')")?.concat().parse()?);
        }
        self.all().0.iter().map(|server| Ok(server.info("used_memory")?.parse::<u64>()?)).sum()
    }

    /// Returns an error if a queue still has an entry of a ready, running or delayed task, whatever its counts say.
    pub(crate) fn ensure_no_entries(&self, queue: &str) -> anyhow::Result<()> {
        if let (Self::Postgres(server), Some(admin)) = (self, self.postgres()) {
            ensure!(admin.try_run("SELECT dtq.repair()")? == ["f"], "the counts or the turns differ from the tasks");
            // A worker would hide one by repeating its call.
            ensure!(!server.log().contains("deadlock detected"), "{}", server.log());
        }
        for server in self.all().0 {
            for key in server.query::<Vec<String>>(&format!("KEYS dtq:{{{queue}}}:p[0-9]*"))? {
                ensure!(server.query::<u64>(&format!("XLEN {key}"))? == 0, "{key} still has entries");
            }
            for key in server.query::<Vec<String>>(&format!("KEYS dtq:{{{queue}}}:due*"))? {
                let due: Vec<String> = server.query(&format!("ZRANGE {key} 0 -1"))?;
                ensure!(due.is_empty() || key.ends_with(":due:schedules"), "{key} still has {due:?}");
            }
        }
        Ok(())
    }
}

/// The faults.
impl Servers {
    pub(crate) fn freeze(&self, node: usize, time: Duration) -> anyhow::Result<()> {
        if let Self::Sqlite(file) = self {
            let connection = rusqlite::Connection::open(file)?;
            // A frozen worker may hold the lock.
            connection.busy_timeout(Duration::from_secs(60))?;
            connection.execute_batch("BEGIN IMMEDIATE")?;
            sleep(time);
            return Ok(());
        }
        if let Some(admin) = self.postgres() {
            // It gives up before the server looks for deadlocks, so that those in the log are dtq's own.
            let lock = "ROLLBACK; BEGIN; SET LOCAL lock_timeout = 200; LOCK TABLE dtq.queues, dtq.tasks, dtq.members";
            while admin.try_run(lock).is_err() {}
            sleep(time);
            return Ok(());
        }
        let server = self.primary(node)?;
        server.pause();
        sleep(time);
        server.resume();
        Ok(())
    }

    pub(crate) fn fill(&self, node: usize, time: Duration) -> anyhow::Result<()> {
        match self.postgres() {
            Some(admin) => restrict_user(&admin, "CONNECTION LIMIT 0", "CONNECTION LIMIT -1", time),
            None => self.restrict(node, "maxmemory", 1, time),
        }
    }

    pub(crate) fn reject_writes(&self, node: usize, time: Duration) -> anyhow::Result<()> {
        match self.postgres() {
            Some(admin) => restrict_user(&admin, "SET default_transaction_read_only = on", "RESET ALL", time),
            None => self.restrict(node, "min-replicas-to-write", 9, time),
        }
    }

    /// Changes a setting whose default is 0 for a while.
    fn restrict(&self, node: usize, setting: &str, value: u32, time: Duration) -> anyhow::Result<()> {
        let server = self.primary(node)?;
        server.query::<()>(&format!("CONFIG SET {setting} {value}"))?;
        sleep(time);
        server.query(&format!("CONFIG SET {setting} 0"))
    }

    pub(crate) fn restart(&mut self, down: Duration) -> anyhow::Result<()> {
        if let Self::Postgres(server) = self {
            server.stop()?;
            sleep(down);
            return server.start_again();
        }
        let Self::Redis(server) = self else { bail!("only a single server is restarted") };
        server.kill()?;
        sleep(down);
        server.start_again()
    }

    pub(crate) fn crash_primary(&mut self, node: usize) -> anyhow::Result<()> {
        match self {
            Self::Sentinel(sentinels) => sentinels.crash_primary(),
            Self::Cluster(cluster) => cluster.crash_primary(node),
            Self::Sqlite(_) | Self::Postgres(_) | Self::Redis(_) => bail!("a failover needs a replica"),
        }
    }

    /// Kills the server, and removes the last second from its append-only file, because `everysec` has synced older
    /// writes.
    pub(crate) fn lose_power(&mut self, durability: Durability, down: Duration) -> anyhow::Result<()> {
        if durability == Durability::None {
            return self.restart(down);
        }
        let Self::Redis(server) = self else { bail!("only a single server loses power") };
        let log = OpenOptions::new().write(true).open(server.dir().join("appendonlydir/appendonly.aof.1.incr.aof"))?;
        let synced = log.metadata()?.len();
        sleep(Duration::from_secs(1));
        // Something must be lost. At the latest, that is the next heartbeat.
        while log.metadata()?.len() == synced {
            sleep(Duration::from_millis(10));
        }
        server.kill()?;
        log.set_len(synced)?;
        self.restart(down)
    }

    /// Disconnects the primary of a hash tag from its replica, kills it after `cut`, and promotes the replica. The
    /// writes of that time are lost, and no earlier ones. The killed server returns as a replica.
    pub(crate) fn fail_over_with_loss(&mut self, tag: &str, cut: Duration) -> anyhow::Result<()> {
        match self {
            Self::Sentinel(sentinels) => {
                sentinels.await_replicas()?;
                replication::cut(&sentinels.replicas()[0])?;
                sleep(cut);
                sentinels.kill_primary()?;
                replication::restore(&sentinels.replicas()[0])?;
                sentinels.fail_over()?;
                sentinels.heal()
            }
            Self::Cluster(cluster) => {
                let node = cluster.node_of(tag)?;
                cluster.await_replicas()?;
                replication::cut(&cluster.replicas()[node])?;
                sleep(cut);
                cluster.kill(node)?;
                replication::restore(&cluster.replicas()[node])?;
                cluster.fail_over(node)?;
                cluster.heal()
            }
            Self::Sqlite(_) | Self::Postgres(_) | Self::Redis(_) => bail!("a failover needs a replica"),
        }
    }

    /// Moves the slot of a hash tag to the next node, or back to the previous one. Both have some of its keys for
    /// `time`.
    pub(crate) fn move_slot(&self, tag: &str, is_back: bool, time: Duration) -> anyhow::Result<()> {
        const STEPS: u32 = 8;
        let Self::Cluster(cluster) = self else { bail!("only a cluster has slots") };
        let to = (cluster.node_of(tag)? + if is_back { WORKERS - 1 } else { 1 }) % WORKERS;
        let moving = cluster.begin_move(tag, to)?;
        for step in 0..STEPS {
            sleep(time / STEPS);
            moving.move_keys(1 << step)?;
        }
        moving.finish()
    }
}

/// Changes the store's user on Postgres for a while, and ends its connections so that the change applies.
fn restrict_user(admin: &SqlSession, change: &str, undo: &str, time: Duration) -> anyhow::Result<()> {
    admin.try_run(&format!("ALTER USER jobs {change}"))?;
    admin.try_run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'jobs'")?;
    sleep(time);
    admin.try_run(&format!("ALTER USER jobs {undo}"))?;
    Ok(())
}
