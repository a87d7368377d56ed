//! A Redis server for `bench`, `chaos` and the tests of topologies.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;

/// These ports, and those of the cluster bus 10,000 higher, are below the ports that the system assigns. So no outgoing
/// connection takes the port of a server while it is down.
const PORTS: Range<u16> = 12_000..22_000;
/// How long a server may take to reply, or to reach a state.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How durable a reply of the server is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Appendonly {
    /// All writes are on disk: `appendfsync always`.
    Always,
    /// All except about the last second: `appendfsync everysec`.
    Everysec,
    /// Nothing is on disk.
    No,
}

/// What a process of `redis-server` is started as.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Mode {
    Primary(Appendonly),
    ReplicaOf(u16),
    Sentinel,
    ClusterNode,
}

/// A server on a free local port with its own folder. It is stopped when dropped.
#[derive(Debug)]
pub struct RedisServer {
    pub(crate) mode: Mode,
    port: u16,
    child: Child,
    // Removed with the server.
    folder: tempfile::TempDir,
}

impl RedisServer {
    /// Starts a server.
    ///
    /// # Errors
    /// When redis-server is missing or does not start.
    pub fn start(appendonly: Appendonly) -> anyhow::Result<Self> {
        Self::start_as(Mode::Primary(appendonly))
    }

    pub(crate) fn start_as(mode: Mode) -> anyhow::Result<Self> {
        let mut tries = 1;
        loop {
            match Self::try_start(mode) {
                // Another process has the port.
                Err(error) if tries < 10 && error.to_string().contains("in use") => tries += 1,
                other => return other,
            }
        }
    }

    fn try_start(mode: Mode) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let mut ports = std::iter::repeat_with(|| fastrand::u16(PORTS)).take(100);
        let port =
            ports.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()).context("no free port")?;
        let child = spawn(mode, port, folder.path())?;
        let mut server = Self { mode, port, child, folder };
        server.await_ready()?;
        Ok(server)
    }

    /// Kills it with SIGKILL.
    ///
    /// # Errors
    /// When that is not possible.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Starts it again with the same port and folder, and waits until it has loaded its data.
    ///
    /// # Errors
    /// When it does not start.
    pub fn start_again(&mut self) -> anyhow::Result<()> {
        self.child = spawn(self.mode, self.port, self.folder.path())?;
        self.await_ready()
    }

    fn await_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        // While it is loading, it replies with an error.
        while let Err(error) = self.answers() {
            let ended = self.child.try_wait()?;
            anyhow::ensure!(ended.is_none(), "redis-server ended: {}", self.log());
            anyhow::ensure!(Instant::now() < deadline, "redis-server did not start: {error}");
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Checks its process id, because another server may have taken the port.
    fn answers(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.info("process_id")? == self.child.id().to_string(), "another server answers on its port");
        Ok(())
    }

    pub(crate) fn has_exited(&mut self) -> anyhow::Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Sends a command whose words are separated by spaces.
    ///
    /// # Errors
    /// When the server cannot be reached or replies with an error.
    pub fn query<T: redis::FromRedisValue>(&self, command: &str) -> anyhow::Result<T> {
        let mut connection = self.connection()?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        let reply = redis::Cmd::new().arg(command.split(' ').collect::<Vec<_>>()).query(&mut connection);
        reply.with_context(|| format!("{command} on port {}", self.port))
    }

    /// Returns a field of `INFO`.
    ///
    /// # Errors
    /// When the server cannot be reached or does not report the field.
    pub fn info(&self, field: &str) -> anyhow::Result<String> {
        let info: redis::InfoDict = self.query("INFO")?;
        info.get(field).with_context(|| format!("INFO on port {} has no {field}", self.port))
    }

    /// The port it listens on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The folder of its files.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The address to connect to.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// A new connection.
    ///
    /// # Errors
    /// When the server cannot be reached.
    pub fn connection(&self) -> anyhow::Result<redis::Connection> {
        Ok(redis::Client::open(self.url())?.get_connection()?)
    }

    /// Its log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join(LOG)).unwrap_or_default()
    }
}

const LOG: &str = "redis.log";

/// Repeats `check` until it succeeds. Returns its last error after the timeout.
pub(crate) fn eventually<T>(mut check: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match check() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(50)),
            result => return result,
        }
    }
}

/// Returns the addresses as a URL lists them.
pub(crate) fn addresses(servers: &[RedisServer]) -> String {
    servers.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect::<Vec<_>>().join(",")
}

fn spawn(mode: Mode, port: u16, folder: &Path) -> anyhow::Result<Child> {
    let mut command = Command::new("redis-server");
    match mode {
        Mode::Primary(Appendonly::Always) => command.args(["--appendonly", "yes", "--appendfsync", "always"]),
        Mode::Primary(Appendonly::Everysec) => command.args(["--appendonly", "yes", "--appendfsync", "everysec"]),
        Mode::Primary(Appendonly::No) => command.args(["--appendonly", "no"]),
        Mode::ReplicaOf(primary) => command.args(["--replicaof", "127.0.0.1", &primary.to_string()]),
        // With a timeout of an hour, a busy machine causes no failover.
        Mode::ClusterNode => command.args(["--cluster-enabled", "yes", "--cluster-node-timeout", "3600000"]),
        Mode::Sentinel => {
            let state = folder.join("sentinel.conf");
            std::fs::File::options().create(true).append(true).open(&state)?;
            command.arg(state).arg("--sentinel")
        }
    };
    command
        .args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", "", "--logfile", LOG])
        .args(["--repl-diskless-sync-delay", "0"])
        .arg("--dir")
        .arg(folder)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        // The log has all messages. A program that reads this process's errors must not wait for the server.
        .stderr(Stdio::null())
        .spawn()
        .context("redis-server cannot be started: is it installed?")
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
