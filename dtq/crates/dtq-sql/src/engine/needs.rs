//! What a job is known to need before it runs.

use std::collections::BTreeSet;
use std::fmt;

use dtq_core::types::{NewTask, QueueName, TaskId};

use crate::task_format::LocalId;

/// A part of the store that one transaction at a time may change. SQLite has a single lock for all of them.
///
/// Transactions take their locks in this order, so they cannot deadlock. Queues come first, so that a transaction holds no other
/// kind of lock while it waits for a queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lock {
    /// A queue, its tasks, and all rows that belong to them.
    Queue(QueueName),
    /// The time series of a queue.
    Series(QueueName),
    /// The declarations and definitions.
    Declarations,
    /// The worker events, the versions, the login sessions and the store's identity.
    Registry,
}

#[cfg(feature = "postgres")]
impl Lock {
    pub(crate) fn queue(&self) -> Option<&QueueName> {
        if let Self::Queue(queue) = self { Some(queue) } else { None }
    }
}

/// The text identifies the lock to other processes, including those of other versions.
impl fmt::Display for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(queue) => write!(f, "queue {queue}"),
            Self::Series(queue) => write!(f, "series {queue}"),
            Self::Declarations => f.write_str("declarations"),
            Self::Registry => f.write_str("registry"),
        }
    }
}

/// What a job is known to need. If it finds that it needs the lock of another queue, it runs again.
#[derive(Debug, Default)]
#[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "SQLite has one lock, and no round trips"))]
pub(crate) struct Needs {
    pub(crate) locks: BTreeSet<Lock>,
    /// The rows of the tasks that it reads.
    pub(crate) tasks: Vec<i64>,
    /// How many tasks it expects to create, not counting failure handlers.
    pub(crate) new_tasks: usize,
    /// True if its reply promises nothing unless it has written, like that of a claim which finds no task.
    pub(crate) is_poll: bool,
    /// True if it is one query that may be repeated, and needs neither a transaction nor the time.
    pub(crate) is_one_statement: bool,
}

impl Needs {
    pub(crate) fn lock(lock: Lock) -> Self {
        Self { locks: [lock].into(), ..Self::default() }
    }

    pub(crate) fn queue(queue: &QueueName) -> Self {
        Self::lock(Lock::Queue(queue.clone()))
    }

    pub(crate) fn tasks<'a>(ids: impl IntoIterator<Item = &'a TaskId>) -> Self {
        let (locks, tasks) = ids.into_iter().map(|id| (Lock::Queue(id.queue().clone()), LocalId::of(id).seq)).unzip();
        Self { locks, tasks, ..Self::default() }
    }

    pub(crate) fn with_new(mut self, tasks: &[NewTask]) -> Self {
        self.locks.extend(tasks.iter().map(|task| Lock::Queue(task.queue.clone())));
        self.new_tasks += tasks.len();
        self
    }
}
