//! The rows of a queue. They are read once per transaction. Its state is updated in memory, and written back once.

use std::collections::HashSet;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use bytes::Bytes;
use dtq_core::types::{EventKind, NonExhaustive, QueueName, QueueStats, Rate, Status, Timestamp};

use super::connection::Connection;
use super::event_log;
use super::floors::{Floor, Floors};
use super::notifications::Notifications;
use super::values::{Row, params};
use super::waiters::Wake;
use crate::errors::{JobError, JobResult};
use crate::limit_format::rate_at;
use crate::task_format::{LocalId, status_code};

/// The first number that a queue assigns. SQLite stores numbers from here to 2^47 in six bytes, so the columns keep
/// their width.
pub(crate) const FIRST_SEQUENCE: i64 = 1 << 31;

/// How often the time is recorded while there are writes. A shorter step of the clock may go unnoticed.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// The row in `queue_states`. `schema.sql` describes its columns.
#[derive(Clone, PartialEq)]
pub(crate) struct QueueState {
    version: i64,
    sequence: i64,
    last_dead: i64,
    events: i64,
    resuming: u64,
    pub(crate) tat: i64,
    pub(crate) by_name: bool,
    pub(crate) groups_first: i64,
    pub(crate) schedules_at: Option<i64>,
    pub(crate) retained: u64,
    pub(crate) prune_from: i64,
    pub(crate) written_at: Timestamp,
    pub(crate) counts: QueueStats,
    pub(crate) floors: Floors,
    pub(crate) suspects_from: i64,
    pub(crate) restart_after: Option<i64>,
}

/// The columns of a [`QueueState`], in order.
macro_rules! state_columns {
    () => {
        "version, sequence, last_dead, events, resuming, tat, by_name, groups_first, schedules_at, retained, prune_from, written_at,
         delayed, queued, running, retrying, waiting, succeeded, failed, dead_lettered, cancelled, expired, retries, dead_letters, floors,
         suspects_from, restart_after"
    };
}

impl QueueState {
    const COLUMNS: usize = 27;

    fn read(row: &Row<'_>) -> JobResult<Self> {
        Ok(Self {
            version: row.get(0)?,
            sequence: row.get(1)?,
            last_dead: row.get(2)?,
            events: row.get(3)?,
            resuming: row.get(4)?,
            tat: row.get(5)?,
            by_name: row.get(6)?,
            groups_first: row.get(7)?,
            schedules_at: row.get(8)?,
            retained: row.get(9)?,
            prune_from: row.get(10)?,
            written_at: Timestamp::from_millis(row.get(11)?),
            floors: Floors::read(&row.get::<Bytes>(24)?),
            suspects_from: row.get(25)?,
            restart_after: row.get(26)?,
            counts: QueueStats {
                delayed: row.get(12)?,
                queued: row.get(13)?,
                running: row.get(14)?,
                retrying: row.get(15)?,
                waiting: row.get(16)?,
                succeeded: row.get(17)?,
                failed: row.get(18)?,
                dead_lettered: row.get(19)?,
                cancelled: row.get(20)?,
                expired: row.get(21)?,
                retries: row.get(22)?,
                dead_letters: row.get(23)?,
                _non_exhaustive: NonExhaustive,
            },
        })
    }

    /// Replaces the previous version.
    fn write(&self, conn: &Connection, queue: i64) -> JobResult<()> {
        let sql = concat!("UPDATE queue_states SET (", state_columns!(), ") = (?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18, ?19, ?20, ?21, ?22, ?23, ?24,
             ?25, ?26, ?27, ?28)
             WHERE queue = ?1 AND version = ?2 - 1");
        let counts = &self.counts;
        conn.execute(
            sql,
            params![
                queue,
                self.version,
                self.sequence,
                self.last_dead,
                self.events,
                self.resuming,
                self.tat,
                self.by_name,
                self.groups_first,
                self.schedules_at,
                self.retained,
                self.prune_from,
                self.written_at.as_millis(),
                counts.delayed,
                counts.queued,
                counts.running,
                counts.retrying,
                counts.waiting,
                counts.succeeded,
                counts.failed,
                counts.dead_lettered,
                counts.cancelled,
                counts.expired,
                counts.retries,
                counts.dead_letters,
                self.floors.write(),
                self.suspects_from,
                self.restart_after
            ],
        )
    }
}

/// A queue within a transaction.
pub(crate) struct Queue {
    pub(crate) id: i64,
    pub(crate) name: QueueName,
    pub(crate) paused: bool,
    pub(crate) max_depth: Option<u32>,
    pub(crate) concurrency: Option<u32>,
    pub(crate) rate: Option<Rate>,
    pub(crate) state: QueueState,
    /// The state in the database.
    saved: QueueState,
    /// The events that are not written yet.
    batch: Vec<u8>,
    pub(crate) wakes: Notifications,
    /// The ordered groups that this transaction knows to have a task, by name and group.
    pub(crate) occupied_groups: HashSet<(String, String)>,
}

impl Queue {
    /// Reads the queue with this name.
    pub(crate) fn load(conn: &Connection, name: &QueueName) -> JobResult<Option<Self>> {
        let sql = concat!("SELECT ", state_columns!(), ", id, paused_at IS NOT NULL, max_depth, concurrency, rate
             FROM (SELECT * FROM queue_states WHERE queue = (SELECT id FROM queues WHERE name = ?1) ORDER BY version DESC LIMIT 1)
             AS state CROSS JOIN queues WHERE name = ?1");
        let read = |row: &Row<'_>| {
            let state = QueueState::read(row)?;
            Ok(Self {
                id: row.get(QueueState::COLUMNS)?,
                name: name.clone(),
                paused: row.get(QueueState::COLUMNS + 1)?,
                max_depth: row.get(QueueState::COLUMNS + 2)?,
                concurrency: row.get(QueueState::COLUMNS + 3)?,
                rate: rate_at(row, QueueState::COLUMNS + 4)?,
                saved: state.clone(),
                state,
                batch: Vec::new(),
                wakes: Notifications::default(),
                occupied_groups: HashSet::new(),
            })
        };
        conn.query_optional(sql, [name.as_str()], read)
    }

    /// Creates the queue with this name.
    pub(crate) fn create(conn: &Connection, name: &QueueName) -> JobResult<Self> {
        conn.execute("INSERT INTO queues (name) VALUES (?1)", [name.as_str()])?;
        let sql = "INSERT INTO queue_states (queue, sequence, floors) SELECT id, ?2, ?3 FROM queues WHERE name = ?1";
        conn.execute(sql, params![name.as_str(), FIRST_SEQUENCE, Floors::default().write()])?;
        Self::load(conn, name)?.ok_or_else(|| JobError::Data(format!("the new queue {name} is missing")))
    }

    /// Returns the size of the backlog.
    pub(crate) fn depth(&self) -> u64 {
        self.state.counts.backlog()
    }

    /// Returns how many more tasks the concurrency limit permits; `None` means no limit.
    pub(crate) fn free_permits(&self) -> Option<u64> {
        let running = self.state.counts.running.saturating_sub(self.state.resuming);
        self.concurrency.map(|most| u64::from(most).saturating_sub(running))
    }

    /// Returns true if the end of a running task permits another one to start.
    pub(crate) fn is_limited(&self) -> bool {
        self.state.by_name || self.concurrency.is_some()
    }

    /// Writes the state if it has changed.
    pub(crate) fn save(&mut self, conn: &Connection, now: Timestamp) -> JobResult<()> {
        // Any write may have started a wait, see `operations/clock_steps.rs`.
        if conn.has_changes() && now >= self.state.written_at.plus(CLOCK_INTERVAL) {
            self.state.written_at = now;
        }
        if self.state == self.saved {
            return Ok(());
        }
        self.state.version += 1;
        self.saved = self.state.clone();
        self.state.write(conn, self.id)
    }

    /// Returns the statuses with a due time that any task has.
    pub(crate) fn statuses_with_due_time(&self) -> Vec<Status> {
        let QueueStats { delayed, retrying, waiting, .. } = self.state.counts;
        let counts = [(Status::Delayed, delayed), (Status::Retrying, retrying), (Status::Waiting, waiting)];
        counts.into_iter().filter(|(_, count)| *count > 0).map(|(status, _)| status).collect()
    }

    /// Records that a task was given a key in a status.
    pub(crate) fn record_key(&mut self, status: Status, key: i64) {
        self.state.floors.lower(status_code(status), key);
    }

    /// Returns the key at which a scan of a status begins.
    pub(crate) fn floor(&self, status: Status) -> i64 {
        self.state.floors.of(status_code(status)).unwrap_or(i64::MAX)
    }

    /// Returns the key of the first task in a segment, and when it got its status.
    pub(crate) fn first_from(&self, conn: &Connection, floor: Floor) -> JobResult<Option<(i64, Timestamp)>> {
        let sql = "SELECT key, started_at FROM tasks WHERE queue = ?1 AND status = ?2 AND key BETWEEN ?3 AND ?4 ORDER BY key LIMIT 1";
        conn.query_optional(sql, [self.id, floor.status, floor.key, floor.end()], |row| {
            Ok((row.get(0)?, Timestamp::from_millis(row.get(1)?)))
        })
    }

    /// Returns the lowest key among the tasks with a status other than `queued`.
    pub(crate) fn first_key(&self, conn: &Connection, status: Status) -> JobResult<Option<i64>> {
        Ok(self.first_from(conn, Floor { status: status_code(status), key: self.floor(status) })?.map(|(key, _)| key))
    }

    /// Returns since when the first queued task of each segment in a range of keys is ready.
    pub(crate) fn ready_times(&self, conn: &Connection, keys: RangeInclusive<i64>) -> JobResult<Vec<Timestamp>> {
        let firsts = conn.read_each(&self.state.floors.queued(keys), |&floor| self.first_from(conn, floor))?;
        Ok(firsts.into_iter().flatten().map(|(_, since)| since).collect())
    }

    /// Looks for all tasks again that the counts know of and the floors do not, because another program has changed their keys.
    pub(crate) fn repair_floors(&mut self) {
        for status in Status::UNFINISHED {
            if *self.count(status) > 0 && self.state.floors.of(status_code(status)).is_none() {
                self.state.floors.reset(status);
            }
        }
    }

    /// Returns the earliest time at which a task is due or expires.
    pub(crate) fn first_due(&self, conn: &Connection) -> JobResult<Option<i64>> {
        let keys = || conn.read_each(&self.statuses_with_due_time(), |&status| self.first_key(conn, status));
        conn.prefetch_together(|| (keys(), self.first_expiry(conn)))?;
        Ok(keys()?.into_iter().flatten().chain(self.first_expiry(conn)?).min())
    }

    /// Returns the next number, which is used for the order of ready tasks and for grants.
    pub(crate) fn next_sequence(&mut self) -> i64 {
        self.state.sequence += 1;
        self.state.sequence
    }

    /// Returns the key of the next dead letter. Keys strictly increase, so that a key can be the position of a page.
    pub(crate) fn next_dead(&mut self, delete_at: i64) -> i64 {
        self.state.last_dead = delete_at.max(self.state.last_dead.saturating_add(1));
        self.state.last_dead
    }

    /// Updates the counts for a change of status. `from` is `None` for a new task.
    pub(crate) fn count_transition(&mut self, from: Option<Status>, to: Status) {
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
            self.state.counts.retries += 1;
        }
        if to == Status::DeadLettered {
            self.state.counts.dead_letters += 1;
        }
    }

    /// Returns the number of waiting tasks.
    pub(crate) fn waiting(&self) -> u64 {
        self.state.counts.waiting
    }

    /// Counts a resumption that starts (1) or ends (-1).
    pub(crate) fn count_resumption(&mut self, change: i64) {
        self.state.resuming = self.state.resuming.saturating_add_signed(change);
    }

    /// Updates the counts for a dead letter that is requeued, discarded or deleted.
    pub(crate) fn dead_letter_removed(&mut self) {
        self.state.counts.dead_letters = self.state.counts.dead_letters.saturating_sub(1);
    }

    /// Returns the number of running tasks.
    pub(crate) fn running(&self) -> u64 {
        self.state.counts.running
    }

    fn count(&mut self, status: Status) -> &mut u64 {
        let counts = &mut self.state.counts;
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
        let ready = if may_start { self.state.counts.queued } else { 0 };
        std::mem::take(&mut self.wakes).of(|| self.first_due(conn), ready)
    }

    /// Records an event. The events of a transaction are written together.
    pub(crate) fn event(&mut self, kind: EventKind, attempt: u32, id: LocalId) {
        self.state.events += 1;
        event_log::encode(&mut self.batch, kind, attempt, id);
    }

    /// Returns the events since the last [`Self::save`], and the range of their numbers.
    pub(crate) fn take_events(&mut self) -> Option<(Vec<u8>, Range<i64>)> {
        (!self.batch.is_empty()).then(|| (std::mem::take(&mut self.batch), self.saved.events..self.state.events))
    }
}
