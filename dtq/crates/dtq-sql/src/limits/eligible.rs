//! Combines all limits to find the tasks that may start now.

use dtq_core::types::{GroupLimits, Rate, Timestamp};
use rusqlite::{Connection, Row};

use super::parked::{self, Parked};
use super::permits::Permits;
use super::{lane, round_robin};
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::limit_format::{effective_limit, rate_at, read_groups};
use crate::task_format::Body;

/// The limits of one task name.
#[derive(Default)]
struct NameState {
    name: String,
    concurrency: Option<u32>,
    rate: Option<Rate>,
    /// The theoretical arrival time, see `rate.rs`.
    tat: i64,
    held_until: Timestamp,
    /// The limits of each group; `None` if the name has no groups.
    groups: Option<GroupLimits>,
    /// True if the claiming worker cannot run these tasks.
    is_skipped: bool,
    /// The parked task that starts next.
    candidate: Option<Parked>,
}

impl NameState {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            name: row.get(0)?,
            concurrency: effective_limit(row.get(1)?, row.get(2)?),
            rate: rate_at(row, 3)?,
            tat: row.get(4)?,
            held_until: Timestamp::from_millis(row.get(5)?),
            groups: row.get::<_, Option<String>>(6)?.as_deref().and_then(read_groups),
            ..Self::default()
        })
    }

    /// Returns from when the rate and the hold of the name permit a start.
    fn start_time(&self, now: Timestamp) -> Timestamp {
        self.rate.map(|rate| rate.next_start(self.tat, now)).unwrap_or_default().max(self.held_until)
    }
}

/// The task names of one queue that have limits or parked tasks, as one claim sees them.
pub(crate) struct TaskLimits {
    queue: i64,
    now: Timestamp,
    names: Vec<NameState>,
    permits: Permits,
}

impl TaskLimits {
    /// Reads the limits. `unknown` are the names that the worker does not know.
    pub(crate) fn load(conn: &Connection, now: Timestamp, queue: i64, unknown: &[String]) -> JobResult<Self> {
        let sql = "SELECT name, declared, setting, coalesce(rate, declared_rate), tat, held_until, groups
                   FROM limits WHERE queue = ?1";
        let names = conn.prepare_cached(sql)?.query_map([queue], NameState::read)?.collect::<rusqlite::Result<_>>()?;

        let mut limits = Self { queue, now, names, permits: Permits::count(conn, queue)? };
        for index in 0..limits.names.len() {
            limits.names[index].candidate = limits.find_candidate(conn, &limits.names[index])?;
        }
        limits.skip_names(|name| unknown.iter().any(|unknown| unknown == name));
        Ok(limits)
    }

    fn state(&self, name: &str) -> Option<&NameState> {
        self.names.iter().find(|state| state.name == name)
    }

    /// Returns the parked task of a name that starts next, with or without a group.
    fn find_candidate(&self, conn: &Connection, state: &NameState) -> JobResult<Option<Parked>> {
        let ungrouped = parked::first(conn, self.queue, &state.name)?;
        let Some(groups) = state.groups else { return Ok(ungrouped) };

        let grouped = round_robin::peek(conn, self.queue, &state.name, groups.concurrency, &self.permits)?;
        // A task without a group does not wait for the rate of the others.
        let grouped = grouped.filter(|grouped| ungrouped.is_none() || grouped.not_before <= self.now);
        Ok(ungrouped.into_iter().chain(grouped).min())
    }

    /// Returns when the next task of a name may start; `None` if it needs a permit first, or the worker cannot run it.
    fn next_start_of(&self, state: &NameState) -> Option<Timestamp> {
        if state.is_skipped || !self.permits.is_available(&state.name, state.concurrency) {
            return None;
        }
        let by_group = state.candidate.map(|candidate| candidate.not_before).unwrap_or_default();
        Some(state.start_time(self.now).max(by_group))
    }

    fn is_eligible(&self, state: &NameState) -> bool {
        self.next_start_of(state).is_some_and(|time| time <= self.now)
    }

    /// Returns true if a task with this name may start now.
    pub(crate) fn may_start(&self, name: &str) -> bool {
        self.state(name).is_none_or(|state| self.is_eligible(state))
    }

    /// Returns the first parked task that may start now.
    pub(crate) fn first_eligible(&self) -> Option<Parked> {
        self.names.iter().filter(|state| self.is_eligible(state)).filter_map(|state| state.candidate).min()
    }

    /// Returns the name under which the task in a row is the next parked one to start.
    pub(crate) fn name_of_candidate(&self, row: i64) -> Option<&str> {
        let has_it = |state: &&NameState| state.candidate.is_some_and(|candidate| candidate.row == row);
        self.names.iter().find(has_it).map(|state| state.name.as_str())
    }

    /// Returns the earliest time at which a parked task may start, among those that wait only for a time.
    pub(crate) fn next_start(&self) -> Option<Timestamp> {
        self.names.iter().filter(|state| state.candidate.is_some()).filter_map(|state| self.next_start_of(state)).min()
    }

    /// Returns when a suspect may start by the limits of its name and its group; `None` if it needs a permit first. Suspects
    /// are in no lane, so they bypass the round-robin.
    pub(crate) fn suspect_start_time(&self, conn: &Connection, task: &Body) -> JobResult<Option<Timestamp>> {
        let Some(state) = self.state(&task.name) else { return Ok(Some(self.now)) };
        if !self.permits.is_available(&task.name, state.concurrency) {
            return Ok(None);
        }

        let by_name = state.start_time(self.now);
        let Some((groups, group)) = state.groups.zip(task.group.as_deref()) else { return Ok(Some(by_name)) };
        if !self.permits.is_available(&lane(&task.name, group), groups.concurrency) {
            return Ok(None);
        }
        Ok(Some(by_name.max(round_robin::next_start(conn, self.queue, &task.name, group)?)))
    }

    /// Returns true if no name has a limit, a hold or parked tasks.
    pub(crate) fn are_unused(&self) -> bool {
        self.names.iter().all(|state| {
            let is_limited = state.concurrency.is_some() || state.rate.is_some() || state.groups.is_some();
            !is_limited && state.held_until <= self.now && state.candidate.is_none()
        })
    }

    /// Counts a task that starts towards the limits of its name and its group.
    pub(crate) fn count_start(&mut self, txn: &mut QueueTxn<'_>, name: &str, group: Option<&str>) -> JobResult<()> {
        let Some(state) = self.names.iter_mut().find(|state| state.name == name) else { return Ok(()) };
        self.permits.acquire(name, group, 1);
        if let Some(rate) = state.rate {
            state.tat = txn.count_name_start(name, rate, state.tat)?;
        }
        if let Some((groups, group)) = state.groups.zip(group) {
            txn.rotate(name, group, groups.rate)?;
        }
        Ok(())
    }

    /// Adds a name that the worker cannot run, unless it is known already.
    pub(crate) fn add_skipped(&mut self, name: &str) {
        if self.state(name).is_none() {
            self.names.push(NameState { name: name.to_owned(), is_skipped: true, ..NameState::default() });
        }
    }

    /// Skips the names that the worker cannot run. Returns true if any of their tasks is parked.
    pub(crate) fn skip_names(&mut self, is_skipped: impl Fn(&str) -> bool) -> bool {
        let mut has_parked = false;
        for state in self.names.iter_mut().filter(|state| is_skipped(&state.name)) {
            state.is_skipped = true;
            has_parked |= state.candidate.is_some();
        }
        has_parked
    }

    /// Finds the candidate of a name again, after one of its tasks was parked, started or expired.
    pub(crate) fn refresh(&mut self, conn: &Connection, name: &str) -> JobResult<()> {
        if let Some(index) = self.names.iter().position(|state| state.name == name) {
            self.names[index].candidate = self.find_candidate(conn, &self.names[index])?;
        }
        Ok(())
    }
}
