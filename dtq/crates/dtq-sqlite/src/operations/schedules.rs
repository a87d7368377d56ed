//! The stored rows of schedules.

use bytes::Bytes;
use dtq_core::build;
use dtq_core::store::{SCHEDULES_PER_PAGE, ScheduleQuery, Schedules, schedule_text};
use dtq_core::types::{QueueName, Schedule, ScheduleId, ScheduleOrigin, ScheduleSpec, TaskId, Timestamp};
use rusqlite::{params, params_from_iter};

use crate::database::columns::insert_row;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::transaction::{QueueTxn, View};

/// The columns that [`StoredSchedule::read`] reads.
const COLUMNS: &str =
    "name, spec, payload, in_code, revision, paused, undeclared_at, declared_until, since, planned_at, next_at,
    check_at, last_at, last_task, enqueued, skipped, progress, edits, recent_tasks";

/// The row of a schedule. Instants are milliseconds.
#[derive(Debug, Clone, Default)]
pub(super) struct StoredSchedule {
    pub(super) name: String,
    pub(super) spec: String,
    pub(super) payload: Bytes,
    pub(super) in_code: bool,
    pub(super) revision: i64,
    pub(super) paused: bool,
    pub(super) undeclared_at: Option<i64>,
    pub(super) declared_until: i64,
    pub(super) since: i64,
    pub(super) planned_at: i64,
    pub(super) next_at: Option<i64>,
    pub(super) check_at: Option<i64>,
    pub(super) last_at: Option<i64>,
    pub(super) last_task: Option<TaskId>,
    pub(super) enqueued: i64,
    pub(super) skipped: i64,
    pub(super) progress: Option<String>,
    pub(super) edits: Option<String>,
    pub(super) recent_tasks: Vec<TaskId>,
}

impl StoredSchedule {
    /// Creates an empty schedule. Its revision was never used before, because a worker may still compute a run of a
    /// removed schedule with the same name.
    pub(super) fn new(name: &str, now: Timestamp) -> Self {
        Self { name: name.to_owned(), revision: now.as_millis(), since: now.as_millis(), ..Self::default() }
    }

    fn read(row: &Row<'_>) -> JobResult<Self> {
        let last_task: Option<String> = row.get("last_task")?;
        let recent_tasks: Option<String> = row.get("recent_tasks")?;
        Ok(Self {
            name: row.get("name")?,
            spec: row.get("spec")?,
            payload: row.get("payload")?,
            in_code: row.get("in_code")?,
            revision: row.get("revision")?,
            paused: row.get("paused")?,
            undeclared_at: row.get("undeclared_at")?,
            declared_until: row.get("declared_until")?,
            since: row.get("since")?,
            planned_at: row.get("planned_at")?,
            next_at: row.get("next_at")?,
            check_at: row.get("check_at")?,
            last_at: row.get("last_at")?,
            last_task: last_task.and_then(|id| id.parse().ok()),
            enqueued: row.get("enqueued")?,
            skipped: row.get("skipped")?,
            progress: row.get("progress")?,
            edits: row.get("edits")?,
            recent_tasks: recent_tasks.unwrap_or_default().split(' ').flat_map(str::parse).collect(),
        })
    }

    /// Returns true if a worker currently declares the schedule in code.
    pub(super) fn declared(&self, now: Timestamp) -> bool {
        self.in_code && now.as_millis() < self.declared_until
    }

    /// Makes the next claim compute the first run after `since`.
    pub(super) fn restart(&mut self, now: Timestamp, since: i64) {
        self.revision += 1;
        self.since = since;
        self.planned_at = now.as_millis();
        self.next_at = None;
        self.check_at = if self.paused { None } else { Some(self.planned_at) };
    }

    /// Stores a new definition. The schedule continues from the time up to which all runs have been handled, so that it
    /// drops no run that is due.
    pub(super) fn define(&mut self, spec: &ScheduleSpec, now: Timestamp) {
        self.spec = schedule_text::write(spec);
        self.payload = spec.payload.clone();
        let (edits, timing) = (self.edits.get_or_insert_default(), schedule_text::timing(spec) + "\n");
        if !edits.ends_with(&timing) {
            edits.extend([now.as_millis().to_string(), " ".into(), timing]);
        }
        self.restart(now, self.next_at.map_or(self.since, |next| next - 1).min(now.as_millis()));
    }

    /// Returns the schedule. Logs it and returns `None` if its stored form cannot be read.
    pub(super) fn schedule(&self, queue: &QueueName, now: Timestamp) -> Option<Schedule> {
        let id = ScheduleId::new(queue.clone(), &self.name).ok();
        let Some(spec) = id.and_then(|id| schedule_text::read(id, &self.spec, self.payload.clone())) else {
            tracing::error!(%queue, name = self.name, "schedule ignored: it is damaged, or a newer version wrote it");
            return None;
        };
        let number = |number| u64::try_from(number).unwrap_or(0);
        Some(build!(Schedule {
            spec,
            origin: if self.in_code { ScheduleOrigin::Code } else { ScheduleOrigin::Client },
            revision: number(self.revision),
            paused: self.paused,
            declared: !self.in_code || (self.undeclared_at.is_none() && self.declared(now)),
            since: Timestamp::from_millis(self.since),
            next_run_at: self.next_at.map(Timestamp::from_millis),
            last_run_at: self.last_at.map(Timestamp::from_millis),
            progress: self.progress.clone(),
            edits: self.edits.clone().unwrap_or_default(),
            recent_task_ids: self.recent_tasks.clone(),
            last_task_id: self.last_task.clone(),
            enqueued: number(self.enqueued),
            skipped: number(self.skipped),
        }))
    }
}

impl QueueTxn<'_> {
    /// Returns the schedule with this name.
    pub(super) fn stored_schedule(&self, name: &str) -> JobResult<Option<StoredSchedule>> {
        let sql = format!("SELECT {COLUMNS} FROM schedules WHERE queue = ?1 AND name = ?2");
        self.conn.query_optional(&sql, params![self.queue.id, name], StoredSchedule::read)
    }

    /// Returns up to `most` schedules that must be checked now.
    pub(super) fn due_schedules(&self, most: i64) -> JobResult<Vec<StoredSchedule>> {
        let sql = "SELECT seq, length(payload) FROM schedules WHERE queue = ?1 AND check_at <= ?2
                   ORDER BY check_at, name LIMIT ?3";
        let due = self.conn.query_batch(sql, params![self.queue.id, self.now.as_millis(), most])?;
        let sql = format!("SELECT {COLUMNS} FROM schedules WHERE seq = ?1");
        due.into_iter().map(|seq| self.conn.query_one(&sql, [seq], StoredSchedule::read)).collect()
    }

    /// Inserts or updates a schedule.
    pub(super) fn save_schedule(&mut self, stored: &StoredSchedule) -> JobResult<()> {
        insert_row!(self.conn, "REPLACE INTO schedules", {
            queue: self.queue.id,
            name: stored.name,
            spec: stored.spec,
            payload: &stored.payload[..],
            in_code: stored.in_code,
            revision: stored.revision,
            paused: stored.paused,
            undeclared_at: stored.undeclared_at,
            declared_until: stored.declared_until,
            since: stored.since,
            planned_at: stored.planned_at,
            next_at: stored.next_at,
            check_at: stored.check_at,
            last_at: stored.last_at,
            last_task: stored.last_task.as_ref().map(ToString::to_string),
            enqueued: stored.enqueued,
            skipped: stored.skipped,
            progress: stored.progress,
            edits: stored.edits,
            recent_tasks: Vec::from_iter(stored.recent_tasks.iter().map(ToString::to_string)).join(" "),
        })?;
        self.follow_ups.changed_schedules.insert(self.queue.name.clone());
        Ok(())
    }

    /// Deletes a schedule.
    pub(super) fn delete_schedule(&mut self, stored: &StoredSchedule) -> JobResult<()> {
        self.conn
            .execute("DELETE FROM schedules WHERE queue = ?1 AND name = ?2", params![self.queue.id, stored.name])?;
        self.follow_ups.changed_schedules.insert(self.queue.name.clone());
        Ok(())
    }

    /// Updates the queue's next check of schedules. Wakes waiting calls if it is earlier than before.
    pub(super) fn update_next_check(&mut self) -> JobResult<()> {
        let sql = "SELECT min(check_at) FROM schedules WHERE queue = ?1 AND check_at IS NOT NULL";
        let first: Option<i64> = self.conn.query_one(sql, [self.queue.id], |row| row.get(0))?;
        if first.is_some_and(|first| self.queue.state.schedules_at.is_none_or(|known| first < known)) {
            self.queue.wakes.all();
        }
        self.queue.state.schedules_at = first;
        Ok(())
    }
}

/// Returns some schedules of a queue.
pub(super) fn list(view: &View<'_>, queue: &QueueName, query: &ScheduleQuery) -> JobResult<Schedules> {
    let (selection, name) = match query {
        ScheduleQuery::Named(name) => ("name = ?2", Some(name.as_str())),
        ScheduleQuery::After(name) => ("name > ?2 ORDER BY name", Some(name.as_str())),
        ScheduleQuery::Soonest => ("check_at IS NOT NULL ORDER BY check_at, name", None),
    };
    let sql = format!(
        "SELECT {COLUMNS} FROM schedules WHERE queue = (SELECT id FROM queues WHERE name = ?1) AND {selection}
         LIMIT {SCHEDULES_PER_PAGE}"
    );
    let rows =
        view.conn.query_all(&sql, params_from_iter([queue.as_str()].into_iter().chain(name)), StoredSchedule::read)?;
    let schedules = rows.iter().filter_map(|stored| stored.schedule(queue, view.now)).collect();
    Ok(Schedules { now: view.now, schedules, last: rows.get(SCHEDULES_PER_PAGE - 1).map(|last| last.name.clone()) })
}
