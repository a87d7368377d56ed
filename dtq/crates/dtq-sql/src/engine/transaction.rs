//! A write transaction. Each queue is read once and written back once.

use std::collections::HashMap;
use std::time::Duration;

use dtq_core::types::{EventKind, QueueName, Timestamp};
use rusqlite::{CachedStatement, Connection};

use super::event_log;
use super::queue_row::Queue;
use super::reader::View;
use super::waiters::Changes;
use crate::errors::JobResult;

/// How often the time is recorded while there are writes. A shorter step of the clock may go unnoticed.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the periodic work of this process. The maps are by queue id.
#[derive(Default)]
pub(crate) struct Sweeps {
    /// When rows whose retention is over are deleted next.
    pub(crate) next_cleanup: HashMap<i64, Timestamp>,
    /// True if the file has shrunk since the last checkpoint.
    pub(crate) has_shrunk: bool,
    /// When the time is recorded next, see `clock_steps.rs`.
    pub(crate) clock: Timestamp,
    /// The time of the latest transaction.
    latest: Timestamp,
}

impl Sweeps {
    /// Makes all sweeps due if the clock was set back.
    fn follow_clock(&mut self, now: Timestamp) {
        if now < self.latest {
            *self = Self::default();
        }
        self.latest = now;
    }
}

/// A running transaction.
pub(crate) struct Txn<'c> {
    pub(crate) conn: &'c Connection,
    pub(crate) now: Timestamp,
    event_log: u64,
    pub(crate) sweeps: &'c mut Sweeps,
    queues: Vec<Queue>,
    changes: Changes,
}

/// A transaction on one queue.
pub(crate) struct QueueTxn<'t> {
    pub(crate) conn: &'t Connection,
    pub(crate) now: Timestamp,
    pub(crate) queue: &'t mut Queue,
    pub(crate) sweeps: &'t mut Sweeps,
    pub(crate) changes: &'t mut Changes,
}

impl<'t> QueueTxn<'t> {
    /// Returns a cached statement.
    pub(crate) fn prepare(&self, sql: &str) -> JobResult<CachedStatement<'t>> {
        Ok(self.conn.prepare_cached(sql)?)
    }
}

impl<'c> Txn<'c> {
    pub(crate) fn new(conn: &'c Connection, now: Timestamp, event_log: u64, sweeps: &'c mut Sweeps) -> Self {
        sweeps.follow_clock(now);
        Self { conn, now, event_log, sweeps, queues: Vec::new(), changes: Changes::default() }
    }

    /// Returns access to a queue, or `None` if it does not exist.
    pub(crate) fn queue(&mut self, name: &QueueName) -> JobResult<Option<QueueTxn<'_>>> {
        let index = match self.queues.iter().position(|queue| queue.name == *name) {
            Some(index) => index,
            None => match Queue::load(self.conn, name)? {
                Some(queue) => self.keep(queue),
                None => return Ok(None),
            },
        };
        Ok(Some(self.at(index)))
    }

    /// Returns access to a queue, and creates it if it does not exist.
    pub(crate) fn queue_or_create(&mut self, name: &QueueName) -> JobResult<QueueTxn<'_>> {
        // Looked up twice, because the borrow of a `QueueTxn` would extend over the other branch.
        if self.queue(name)?.is_none() {
            let queue = Queue::create(self.conn, name)?;
            self.keep(queue);
        }
        let index = self.queues.iter().position(|queue| queue.name == *name).unwrap_or_default();
        Ok(self.at(index))
    }

    fn keep(&mut self, queue: Queue) -> usize {
        self.queues.push(queue);
        self.queues.len() - 1
    }

    fn at(&mut self, index: usize) -> QueueTxn<'_> {
        let conn = self.conn;
        let now = self.now;
        QueueTxn { conn, now, queue: &mut self.queues[index], sweeps: self.sweeps, changes: &mut self.changes }
    }

    /// Returns the state within the transaction, for read jobs that share this connection.
    pub(crate) fn view(&mut self) -> JobResult<View<'c>> {
        self.flush()?;
        Ok(View { conn: self.conn, now: self.now })
    }

    /// Records the time of a transaction that may have started a wait. See `operations/clock_steps.rs`.
    pub(crate) fn record_time(&mut self) -> JobResult<()> {
        if self.now >= self.sweeps.clock {
            self.conn.prepare_cached("UPDATE clock SET at = ?1 WHERE at < ?1")?.execute([self.now.as_millis()])?;
            self.sweeps.clock = self.now.plus(CLOCK_INTERVAL);
        }
        Ok(())
    }

    /// Writes a worker event.
    pub(crate) fn worker_event(&mut self, kind: EventKind, worker: &str) -> JobResult<()> {
        self.changes.events = true;
        let batch = event_log::encode_worker(kind, worker);
        event_log::append(self.conn, self.now, None, &batch, 1, self.event_log)
    }

    /// Writes the changed queues and their events.
    pub(crate) fn flush(&mut self) -> JobResult<()> {
        for queue in &mut self.queues {
            queue.save(self.conn)?;
            if let Some((batch, count)) = queue.take_events() {
                self.changes.events = true;
                event_log::append(self.conn, self.now, Some(queue.id), &batch, count, self.event_log)?;
            }
            if let Some(wake) = queue.take_wake(self.conn)? {
                self.changes.queues.push((queue.name.clone(), wake));
            }
        }
        Ok(())
    }

    /// Returns what waiting calls must be notified of after the commit.
    pub(crate) fn into_changes(self) -> Changes {
        self.changes
    }
}
