//! The stored rows of schedules.

use bytes::Bytes;
use dtq_core::store::{Schedules, schedule_text};
use dtq_core::types::{NonExhaustive, QueueName, Schedule, ScheduleId, ScheduleOrigin, TaskId, Timestamp};
use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::engine::reader::View;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{optional_text_at, text_at};

/// The columns that [`StoredSchedule::read`] reads.
const COLUMNS: &str =
    "seq, name, spec, payload, in_code, revision, paused, undeclared_at, declared_until, since, next_at,
    check_at, last_at, last_task, enqueued, skipped";

/// The row of a schedule. Instants are milliseconds.
#[derive(Debug, Clone)]
pub(super) struct StoredSchedule {
    /// `None` if the schedule is not stored yet.
    pub(super) seq: Option<i64>,
    pub(super) name: String,
    pub(super) spec: String,
    pub(super) payload: Bytes,
    pub(super) in_code: bool,
    pub(super) revision: i64,
    pub(super) paused: bool,
    pub(super) undeclared_at: Option<i64>,
    pub(super) declared_until: i64,
    pub(super) since: i64,
    pub(super) next_at: Option<i64>,
    pub(super) check_at: Option<i64>,
    pub(super) last_at: Option<i64>,
    pub(super) last_task: Option<TaskId>,
    pub(super) enqueued: i64,
    pub(super) skipped: i64,
}

impl StoredSchedule {
    /// Creates an empty schedule. Its revision was never used before, because a worker may still compute a run of a
    /// removed schedule with the same name.
    pub(super) fn new(name: &str, now: Timestamp) -> Self {
        Self {
            seq: None,
            name: name.to_owned(),
            spec: String::new(),
            payload: Bytes::new(),
            in_code: false,
            revision: now.as_millis(),
            paused: false,
            undeclared_at: None,
            declared_until: 0,
            since: 0,
            next_at: None,
            check_at: None,
            last_at: None,
            last_task: None,
            enqueued: 0,
            skipped: 0,
        }
    }

    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        let last_task = optional_text_at(row, 13)?;
        Ok(Self {
            seq: Some(row.get(0)?),
            name: text_at(row, 1)?,
            spec: text_at(row, 2)?,
            payload: Bytes::copy_from_slice(row.get_ref(3)?.as_blob()?),
            in_code: row.get(4)?,
            revision: row.get(5)?,
            paused: row.get(6)?,
            undeclared_at: row.get(7)?,
            declared_until: row.get(8)?,
            since: row.get(9)?,
            next_at: row.get(10)?,
            check_at: row.get(11)?,
            last_at: row.get(12)?,
            last_task: last_task.and_then(|id| id.parse().ok()),
            enqueued: row.get(14)?,
            skipped: row.get(15)?,
        })
    }

    /// Returns true if a worker currently declares the schedule in code.
    pub(super) fn declared(&self, now: Timestamp) -> bool {
        self.in_code && now.as_millis() < self.declared_until
    }

    /// Starts a changed or resumed schedule again. The next worker that claims computes the next run.
    pub(super) fn restart(&mut self, now: Timestamp) {
        self.revision += 1;
        self.since = now.as_millis();
        self.next_at = None;
        self.check_at = (!self.paused).then_some(self.since);
    }

    /// Returns the schedule. Logs it and returns `None` if its stored form cannot be read.
    pub(super) fn schedule(&self, queue: &QueueName, now: Timestamp) -> Option<Schedule> {
        let id = ScheduleId::new(queue.clone(), &self.name).ok();
        let Some(spec) = id.and_then(|id| schedule_text::read(id, &self.spec, self.payload.clone())) else {
            tracing::error!(%queue, name = self.name, "schedule ignored: it is damaged, or a newer version wrote it");
            return None;
        };
        let number = |number| u64::try_from(number).unwrap_or(0);
        Some(Schedule {
            spec,
            origin: if self.in_code { ScheduleOrigin::Code } else { ScheduleOrigin::Client },
            revision: number(self.revision),
            paused: self.paused,
            declared: !self.in_code || (self.undeclared_at.is_none() && self.declared(now)),
            since: Timestamp::from_millis(self.since),
            next_run_at: self.next_at.map(Timestamp::from_millis),
            last_run_at: self.last_at.map(Timestamp::from_millis),
            last_task_id: self.last_task.clone(),
            enqueued: number(self.enqueued),
            skipped: number(self.skipped),
            _non_exhaustive: NonExhaustive,
        })
    }
}

impl QueueTxn<'_> {
    /// Returns the schedule with this name.
    pub(super) fn stored_schedule(&self, name: &str) -> JobResult<Option<StoredSchedule>> {
        let sql = format!("SELECT {COLUMNS} FROM schedules WHERE queue = ?1 AND name = ?2");
        Ok(self.prepare(&sql)?.query_row(params![self.queue.id, name], StoredSchedule::read).optional()?)
    }

    /// Returns up to `most` schedules that must be checked now.
    pub(super) fn due_schedules(&self, most: i64) -> JobResult<Vec<StoredSchedule>> {
        let sql =
            format!("SELECT {COLUMNS} FROM schedules WHERE queue = ?1 AND check_at <= ?2 ORDER BY check_at LIMIT ?3");
        let params = params![self.queue.id, self.now.as_millis(), most];
        Ok(self.prepare(&sql)?.query_map(params, StoredSchedule::read)?.collect::<rusqlite::Result<_>>()?)
    }

    /// Returns the number of schedules in the queue.
    pub(super) fn count_schedules(&self) -> JobResult<i64> {
        Ok(self
            .prepare("SELECT count(*) FROM schedules WHERE queue = ?1")?
            .query_row([self.queue.id], |row| row.get(0))?)
    }

    /// Inserts or updates a schedule.
    pub(super) fn save_schedule(&mut self, stored: &StoredSchedule) -> JobResult<()> {
        let sql =
            "INSERT OR REPLACE INTO schedules (seq, queue, name, spec, payload, in_code, revision, paused, undeclared_at,
                       declared_until, since, next_at, check_at, last_at, last_task, enqueued, skipped)
                   VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17)";
        self.prepare(sql)?.execute(params![
            stored.seq,
            self.queue.id,
            stored.name,
            stored.spec,
            &stored.payload[..],
            stored.in_code,
            stored.revision,
            stored.paused,
            stored.undeclared_at,
            stored.declared_until,
            stored.since,
            stored.next_at,
            stored.check_at,
            stored.last_at,
            stored.last_task.as_ref().map(ToString::to_string),
            stored.enqueued,
            stored.skipped,
        ])?;
        self.update_next_check()
    }

    /// Deletes a schedule.
    pub(super) fn delete_schedule(&mut self, stored: &StoredSchedule) -> JobResult<()> {
        self.prepare("DELETE FROM schedules WHERE seq = ?1")?.execute([stored.seq])?;
        self.update_next_check()
    }

    /// Updates the queue's next check of schedules. Wakes waiting calls if it is earlier than before.
    pub(super) fn update_next_check(&mut self) -> JobResult<()> {
        let sql = "SELECT min(check_at) FROM schedules WHERE queue = ?1";
        let first: Option<i64> = self.prepare(sql)?.query_row([self.queue.id], |row| row.get(0))?;
        if first.is_some_and(|first| self.queue.schedules_at().is_none_or(|known| first < known)) {
            self.queue.wakes.all();
        }
        self.queue.set_schedules_at(first);
        Ok(())
    }
}

/// Returns the schedules of a queue.
pub(super) fn list(view: &View<'_>, queue: &QueueName) -> JobResult<Schedules> {
    let schedules =
        stored_schedules(view.conn, queue)?.iter().filter_map(|stored| stored.schedule(queue, view.now)).collect();
    Ok(Schedules { now: view.now, schedules })
}

fn stored_schedules(conn: &Connection, queue: &QueueName) -> JobResult<Vec<StoredSchedule>> {
    let sql =
        format!("SELECT {COLUMNS} FROM schedules WHERE queue = (SELECT id FROM queues WHERE name = ?1) ORDER BY name");
    Ok(conn
        .prepare_cached(&sql)?
        .query_map([queue.as_str()], StoredSchedule::read)?
        .collect::<rusqlite::Result<_>>()?)
}
