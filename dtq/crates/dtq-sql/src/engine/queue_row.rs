//! The row of a queue. It is read once per transaction, updated in memory, and written back once.

use dtq_core::types::{EventKind, NonExhaustive, QueueName, QueueStats, Rate, Status};
use rusqlite::{Connection, OptionalExtension, Row, params};

use super::event_log;
use super::notifications::Notifications;
use super::waiters::Wake;
use crate::errors::JobResult;
use crate::limit_format::rate_at;
use crate::task_format::LocalId;

/// The first number that a queue assigns. SQLite stores numbers from here to 2^47 in six bytes, so the columns keep
/// their width.
const FIRST_SEQUENCE: i64 = 1 << 31;

/// A queue within a transaction.
pub(crate) struct Queue {
    pub(crate) id: i64,
    pub(crate) name: QueueName,
    pub(crate) paused: bool,
    pub(crate) max_depth: Option<u32>,
    pub(crate) concurrency: Option<u32>,
    pub(crate) rate: Option<Rate>,
    /// The theoretical arrival time of the rate, see `limits/rate.rs`.
    pub(crate) tat: i64,
    /// True if a task name has its own limit or has skipped tasks.
    pub(crate) by_name: bool,
    counts: QueueStats,
    /// How many of the running tasks are resumptions.
    resuming: u64,
    sequence: i64,
    last_dead: i64,
    retained: u64,
    prune_from: i64,
    /// When a schedule of the queue must be checked next.
    schedules_at: Option<i64>,
    batch: Vec<u8>,
    events: u32,
    changed: bool,
    pub(crate) wakes: Notifications,
}

impl Queue {
    /// Reads the queue with this name.
    pub(crate) fn load(conn: &Connection, name: &QueueName) -> JobResult<Option<Self>> {
        let sql =
            "SELECT id, sequence, last_dead, schedules_at, paused_at IS NOT NULL, max_depth, concurrency, by_name,
                   rate, tat, retained, prune_from, delayed, queued, running, retrying, waiting, succeeded, failed,
                   dead_lettered, cancelled, expired, retries, dead_letters, resuming FROM queues WHERE name = ?1";
        let read = |row: &Row<'_>| {
            let queue = Self::new(row.get(0)?, name.clone(), row.get(1)?, row.get(2)?);
            Ok(Self {
                counts: read_counts(row, 12)?,
                resuming: count(row, 24)?,
                schedules_at: row.get(3)?,
                paused: row.get(4)?,
                max_depth: row.get(5)?,
                concurrency: row.get(6)?,
                by_name: row.get(7)?,
                rate: rate_at(row, 8)?,
                tat: row.get(9)?,
                retained: row.get::<_, i64>(10)?.unsigned_abs(),
                prune_from: row.get(11)?,
                ..queue
            })
        };
        Ok(conn.prepare_cached(sql)?.query_row([name.as_str()], read).optional()?)
    }

    /// Creates the queue with this name.
    pub(crate) fn create(conn: &Connection, name: &QueueName) -> JobResult<Self> {
        let mut insert = conn.prepare_cached("INSERT INTO queues (name, sequence, last_dead) VALUES (?1, ?2, 0)")?;
        let id = insert.insert(params![name.as_str(), FIRST_SEQUENCE])?;
        Ok(Self::new(id, name.clone(), FIRST_SEQUENCE, 0))
    }

    fn new(id: i64, name: QueueName, sequence: i64, last_dead: i64) -> Self {
        let counts = QueueStats::default();
        Self {
            id,
            name,
            paused: false,
            max_depth: None,
            concurrency: None,
            rate: None,
            tat: 0,
            by_name: false,
            counts,
            resuming: 0,
            sequence,
            last_dead,
            retained: 0,
            prune_from: 0,
            schedules_at: None,
            batch: Vec::new(),
            events: 0,
            changed: false,
            wakes: Notifications::default(),
        }
    }

    /// Returns the size of the backlog.
    pub(crate) fn depth(&self) -> u64 {
        self.counts.backlog()
    }

    /// Returns how many more tasks the concurrency limit permits; `None` means no limit.
    pub(crate) fn free_permits(&self) -> Option<u64> {
        let running = self.counts.running.saturating_sub(self.resuming);
        self.concurrency.map(|most| u64::from(most).saturating_sub(running))
    }

    /// Returns true if the end of a running task permits another one to start.
    pub(crate) fn is_limited(&self) -> bool {
        self.by_name || self.concurrency.is_some()
    }

    /// Returns the size of the records that may be pruned, in bytes.
    pub(crate) fn retained(&self) -> u64 {
        self.retained
    }

    pub(crate) fn set_retained(&mut self, bytes: u64) {
        self.changed |= std::mem::replace(&mut self.retained, bytes) != bytes;
    }

    /// Returns a key that precedes or equals the keys of all records that may be pruned.
    pub(crate) fn prune_from(&self) -> i64 {
        self.prune_from
    }

    pub(crate) fn set_prune_from(&mut self, key: i64) {
        self.changed |= std::mem::replace(&mut self.prune_from, key) != key;
    }

    /// Writes the row if it changed.
    pub(crate) fn save(&mut self, conn: &Connection) -> JobResult<()> {
        if !std::mem::take(&mut self.changed) {
            return Ok(());
        }
        let sql =
            "UPDATE queues SET sequence = ?2, last_dead = ?3, delayed = ?4, queued = ?5, running = ?6, retrying = ?7,
                   succeeded = ?8, failed = ?9, dead_lettered = ?10, cancelled = ?11, expired = ?12, retries = ?13,
                   schedules_at = ?14, dead_letters = ?15, retained = ?16, prune_from = ?17, waiting = ?18,
                   resuming = ?19 WHERE id = ?1";
        let c = &self.counts;
        conn.prepare_cached(sql)?.execute(params![
            self.id,
            self.sequence,
            self.last_dead,
            stored(c.delayed),
            stored(c.queued),
            stored(c.running),
            stored(c.retrying),
            stored(c.succeeded),
            stored(c.failed),
            stored(c.dead_lettered),
            stored(c.cancelled),
            stored(c.expired),
            stored(c.retries),
            self.schedules_at,
            stored(c.dead_letters),
            stored(self.retained),
            self.prune_from,
            stored(c.waiting),
            stored(self.resuming),
        ])?;
        Ok(())
    }

    /// Returns when a schedule of the queue must be checked next.
    pub(crate) fn schedules_at(&self) -> Option<i64> {
        self.schedules_at
    }

    /// Sets when a schedule of the queue must be checked next.
    pub(crate) fn set_schedules_at(&mut self, schedules_at: Option<i64>) {
        self.changed |= self.schedules_at != schedules_at;
        self.schedules_at = schedules_at;
    }

    /// Returns the next number, which is used for the order of ready tasks and for grants.
    pub(crate) fn next_sequence(&mut self) -> i64 {
        self.changed = true;
        self.sequence += 1;
        self.sequence
    }

    /// Returns the key of the next dead letter. Keys strictly increase, so that a key can be the position of a page.
    pub(crate) fn next_dead(&mut self, delete_at: i64) -> i64 {
        self.changed = true;
        self.last_dead = delete_at.max(self.last_dead.saturating_add(1));
        self.last_dead
    }

    /// Updates the counts for a change of status. `from` is `None` for a new task.
    pub(crate) fn count_transition(&mut self, from: Option<Status>, to: Status) {
        self.changed = true;
        if let Some(from) = from {
            let count = self.count(from);
            *count = count.saturating_sub(1);
        }
        *self.count(to) += 1;
        let frees_permit = from == Some(Status::Running) && to != Status::Running && self.is_limited();
        if to == Status::Queued || frees_permit {
            self.wakes.one();
        }
        if to == Status::Retrying {
            self.counts.retries += 1;
        }
        if to == Status::DeadLettered {
            self.counts.dead_letters += 1;
        }
    }

    /// Returns the number of waiting tasks.
    pub(crate) fn waiting(&self) -> u64 {
        self.counts.waiting
    }

    /// Counts a resumption that starts (1) or ends (-1).
    pub(crate) fn count_resumption(&mut self, change: i64) {
        self.changed = true;
        self.resuming = self.resuming.saturating_add_signed(change);
    }

    /// Updates the counts for a dead letter that is requeued, discarded or deleted.
    pub(crate) fn dead_letter_removed(&mut self) {
        self.changed = true;
        self.counts.dead_letters = self.counts.dead_letters.saturating_sub(1);
    }

    /// Returns the number of running tasks.
    pub(crate) fn running(&self) -> u64 {
        self.counts.running
    }

    fn count(&mut self, status: Status) -> &mut u64 {
        let counts = &mut self.counts;
        match status {
            Status::Delayed => &mut counts.delayed,
            Status::Queued => &mut counts.queued,
            Status::Running => &mut counts.running,
            Status::Retrying => &mut counts.retrying,
            Status::Waiting => &mut counts.waiting,
            Status::Succeeded => &mut counts.succeeded,
            Status::Failed => &mut counts.failed,
            Status::DeadLettered => &mut counts.dead_lettered,
            Status::Cancelled => &mut counts.cancelled,
            Status::Expired => &mut counts.expired,
        }
    }

    /// Returns the calls to wake after all changes are written.
    pub(crate) fn take_wake(&mut self, conn: &Connection) -> JobResult<Option<Wake>> {
        let may_start = !self.paused && self.free_permits() != Some(0);
        // Tasks that this transaction claimed are no longer counted as queued.
        let ready = if may_start { self.counts.queued } else { 0 };
        std::mem::take(&mut self.wakes).of(conn, self.id, ready)
    }

    /// Records an event. The events of a transaction are written together.
    pub(crate) fn event(&mut self, kind: EventKind, attempt: u32, id: LocalId) {
        self.events += 1;
        event_log::encode(&mut self.batch, kind, attempt, id);
    }

    /// Returns the recorded events and their number.
    pub(crate) fn take_events(&mut self) -> Option<(Vec<u8>, u32)> {
        let count = std::mem::take(&mut self.events);
        (count > 0).then(|| (std::mem::take(&mut self.batch), count))
    }
}

/// Reads the twelve counts, starting at column `first`.
pub(crate) fn read_counts(row: &Row<'_>, first: usize) -> rusqlite::Result<QueueStats> {
    Ok(QueueStats {
        delayed: count(row, first)?,
        queued: count(row, first + 1)?,
        running: count(row, first + 2)?,
        retrying: count(row, first + 3)?,
        waiting: count(row, first + 4)?,
        succeeded: count(row, first + 5)?,
        failed: count(row, first + 6)?,
        dead_lettered: count(row, first + 7)?,
        cancelled: count(row, first + 8)?,
        expired: count(row, first + 9)?,
        retries: count(row, first + 10)?,
        dead_letters: count(row, first + 11)?,
        _non_exhaustive: NonExhaustive,
    })
}

fn count(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    Ok(u64::try_from(row.get::<_, i64>(column)?).unwrap_or(0))
}

fn stored(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
