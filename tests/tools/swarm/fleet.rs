//! The processes of a run: the workers and the producer.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, ensure};
use dtq_tests::{Proxy, send_signal};
use tokio::sync::Mutex;

use crate::plan::{Kind, Plan};
use crate::run::eventually;

const SIGABRT: i32 = 6;
const SIGTERM: i32 = 15;

/// A worker or the producer, across restarts. A fault locks the process or the proxy, so that each has one fault at a
/// time.
pub(crate) struct Member {
    /// The names of its processes begin with this name.
    pub(crate) name: String,
    pub(crate) process: Mutex<Process>,
    /// The proxy in front of the store, if the store is a single server.
    pub(crate) proxy: Option<Mutex<Proxy>>,
}

impl Member {
    /// Creates a member without starting its process. `urls` are those of the store and of the subscribers' Redis
    /// server.
    pub(crate) fn new(
        role: &'static str,
        number: usize,
        folder: &Path,
        urls: [String; 2],
        proxy: Option<Proxy>,
    ) -> Self {
        let name = format!("{role}-{number}");
        let process = Process { role, member: name.clone(), starts: 0, child: None, folder: folder.to_owned(), urls };
        Self { name, process: Mutex::new(process), proxy: proxy.map(Mutex::new) }
    }
}

/// The current process of a member. It is killed when it is dropped.
pub(crate) struct Process {
    role: &'static str,
    member: String,
    starts: u32,
    child: Option<Child>,
    folder: PathBuf,
    urls: [String; 2],
}

impl Process {
    /// Returns the name in the ledger. No name is the beginning of another one.
    pub(crate) fn name(&self) -> String {
        format!("{}.{:04}", self.member, self.starts)
    }

    /// Starts the next process.
    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        self.starts += 1;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(self.role).arg(&self.folder).arg(self.name()).args(&self.urls);
        // The backtraces of designed panics would look like bugs in the log.
        command.current_dir(&self.folder).env_remove("RUST_BACKTRACE");
        let log = File::create(self.folder.join(format!("{}.log", self.name())))?;
        self.child = Some(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn()?);
        Ok(())
    }

    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends a signal, such as `STOP`.
    pub(crate) fn signal(&self, signal: &str) -> anyhow::Result<()> {
        let child = self.child.as_ref().context("no process")?;
        send_signal(child, signal).with_context(|| format!("{} did not get SIG{signal}", self.name()))
    }

    /// Starts the next process if the poison task has aborted this one. Returns an error if it has exited for another
    /// reason.
    pub(crate) fn supervise(&mut self, plan: &Plan) -> anyhow::Result<()> {
        let Some(status) = self.exit_status() else { return Ok(()) };
        ensure!(is_poisoned(status, plan), "{} exited by itself: {status}", self.name());
        self.start()
    }

    /// Waits until the process has exited without an error.
    pub(crate) async fn wait(&mut self, plan: &Plan) -> anyhow::Result<()> {
        let name = self.name();
        let status = eventually(async || self.exit_status().with_context(|| format!("{name} does not stop"))).await?;
        self.child = None;
        // A worker that does not handle signals yet has no tasks.
        let is_orderly = status.success() || status.signal() == Some(SIGTERM) || is_poisoned(status, plan);
        ensure!(is_orderly, "{name} stopped with {status}");
        Ok(())
    }

    /// Returns the resident memory of the process, in bytes.
    pub(crate) fn resident_memory(&self) -> anyhow::Result<u64> {
        let id = self.child.as_ref().context("no process")?.id();
        let output = Command::new("ps").args(["-o", "rss=", "-p", &id.to_string()]).output()?;
        Ok(String::from_utf8(output.stdout)?.trim().parse::<u64>()? * 1024)
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok()?
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.kill();
    }
}

fn is_poisoned(status: ExitStatus, plan: &Plan) -> bool {
    plan.injects(Kind::Poison) && status.signal() == Some(SIGABRT)
}
