//! A transaction. Each queue is read once and written back once.

pub(crate) mod expiry;
mod notifications;
pub(crate) mod queue_row;

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Mutex;

use dtq_core::internal::clock::Clock;
use dtq_core::types::{EventKind, QueueName, Timestamp};

use self::queue_row::Queue;
use crate::database::connection::Connection;
use crate::errors::JobResult;
use crate::event_log;
use crate::task_format::OrderedGroup;
use crate::waiters::{Changes, Waiters};

/// What the transactions of one store share within a process.
pub(crate) struct Shared {
    /// Roughly how many events each queue keeps.
    event_log_size: u64,
    pub(crate) clock: Clock,
    pub(crate) waiters: Waiters,
    /// By queue id, the time in which no cleanup is needed.
    pub(crate) cleanup_pauses: Mutex<HashMap<i64, Range<Timestamp>>>,
}

impl Shared {
    pub(crate) fn new(event_log_size: u64, clock: Clock) -> Self {
        Self { event_log_size, clock, waiters: Waiters::default(), cleanup_pauses: Mutex::default() }
    }
}

/// A consistent snapshot of the database for a read job.
pub(crate) struct View<'c> {
    pub(crate) conn: &'c Connection,
    pub(crate) now: Timestamp,
}

impl View<'_> {
    /// Runs the queries of a transaction on this snapshot. Returns `None` if the queue does not exist.
    pub(crate) fn inspect<T>(
        &self,
        shared: &Shared,
        name: &QueueName,
        read: impl FnOnce(&QueueTxn<'_>) -> JobResult<T>,
    ) -> JobResult<Option<T>> {
        let Some(queue) = Queue::load(self.conn, name)? else { return Ok(None) };
        let mut txn = Txn::new(self.conn, self.now, shared);
        let index = txn.keep(queue);
        read(&txn.at(index)).map(Some)
    }
}

/// A step of which a task has ended. The order of the fields sorts the steps of a workflow together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndedStep {
    /// The queue of the workflow.
    pub(crate) queue: QueueName,
    /// The row of the workflow in `tasks`.
    pub(crate) workflow: i64,
    pub(crate) number: u32,
}

/// Work that is left to the end of a job, where it is done once for all its tasks.
#[derive(Default)]
pub(crate) struct FollowUps {
    pub(crate) ended_steps: BTreeSet<EndedStep>,
    /// The ordered groups that a task has left: the queue, the name and the group.
    pub(crate) left_groups: Vec<(QueueName, OrderedGroup)>,
    /// The queues whose schedules have changed.
    pub(crate) changed_schedules: BTreeSet<QueueName>,
}

/// A running transaction.
pub(crate) struct Txn<'c> {
    pub(crate) conn: &'c Connection,
    pub(crate) now: Timestamp,
    pub(crate) follow_ups: FollowUps,
    shared: &'c Shared,
    queues: Vec<Queue>,
    changes: Changes,
}

/// A transaction on one queue.
pub(crate) struct QueueTxn<'t> {
    pub(crate) conn: &'t Connection,
    pub(crate) now: Timestamp,
    pub(crate) queue: &'t mut Queue,
    pub(crate) shared: &'t Shared,
    pub(crate) changes: &'t mut Changes,
    pub(crate) follow_ups: &'t mut FollowUps,
}

impl<'c> Txn<'c> {
    /// `now` must be read under the write lock, so that the times are in the order of the commits.
    pub(crate) fn new(conn: &'c Connection, now: Timestamp, shared: &'c Shared) -> Self {
        Self { conn, now, follow_ups: FollowUps::default(), shared, queues: Vec::new(), changes: Changes::default() }
    }

    /// Returns access to a queue, or `None` if it does not exist.
    pub(crate) fn queue(&mut self, name: &QueueName) -> JobResult<Option<QueueTxn<'_>>> {
        Ok(self.load(name)?.map(|index| self.at(index)))
    }

    /// Returns access to a queue, and creates it if it does not exist.
    pub(crate) fn queue_or_create(&mut self, name: &QueueName) -> JobResult<QueueTxn<'_>> {
        let index = match self.load(name)? {
            Some(index) => index,
            None => self.keep(Queue::create(self.conn, name)?),
        };
        Ok(self.at(index))
    }

    fn load(&mut self, name: &QueueName) -> JobResult<Option<usize>> {
        if let Some(index) = self.queues.iter().position(|queue| queue.name == *name) {
            return Ok(Some(index));
        }
        Ok(Queue::load(self.conn, name)?.map(|queue| self.keep(queue)))
    }

    fn keep(&mut self, queue: Queue) -> usize {
        self.queues.push(queue);
        self.queues.len() - 1
    }

    fn at(&mut self, index: usize) -> QueueTxn<'_> {
        let Self { conn, now, follow_ups, shared, queues, changes } = self;
        QueueTxn { conn, now: *now, queue: &mut queues[index], shared, changes, follow_ups }
    }

    /// Returns the state within the transaction, for a read job.
    pub(crate) fn view(&mut self) -> JobResult<View<'c>> {
        self.save_queues()?;
        Ok(View { conn: self.conn, now: self.now })
    }

    /// Writes a worker event.
    pub(crate) fn worker_event(&mut self, kind: EventKind, worker: &str) -> JobResult<()> {
        self.changes.events = true;
        let newest = event_log::newest(self.conn, event_log::WORKERS)?;
        let batch = event_log::encode_worker(kind, worker);
        event_log::append(
            self.conn,
            self.now,
            event_log::WORKERS,
            &batch,
            newest..newest + 1,
            self.shared.event_log_size,
        )
    }

    fn save_queues(&mut self) -> JobResult<()> {
        for queue in &mut self.queues {
            if let Some(wake) = queue.take_wake(self.conn)? {
                self.changes.queues.push((queue.name.clone(), wake));
            }
            if let Some((batch, numbers)) = queue.take_events() {
                self.changes.events = true;
                event_log::append(self.conn, self.now, queue.id, &batch, numbers, self.shared.event_log_size)?;
            }
            queue.save(self.conn, self.now)?;
        }
        Ok(())
    }

    /// Writes the changed queues and their events. Returns what waiting calls must be notified of after the commit.
    pub(crate) fn finish(mut self) -> JobResult<Changes> {
        self.save_queues()?;
        Ok(self.changes)
    }
}
