//! A store with the files of `programs/e2e_upgrade`, and one clock for its server and its programs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use dtq::outbox::Dialect;
use rusqlite::Connection;
use tempfile::TempDir;

use super::dumps::load_redis;
use super::releases::recordings;
use super::{redis_commands, sqlite_script};
use crate::processes::test_program;
use crate::{PostgresServer, Program, RedisServer, ServerClock, SqlSession, stdout_of, temp_dir};

/// The times of a recording, after the start of 2026. Nothing that it stores is due before 01:30, or after 03:00.
pub(super) const FILLED: Duration = Duration::from_secs(10 * 60);
pub(super) const PRODUCED: Duration = Duration::from_secs(50 * 60);
/// The time at which a recording is opened.
pub const OPENED: Duration = Duration::from_secs(55 * 60);
const START_OF_2026: Duration = Duration::from_secs(1_767_225_600);

const ENCRYPTION_KEYS: &str = "test:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// Returns the path of `e2e_upgrade` with the current dtq.
pub fn todays_program() -> PathBuf {
    test_program("e2e_upgrade")
}

/// A kind of store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Kind {
    Sqlite,
    Postgres,
    Redis,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::Sqlite, Self::Postgres, Self::Redis];

    /// Returns the path of one of its files in the recordings of a commit.
    pub(super) fn file(self, folder: &Path, name: &str) -> PathBuf {
        folder.join(format!("{self:?}").to_lowercase()).join(name)
    }

    /// Returns what the program of a commit has printed in its stage `describe`.
    pub fn described_by(self, commit: &str) -> String {
        fs::read_to_string(self.file(&recordings().join(commit), "described.txt")).unwrap()
    }
}

/// Where the store is.
#[derive(Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Backend {
    Sqlite(PathBuf),
    Postgres(PostgresServer),
    Redis(Box<RedisServer>),
}

/// One installation of the program. On Postgres, `app` owns the store, and `worker` has the rights of `--grant`.
#[derive(Debug)]
pub struct Site {
    /// Its store.
    pub backend: Backend,
    kind: Kind,
    clock: ServerClock,
    folder: TempDir,
}

impl Site {
    /// Creates one without a store, on the current time.
    pub fn empty(kind: Kind) -> Self {
        let folder = temp_dir();
        let backend = match kind {
            Kind::Sqlite => Backend::Sqlite(folder.path().join("dtq.db")),
            Kind::Postgres => Backend::Postgres(PostgresServer::start().unwrap().with_movable_clock().unwrap()),
            Kind::Redis => Backend::Redis(RedisServer::start().into()),
        };
        Self::on(backend, folder)
    }

    /// The same for a backend whose file, if it has one, is in `folder`.
    pub fn on(backend: Backend, folder: TempDir) -> Self {
        let kind = match &backend {
            Backend::Sqlite(_) => Kind::Sqlite,
            Backend::Postgres(_) => Kind::Postgres,
            Backend::Redis(_) => Kind::Redis,
        };
        let site = Self { backend, kind, clock: ServerClock::new(folder.path()), folder };
        if kind == Kind::Postgres {
            site.session().run("CREATE USER worker");
        }
        site
    }

    /// Loads what a commit has recorded, and sets the clock to a few minutes later.
    pub fn recorded(kind: Kind, commit: &str) -> Self {
        let site = Self::empty(kind);
        site.set_clock(OPENED);
        let read = |name| fs::read_to_string(kind.file(&recordings().join(commit), name)).unwrap();
        fs::write(site.path("ledger"), read("ledger.txt")).unwrap();
        Connection::open(site.path("application.db")).unwrap().execute_batch(&read("application.sql")).unwrap();
        match &site.backend {
            Backend::Sqlite(file) => Connection::open(file).unwrap().execute_batch(&read("store.txt")).unwrap(),
            Backend::Postgres(_) => drop(site.session().run(&read("store.txt"))),
            Backend::Redis(server) => load_redis(server, &read("store.txt")),
        }
        site
    }

    pub(super) fn save(&self, folder: &Path) {
        fs::create_dir_all(self.kind.file(folder, "")).unwrap();
        let write = |name, text: String| fs::write(self.kind.file(folder, name), text).unwrap();
        write("ledger.txt", self.ledger().join("\n") + "\n");
        let application = sqlite_script(&self.path("application.db"));
        write("application.sql", application.replace(self.folder.path().to_str().unwrap(), ""));
        write("store.txt", self.dump());
    }

    /// Does what an administrator does before the first start.
    pub fn set_up(&self, program: &Path) {
        let outbox = format!("PRAGMA journal_mode = WAL; {}", Dialect::Sqlite.schema());
        Connection::open(self.path("application.db")).unwrap().execute_batch(&outbox).unwrap();
        if self.kind == Kind::Postgres {
            stdout_of(self.command(program, None).args(["store", "migrate", "--grant", "worker"]));
        }
    }

    /// Returns the whole store as text.
    pub fn dump(&self) -> String {
        match &self.backend {
            Backend::Sqlite(file) => sqlite_script(file),
            Backend::Postgres(server) => server.dump(&[]),
            Backend::Redis(server) => redis_commands(server),
        }
    }

    /// Sets the clock to this time after the start of 2026.
    pub fn set_clock(&self, time: Duration) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let offset = (START_OF_2026 + time).as_millis() as i64 - now.as_millis() as i64;
        let change = offset - self.clock.offset_ms();
        let by = Duration::from_millis(change.unsigned_abs());
        let shift = |clock: &ServerClock| if change < 0 { clock.set_back(by) } else { clock.advance(by) };
        shift(&self.clock);
        match &self.backend {
            Backend::Sqlite(_) => {}
            Backend::Postgres(server) => shift(server.clock()),
            Backend::Redis(server) if change < 0 => server.set_back(by),
            Backend::Redis(server) => server.advance(by),
        }
    }

    /// Returns the URL of the store, for its owner.
    pub fn url(&self) -> String {
        match &self.backend {
            Backend::Sqlite(file) => format!("sqlite:{}", file.display()),
            Backend::Postgres(server) => server.url(),
            Backend::Redis(server) => server.worker_url(),
        }
    }

    /// Opens a session of the owner on Postgres.
    pub fn session(&self) -> SqlSession {
        SqlSession::open(&self.url())
    }

    /// Returns a command for a stage of the program, or for its worker and its command line.
    pub fn command(&self, program: &Path, stage: Option<&str>) -> Command {
        let mut command = Program::command_of(program, &[]);
        command.env("DTQ_URL", self.url()).env("FOLDER", self.folder.path()).envs(stage.map(|stage| ("STAGE", stage)));
        // A recording would otherwise have the name of the user who made it.
        command.env("DTQ_ENCRYPTION_KEYS", ENCRYPTION_KEYS).env("DTQ_ACTOR", "operator");
        self.clock.preload_into(&mut command);
        command
    }

    /// Starts such a command.
    pub fn start(&self, program: &Path, stage: Option<&str>) -> Program {
        Program::start(&mut self.command(program, stage))
    }

    /// Runs a stage that must succeed, and returns its output.
    pub fn run(&self, program: &Path, stage: &str) -> String {
        stdout_of(&mut self.command(program, Some(stage)))
    }

    /// Returns the path of a file of the program.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns what the tasks have done, in order.
    pub fn ledger(&self) -> Vec<String> {
        fs::read_to_string(self.path("ledger")).unwrap_or_default().lines().map(str::to_owned).collect()
    }
}
