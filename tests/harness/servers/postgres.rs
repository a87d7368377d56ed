//! One Postgres server.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use tempfile::TempDir;

use super::retry;
use super::server::{free_port, retry_port_conflicts};
use crate::processes::send_signal;
use crate::temp_dir;

/// The user and the group `nobody`. Postgres refuses to run as root.
const NOBODY: u32 = 65_534;

const NOT_INSTALLED: &str = "Postgres is not installed: run tests/extended/install.sh, or set DTQ_TEST_POSTGRES to the folder with its programs";

/// A server with an empty database on a free loopback port.
#[derive(Debug)]
pub struct PostgresServer {
    /// `None` after [`stop`](Self::stop).
    child: Option<Child>,
    port: u16,
    is_durable: bool,
    dir: TempDir,
}

impl PostgresServer {
    /// Starts a server for a test, which keeps its files in memory if it can, and never syncs them.
    pub fn start() -> anyhow::Result<Self> {
        retry_port_conflicts(|| Self::launch(temp_dir(), false))
    }

    /// Starts a server with the default durability, for a benchmark.
    pub fn start_durable() -> anyhow::Result<Self> {
        retry_port_conflicts(|| Self::launch(TempDir::new()?, true))
    }

    fn launch(dir: TempDir, is_durable: bool) -> anyhow::Result<Self> {
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(dir.path(), Some(NOBODY), Some(NOBODY))?;
        }
        let mut server = Self { child: None, port: free_port()?, is_durable, dir };
        let arguments =
            ["--pgdata=data", "--username=app", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"];
        let output = server.command("initdb").args(arguments).output().context(NOT_INSTALLED)?;
        ensure!(output.status.success(), "initdb failed: {}", String::from_utf8_lossy(&output.stderr));
        server.start_again()?;
        Ok(server)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(programs().join(program));
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    /// Starts a stopped server with the same port and data, and waits until it is ready.
    pub fn start_again(&mut self) -> anyhow::Result<()> {
        let log = self.dir.path().join("postgres.log");
        let mut command = self.command("postgres");
        command.args(["-D", "data", "-h", "127.0.0.1", "-k", "", "-p", &self.port.to_string()]);
        if !self.is_durable {
            command.args(["-c", "fsync=off", "-c", "shared_buffers=16MB"]);
        }
        let child = self.child.insert(command.stderr(File::create(&log)?).spawn().context(NOT_INSTALLED)?);

        retry(|| {
            let log = fs::read_to_string(&log)?;
            ensure!(
                log.contains("ready to accept connections") || child.try_wait()?.is_some(),
                "Postgres is not ready:\n{log}"
            );
            Ok(())
        })?;
        ensure!(child.try_wait()?.is_none(), "Postgres exited:\n{}", fs::read_to_string(&log)?);
        Ok(())
    }

    /// Stops the server and its connections at once, like a crash.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            send_signal(&child, "QUIT")?;
            child.wait()?;
        }
        Ok(())
    }

    /// Returns the URL of the database.
    pub fn url(&self) -> String {
        format!("postgres://app@127.0.0.1:{}/postgres", self.port)
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.stop();
    }
}

/// Returns the folder with the programs of Postgres. It is empty if they must be on the `PATH`, where Debian does not put them.
fn programs() -> PathBuf {
    let of_debian = || {
        let versions = fs::read_dir("/usr/lib/postgresql").ok()?.filter_map(Result::ok);
        versions.map(|version| version.path().join("bin")).filter(|folder| folder.join("initdb").exists()).max()
    };
    std::env::var_os("DTQ_TEST_POSTGRES").map(PathBuf::from).or_else(of_debian).unwrap_or_default()
}
