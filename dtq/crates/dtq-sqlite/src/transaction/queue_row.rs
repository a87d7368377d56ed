//! The rows of a queue. They are read once per transaction. Its state is updated in memory, and written back once.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use dtq_core::build;
use dtq_core::types::{EventKind, GroupLimits, QueueName, QueueStats, Rate, RateUsage, Status, Timestamp};
use rusqlite::params;

use super::notifications::Notifications;
use crate::database::columns::{position_in, update_row};
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::{JobError, JobResult};
use crate::event_log;
use crate::limit_format::{groups_at, rate_at};
use crate::limits::rate::usage_at;
use crate::task_format::{BEGUN, LocalId, sql_int, status_code};
use crate::waiters::Wake;

/// The bits of `groups_first` that are stored inverted: those of the groups.
const INVERTED_TURNS: i64 = 1023;

/// The first number that a queue assigns. SQLite stores numbers from here to 2^47 in six bytes, so the columns keep
/// their width.
pub(crate) const FIRST_SEQUENCE: i64 = 1 << 31;

/// How often the time is recorded while there are writes. A smaller change of the clock may go unnoticed.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// The row in `queue_states`. `schema.sql` describes its columns.
#[derive(Clone, PartialEq)]
pub(crate) struct QueueState {
    sequence: i64,
    last_dead: i64,
    events: i64,
    resuming: u64,
    pub(crate) rate_usage: RateUsage,
    /// True if a task name has a limit, a cooldown or parked tasks, so that claims must read the table `limits`.
    pub(crate) by_name: bool,
    /// The position in each cycle of `selection.rs`.
    pub(crate) turns: i64,
    pub(crate) schedules_at: Option<i64>,
    pub(crate) retained: u64,
    pub(crate) prune_from: i64,
    pub(crate) written_at: Timestamp,
    pub(crate) counts: QueueStats,
    pub(crate) suspects_from: i64,
    /// While claims restart the queue's delays after a clock change: the `seq` of the last task that is done.
    pub(crate) restart_after: Option<i64>,
}

/// The columns of a [`Queue`] and its [`QueueState`].
macro_rules! queue_columns {
    () => {
        "sequence, last_dead, events, resuming, by_name, groups_first, schedules_at, retained_bytes, prune_from,
         written_at, tat, rate_used_at, rate_interval,
         delayed, queued, running, retrying, waiting, succeeded, failed, dead_lettered, cancelled, expired,
         retries, dead_letters,
         suspects_from, restart_after, id, paused_at IS NOT NULL AS paused, max_depth, concurrency, rate, group_limits"
    };
}

/// Returns the position of a column in `queue_columns!`.
macro_rules! col {
    ($name:literal) => {
        const { position_in(queue_columns!(), $name) }
    };
}

impl QueueState {
    fn read(row: &Row<'_>) -> JobResult<Self> {
        Ok(Self {
            sequence: row.get(col!("sequence"))?,
            last_dead: row.get(col!("last_dead"))?,
            events: row.get(col!("events"))?,
            resuming: row.get(col!("resuming"))?,
            rate_usage: usage_at(row, col!("tat"))?,
            by_name: row.get(col!("by_name"))?,
            turns: row.get::<i64>(col!("groups_first"))? ^ INVERTED_TURNS,
            schedules_at: row.get(col!("schedules_at"))?,
            retained: row.get(col!("retained_bytes"))?,
            prune_from: row.get(col!("prune_from"))?,
            written_at: Timestamp::from_millis(row.get(col!("written_at"))?),
            suspects_from: row.get(col!("suspects_from"))?,
            restart_after: row.get(col!("restart_after"))?,
            counts: build!(QueueStats {
                delayed: row.get(col!("delayed"))?,
                queued: row.get(col!("queued"))?,
                running: row.get(col!("running"))?,
                retrying: row.get(col!("retrying"))?,
                waiting: row.get(col!("waiting"))?,
                succeeded: row.get(col!("succeeded"))?,
                failed: row.get(col!("failed"))?,
                dead_lettered: row.get(col!("dead_lettered"))?,
                cancelled: row.get(col!("cancelled"))?,
                expired: row.get(col!("expired"))?,
                retries: row.get(col!("retries"))?,
                dead_letters: row.get(col!("dead_letters"))?,
            }),
        })
    }

    fn write(&self, conn: &Connection, id: i64) -> JobResult<()> {
        let counts = &self.counts;
        update_row!(conn, "queue_states", queue == id, {
            sequence: self.sequence,
            last_dead: self.last_dead,
            events: self.events,
            resuming: sql_int(self.resuming),
            tat: self.rate_usage.tat,
            rate_used_at: self.rate_usage.used_at.as_millis(),
            rate_interval: self.rate_usage.interval,
            by_name: self.by_name,
            groups_first: self.turns ^ INVERTED_TURNS,
            schedules_at: self.schedules_at,
            retained_bytes: sql_int(self.retained),
            prune_from: self.prune_from,
            written_at: self.written_at.as_millis(),
            delayed: sql_int(counts.delayed),
            queued: sql_int(counts.queued),
            running: sql_int(counts.running),
            retrying: sql_int(counts.retrying),
            waiting: sql_int(counts.waiting),
            succeeded: sql_int(counts.succeeded),
            failed: sql_int(counts.failed),
            dead_lettered: sql_int(counts.dead_lettered),
            cancelled: sql_int(counts.cancelled),
            expired: sql_int(counts.expired),
            retries: sql_int(counts.retries),
            dead_letters: sql_int(counts.dead_letters),
            suspects_from: self.suspects_from,
            restart_after: self.restart_after,
        })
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
    /// The limits that all task names share in each group.
    pub(crate) group_limits: Option<GroupLimits>,
    pub(crate) state: QueueState,
    /// The state in the database.
    saved: QueueState,
    /// The events that are not written yet.
    batch: Vec<u8>,
    pub(crate) wakes: Notifications,
}

impl Queue {
    /// Reads the queue with this name.
    pub(crate) fn load(conn: &Connection, name: &QueueName) -> JobResult<Option<Self>> {
        let sql = concat!("SELECT ", queue_columns!(), " FROM queues JOIN queue_states ON queue = id WHERE name = ?1");
        let read = |row: &Row<'_>| {
            let state = QueueState::read(row)?;
            Ok(Self {
                id: row.get(col!("id"))?,
                name: name.clone(),
                paused: row.get(col!("paused"))?,
                max_depth: row.get(col!("max_depth"))?,
                concurrency: row.get(col!("concurrency"))?,
                rate: rate_at(row, col!("rate"))?,
                group_limits: groups_at(row, col!("group_limits"))?,
                saved: state.clone(),
                state,
                batch: Vec::new(),
                wakes: Notifications::default(),
            })
        };
        conn.query_optional(sql, [name.as_str()], read)
    }

    /// Creates the queue with this name.
    pub(crate) fn create(conn: &Connection, name: &QueueName) -> JobResult<Self> {
        conn.execute("INSERT INTO queues (name) VALUES (?1)", [name.as_str()])?;
        let sql = "INSERT INTO queue_states (queue, sequence) SELECT id, ?2 FROM queues WHERE name = ?1";
        conn.execute(sql, params![name.as_str(), FIRST_SEQUENCE])?;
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

    /// Returns true if the end of a running task may permit another one to start.
    pub(crate) fn may_limit_concurrency(&self) -> bool {
        self.state.by_name || self.concurrency.is_some()
    }

    /// Writes the state if it has changed.
    pub(crate) fn save(&mut self, conn: &Connection, now: Timestamp) -> JobResult<()> {
        // Any write may have started a wait, see `operations/clock_changes.rs`.
        if conn.has_changes() && now >= self.state.written_at.plus(CLOCK_INTERVAL) {
            self.state.written_at = now;
        }
        if self.state == self.saved {
            return Ok(());
        }
        self.saved = self.state.clone();
        self.state.write(conn, self.id)
    }

    /// Returns which of `delayed`, `retrying` and `waiting` currently have tasks.
    pub(crate) fn statuses_with_due_time(&self) -> Vec<Status> {
        let QueueStats { delayed, retrying, waiting, .. } = self.state.counts;
        let counts = [(Status::Delayed, delayed), (Status::Retrying, retrying), (Status::Waiting, waiting)];
        counts.into_iter().filter(|(_, count)| *count > 0).map(|(status, _)| status).collect()
    }

    /// Returns the lowest key among the tasks with a status.
    pub(crate) fn first_key(&self, conn: &Connection, status: Status) -> JobResult<Option<i64>> {
        let sql = "SELECT min(key) FROM tasks WHERE queue = ?1 AND status = ?2";
        conn.query_one(sql, [self.id, status_code(status)], |row| row.get(0))
    }

    /// Returns true if a queued task has a key in this range.
    pub(crate) fn has_queued(&self, conn: &Connection, keys: RangeInclusive<i64>) -> JobResult<bool> {
        if self.state.counts.queued == 0 {
            return Ok(false);
        }
        let sql = "SELECT 1 FROM tasks WHERE queue = ?1 AND status = ?2 AND key BETWEEN ?3 AND ?4";
        conn.exists(sql, [self.id, status_code(Status::Queued), *keys.start(), *keys.end()])
    }

    /// Returns the key of the first queued task of each rank, and since when it is ready. Parked tasks and begun work
    /// count separately.
    pub(crate) fn first_of_each_kind(&self, conn: &Connection) -> JobResult<Vec<(i64, Timestamp)>> {
        let sql =
            "SELECT key, started_at FROM tasks WHERE queue = ?1 AND status = ?2 AND key > ?3 ORDER BY key LIMIT 1";
        let read = |row: &Row<'_>| Ok((row.get::<i64>(0)?, Timestamp::from_millis(row.get(1)?)));
        let mut found = Vec::new();
        let mut after = -1;
        while let Some((key, since)) = conn.query_optional(sql, [self.id, status_code(Status::Queued), after], read)? {
            found.push((key, since));
            // This is the last possible key of the same kind.
            after = key | (BEGUN - 1);
        }
        Ok(found)
    }

    /// Returns the earliest time at which a task is due or expires.
    pub(crate) fn first_due(&self, conn: &Connection) -> JobResult<Option<i64>> {
        let mut first = self.first_expiry(conn)?;
        for status in self.statuses_with_due_time() {
            first = first.into_iter().chain(self.first_key(conn, status)?).min();
        }
        Ok(first)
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
            let count = self.state.counts.of_mut(from);
            *count = count.saturating_sub(1);
        }
        *self.state.counts.of_mut(to) += 1;
        let frees_permit = from == Some(Status::Running) && to != Status::Running && self.may_limit_concurrency();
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
        if self.batch.is_empty() {
            return None;
        }
        Some((std::mem::take(&mut self.batch), self.saved.events..self.state.events))
    }
}
