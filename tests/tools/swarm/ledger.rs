//! A file outside of the store, to which all processes of a run append what happens. Its lines survive a SIGKILL.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use dtq::types::TaskId;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::plan::{Feature, Kind};
use crate::workload::{Design, Scenario};

/// A time on the monotonic clock, which all processes share and no fault moves.
pub(crate) type Micros = u64;

pub(crate) const SECOND: Micros = 1_000_000;

pub(crate) fn now() -> Micros {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as Micros * SECOND + time.tv_nsec as Micros / 1_000
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) process: String,
    pub(crate) at: Micros,
    pub(crate) event: Event,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Event {
    /// The worker has started with this id.
    Started(String),
    /// A fault has ended.
    Fault(Window),

    /// The store has confirmed a task whose record and attempts are checked.
    Accepted(Accepted),
    /// The store has confirmed another item, which was sent at this time. It needs a `Done` with its key.
    Expected { key: String, sent: Micros },
    /// A transaction with a task for the outbox has ended.
    Transaction { key: String, is_committed: bool },
    /// The transaction that has enqueued this task is rolled back.
    RolledBack(TaskId),
    /// The task is about to be cancelled.
    Cancelling(TaskId),
    /// The store has replied that the task is cancelled and will not run.
    Cancelled(TaskId),
    /// A transaction had committed the cancellation of a task by this time, in milliseconds on the store's clock.
    CancellationCommitted { task: TaskId, by: i64 },
    /// The operator cancels and requeues this task.
    Requeuing(TaskId),
    /// A signal for this workflow was sent again after an error, so it may arrive twice.
    SignalRepeated(TaskId),
    /// All calls for one more item of this feature have been made.
    Called(Feature),

    /// A handler has begun an attempt. The token identifies this execution, and is the result if it succeeds.
    Began { token: String, task: TaskId, key: String, attempt: u32 },
    /// That execution is about to call `complete_in`.
    Completing { task: TaskId, token: String },
    /// That execution has ended.
    Ended { token: String, end: End },
    /// A handler has completed the item with this key.
    Done(String),
    /// An `on_failure` task has run.
    HandledFailure(Receipt),

    /// A handler has received a value of the reliable list. The number identifies the delivery within its process.
    Received(u64),
    /// The handler is about to settle that value.
    Settling(u64),
    /// The server has accepted that settlement.
    Settled(u64),
    /// The frozen worker owns no values of the reliable list any more.
    Recovered,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Accepted {
    /// The name of the item. The keys of a workflow's steps add a slash and the name of the step.
    pub(crate) key: String,
    pub(crate) id: TaskId,
    /// When the call was sent, and when its reply arrived.
    pub(crate) between: (Micros, Micros),
    /// False if an earlier call with the same idempotency key had created the task.
    pub(crate) is_new: bool,
    pub(crate) promise: Promise,
}

/// What must become of an accepted task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Promise {
    Task(Design),
    Workflow(Scenario),
}

/// How an execution has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum End {
    Succeeded,
    /// It failed or panicked by design, and may be retried.
    Failed,
    Snoozed,
    /// It failed permanently by design.
    Rejected,
    /// The worker dropped it: after a cancellation, the loss of its lease, or at a shutdown.
    Dropped,
}

/// What an `on_failure` task has received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) handler: TaskId,
    pub(crate) failed: TaskId,
    pub(crate) error_kind: String,
    /// The key of the item, if both the metadata and the secret have arrived intact.
    pub(crate) key: Option<String>,
}

/// The time span of a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) kind: Kind,
    /// The beginning of the names of the affected processes. Empty for all.
    pub(crate) reach: String,
    pub(crate) from: Micros,
    pub(crate) to: Micros,
}

/// The ledger, as one process uses it.
pub(crate) struct Ledger {
    file: File,
    pub(crate) process: String,
    /// The number of bytes that were read, and their entries.
    read: Mutex<(u64, Vec<Entry>)>,
}

impl Ledger {
    pub(crate) fn open(folder: &Path, process: &str) -> std::io::Result<Self> {
        let file = OpenOptions::new().create(true).read(true).append(true).open(folder.join("ledger"))?;
        Ok(Self { file, process: process.to_owned(), read: Mutex::default() })
    }

    pub(crate) fn write(&self, event: Event) {
        self.append(&Entry { process: self.process.clone(), at: now(), event });
    }

    /// Appends an entry with one write, so that lines of several processes do not mix. The first line break ends a line
    /// that a kill has torn.
    fn append(&self, entry: &Entry) {
        let line = format!("\n{}\n", serde_json::to_string(entry).unwrap_or_else(|error| exit(&error)));
        (&self.file).write_all(line.as_bytes()).unwrap_or_else(|error| exit(&error));
    }

    pub(crate) fn done(&self, key: impl Into<String>) {
        self.write(Event::Done(key.into()));
    }

    /// Records a fault that ends now.
    pub(crate) fn fault(&self, kind: Kind, reach: &str, from: Micros) {
        self.write(Event::Fault(Window { kind, reach: reach.to_owned(), from, to: now() }));
    }

    /// Records the beginning of an attempt.
    pub(crate) fn begin(&self, ctx: &dtq::Context, key: &str) -> Execution<'_> {
        static EXECUTIONS: AtomicU64 = AtomicU64::new(0);
        let token = format!("{}#{}", self.process, EXECUTIONS.fetch_add(1, Ordering::Relaxed));
        let task = ctx.task_id().clone();
        self.write(Event::Began { token: token.clone(), task, key: key.to_owned(), attempt: ctx.attempt() });
        Execution { ledger: self, token, end: End::Dropped }
    }

    /// Calls a function with all entries so far, in the order of their events.
    pub(crate) fn read<T>(&self, inspect: impl FnOnce(&[Entry]) -> T) -> T {
        let (offset, entries) = &mut *self.read.lock().unwrap_or_else(PoisonError::into_inner);
        let size = self.file.metadata().unwrap_or_else(|error| exit(&error)).len();
        let mut new = vec![0; (size - *offset) as usize];
        self.file.read_exact_at(&mut new, *offset).unwrap_or_else(|error| exit(&error));
        for line in new.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
            *offset += line.len() as u64;
            entries.extend(serde_json::from_slice::<Entry>(line));
        }
        inspect(entries)
    }

    /// Returns what a function selects from the events so far.
    pub(crate) fn select<T>(&self, select: impl Fn(&Event) -> Option<T>) -> Vec<T> {
        self.read(|entries| entries.iter().filter_map(|entry| select(&entry.event)).collect())
    }

    /// Removes all entries except those of started workers.
    pub(crate) fn truncate(&mut self) -> std::io::Result<()> {
        let entries = self.read(<[Entry]>::to_vec);
        self.file.set_len(0)?;
        self.read = Mutex::default();
        entries.iter().filter(|entry| matches!(entry.event, Event::Started(_))).for_each(|entry| self.append(entry));
        Ok(())
    }
}

/// Ends the process, because the checks need every entry.
fn exit(error: &dyn std::error::Error) -> ! {
    eprintln!("the ledger has failed: {error}");
    std::process::exit(1)
}

/// A running handler. Its end is recorded when it is dropped, so also after a panic or a cancellation.
pub(crate) struct Execution<'a> {
    ledger: &'a Ledger,
    pub(crate) token: String,
    pub(crate) end: End,
}

impl Drop for Execution<'_> {
    fn drop(&mut self) {
        self.ledger.write(Event::Ended { token: self.token.clone(), end: self.end });
    }
}
