//! The ledgers: each process records its runs and replies in a file, which the checks use.
//!
//! Each line is one write to a file in append mode, so it survives a kill.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

/// Microseconds since the Unix epoch. All processes of a run use the machine's clock.
pub(crate) type Micros = u64;

pub(crate) const SECOND: Micros = 1_000_000;

pub(crate) fn now() -> Micros {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_micros()).unwrap_or(Micros::MAX)
}

/// One line. A task is named by its idempotency key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub(crate) enum Entry {
    /// A handler started. `run` counts the runs of this process.
    Begin { at: Micros, task: String, attempt: u32, run: u64, pid: u32 },
    /// It ended.
    End { at: Micros, run: u64, end: End },
    /// The process did not run for a while, whatever the cause.
    Paused { from: Micros, to: Micros },
    /// The store has the task, new or from an earlier call.
    Accepted { at: Micros, task: String, created: bool },
    /// The reply to an enqueue was lost.
    Unknown { at: Micros, task: String, error: String },
    /// The task was rejected, and is not enqueued again.
    Refused { at: Micros, task: String, error: String },
    /// The task is about to be cancelled, unless this process dies first.
    Cancelling { at: Micros, task: String },
    /// The reply to the cancellation.
    CancelAnswered { at: Micros, task: String, answer: CancelAnswer },
}

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum End {
    /// It returned its result.
    Ok,
    /// It failed by design, and may be retried.
    Failed,
    /// It failed by design, permanently.
    Permanent,
    /// It panicked by design.
    Panicked,
    /// It was dropped: cancelled, its lease lost, or its worker stopping.
    Dropped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CancelAnswer {
    Cancelled,
    Requested,
    Finished,
    NotFound,
}

/// An open ledger.
#[derive(Debug)]
pub(crate) struct Ledger {
    file: File,
    name: String,
    runs: AtomicU64,
}

impl Ledger {
    pub(crate) fn open(path: &Path, name: &str) -> anyhow::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path);
        let file = file.with_context(|| format!("the ledger {} cannot be written", path.display()))?;
        Ok(Self { file, name: name.to_owned(), runs: AtomicU64::new(0) })
    }

    /// Writes a line. If that fails, the process exits, because the checks need every line.
    pub(crate) fn write(&self, entry: &Entry) {
        let written = serde_json::to_string(entry).map_err(anyhow::Error::from).and_then(|mut line| {
            line.push('\n');
            Ok((&self.file).write_all(line.as_bytes())?)
        });
        if let Err(error) = written {
            eprintln!("the ledger cannot be written: {error}");
            std::process::abort();
        }
    }

    /// Records the start of a handler.
    pub(crate) fn begin(&self, task: String, attempt: u32) -> Run<'_> {
        let run = self.runs.fetch_add(1, Ordering::Relaxed);
        self.write(&Entry::Begin { at: now(), task, attempt, run, pid: std::process::id() });
        Run { ledger: self, run, ended: false }
    }
}

/// A run of a handler. Its end is also recorded when the handler is dropped or panics.
#[derive(Debug)]
pub(crate) struct Run<'a> {
    ledger: &'a Ledger,
    run: u64,
    ended: bool,
}

impl Run<'_> {
    pub(crate) fn ends(mut self, end: End) -> String {
        self.note(end);
        token(&self.ledger.name, self.run)
    }

    fn note(&mut self, end: End) {
        self.ended = true;
        self.ledger.write(&Entry::End { at: now(), run: self.run, end });
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        if !self.ended {
            self.note(if std::thread::panicking() { End::Panicked } else { End::Dropped });
        }
    }
}

/// A name for one run. It is the result of the task, so the record shows which run succeeded.
pub(crate) fn token(process: &str, run: u64) -> String {
    format!("{process}#{run}")
}

/// All lines of a ledger. An incomplete last line is left out.
pub(crate) fn read(path: &Path) -> anyhow::Result<Vec<Entry>> {
    let text = std::fs::read_to_string(path)?;
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    let parse = |line| serde_json::from_str(line).with_context(|| format!("{}: {line}", path.display()));
    whole.lines().map(parse).collect()
}
