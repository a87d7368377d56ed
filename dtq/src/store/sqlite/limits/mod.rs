//! Concurrency limits and rates by task name, and task names that a worker does not know.
//!
//! Running tasks are counted from their rows, so the counts cannot drift. A task that may not start is parked: it stays
//! queued but sorts after all ready tasks. A claim finds it by its lane once it may start. The lane is the name of the
//! task, or its name and its group: see `turns.rs`.

mod round_robin;

use std::collections::HashMap;
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::store::BATCH;
use crate::store::sqlite::engine::transaction::Step;
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::operations::deliveries::{Deliveries, agenda, tasks};
use crate::store::sqlite::operations::transitions::TaskEnd;
use crate::store::sqlite::task_format::{Body, Head, PARKED, head_and_body, millis, place, status_code};
use crate::types::{GroupLimits, Limit, Priority, Rate, Status, Timestamp};

/// Returns the effective limit of a row in `limits`.
pub(crate) fn limit_of(declared: Option<u32>, setting: Option<i64>) -> Option<u32> {
    set_by_hand(setting).map_or(declared, Limit::bound)
}

fn numbers<const N: usize>(text: &str) -> Option<[u32; N]> {
    text.split(' ').map(str::parse).collect::<Result<Vec<_>, _>>().ok()?.try_into().ok()
}

/// Parses a stored rate.
pub(crate) fn read_rate(text: &str) -> Option<Rate> {
    numbers(text).map(Rate::of_parts)
}

/// Reads a column with a rate.
pub(crate) fn rate_at(row: &Row<'_>, column: usize) -> rusqlite::Result<Option<Rate>> {
    Ok(row.get::<_, Option<String>>(column)?.as_deref().and_then(read_rate))
}

/// Parses the stored limits of groups.
pub(crate) fn read_groups(text: &str) -> Option<GroupLimits> {
    numbers(text).map(GroupLimits::read)
}

/// Returns the limit that was set by hand.
pub(crate) fn set_by_hand(setting: Option<i64>) -> Option<Limit> {
    setting.map(|setting| u32::try_from(setting).map_or(Limit::Unlimited, Limit::AtMost))
}

/// The tasks with one name.
#[derive(Default)]
struct NameState {
    name: String,
    limit: Option<u32>,
    running: u64,
    rate: Option<Rate>,
    /// Until when the starts so far use up the rate, in microseconds.
    used_until: i64,
    /// Until when none starts, because a service refused a call.
    held_until: Timestamp,
    /// True if the claiming worker cannot run them.
    unknown: bool,
    /// The limits of each group; `None` if the name has no groups.
    groups: Option<GroupLimits>,
    /// The parked task that starts next.
    parked: Option<Parked>,
}

/// A parked task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Parked {
    /// Its place among the ready tasks. For a task of a group, as if it had become ready when its group started the latest one.
    place: i64,
    row: i64,
    /// From when it may start by the rate of its group.
    at: Timestamp,
}

impl NameState {
    fn may_start(&self, now: Timestamp) -> bool {
        self.next_start(now).is_some_and(|time| time <= now)
    }

    /// Returns when the next task may start. Returns `None` if the concurrency limit is reached, or the worker does not know
    /// the name.
    fn next_start(&self, now: Timestamp) -> Option<Timestamp> {
        let has_room = !self.unknown && self.limit.is_none_or(|limit| self.running < u64::from(limit));
        let at = self.parked.map(|parked| parked.at).unwrap_or_default();
        has_room.then(|| self.waits_until(now).max(at))
    }

    /// Returns until when no task starts because of the rate, or because the name is held.
    fn waits_until(&self, now: Timestamp) -> Timestamp {
        self.rate.map(|rate| rate.next_start(self.used_until, now)).unwrap_or_default().max(self.held_until)
    }
}

/// The task names of one queue that have limits or parked tasks.
pub(crate) struct TaskLimits {
    queue: i64,
    now: Timestamp,
    list: Vec<NameState>,
    /// The number of running tasks by lane, for tasks with a group.
    running: HashMap<String, u64>,
}

impl TaskLimits {
    /// Reads the limits. `unknown` are the names that the worker does not know. Counting reads every running task of
    /// the queue.
    pub(crate) fn load(conn: &Connection, now: Timestamp, queue: i64, unknown: &[String]) -> Outcome<Self> {
        let (running, lanes) = running(conn, queue)?;
        let mut rows = conn.prepare_cached(
            "SELECT name, declared, setting, coalesce(rate, declared_rate), used_until, held_until, groups
             FROM limits WHERE queue = ?1",
        )?;
        let mut rows = rows.query([queue])?;
        let mut list = Vec::new();
        while let Some(row) = rows.next()? {
            let name: String = row.get(0)?;
            let (limit, running) = (limit_of(row.get(1)?, row.get(2)?), running.get(&name).copied().unwrap_or(0));
            let groups = row.get::<_, Option<String>>(6)?.as_deref().and_then(read_groups);
            let (rate, used_until) = (rate_at(row, 3)?, row.get(4)?);
            let (unknown, held_until) = (unknown.contains(&name), Timestamp::from_millis(row.get(5)?));
            list.push(NameState { name, limit, running, rate, used_until, held_until, unknown, groups, parked: None });
        }
        let mut limits = Self { queue, now, list, running: lanes };
        for at in 0..limits.list.len() {
            limits.list[at].parked = limits.next_of(conn, &limits.list[at])?;
        }
        Ok(limits)
    }

    /// Returns the parked task of a name that starts next.
    fn next_of(&self, conn: &Connection, state: &NameState) -> Outcome<Option<Parked>> {
        let own = first_parked(conn, self.queue, &state.name)?;
        let Some(GroupLimits { concurrency, .. }) = state.groups else { return Ok(own) };
        let sql = "SELECT grp, next_start, turn FROM turns WHERE queue = ?1 AND name = ?2 AND parked > 0
                   ORDER BY next_start, turn";
        let mut read = conn.prepare_cached(sql)?;
        let mut rows = read.query(params![self.queue, state.name])?;
        while let Some(row) = rows.next()? {
            let lane = lane(&state.name, Some(&row.get::<_, String>(0)?));
            // This skips few groups: each group at its limit has a running task.
            if concurrency.is_some_and(|most| self.running.get(&lane).copied().unwrap_or(0) >= u64::from(most)) {
                continue;
            }
            let Some(first) = first_parked(conn, self.queue, &lane)? else { continue };
            let next = Parked {
                // With the priority of its first task, one group could delay the others.
                place: place(Priority::default(), row.get(2)?),
                at: Timestamp::from_millis(row.get(1)?),
                row: first.row,
            };
            // A task without a group does not wait for the rate of the others.
            let others = [next].into_iter().filter(|next| own.is_none() || next.at <= self.now);
            return Ok(own.into_iter().chain(others).min());
        }
        Ok(own)
    }

    /// Returns the earliest time at which a parked task may start. Skips names for which [`NameState::next_start`] returns `None`.
    pub(crate) fn next_start(&self) -> Option<Timestamp> {
        let parked = self.list.iter().filter(|state| state.parked.is_some());
        parked.filter_map(|state| state.next_start(self.now)).min()
    }

    /// Returns true if no name has a limit or parked tasks.
    fn are_done(&self) -> bool {
        let is_done = |state: &NameState| {
            let is_limited = state.limit.is_some() || state.rate.is_some() || state.groups.is_some();
            !is_limited && state.held_until <= self.now && state.parked.is_none()
        };
        self.list.iter().all(is_done)
    }

    /// Returns the first parked task that may start.
    fn first_parked(&self) -> Option<Parked> {
        self.list.iter().filter(|state| state.may_start(self.now)).filter_map(|state| state.parked).min()
    }

    /// Returns when a task that does not wait in its lane may start, by the limits of its name and its group. Returns
    /// `None` if a concurrency limit is reached.
    pub(crate) fn start_time_out_of_turn(&self, conn: &Connection, task: &Body) -> Outcome<Option<Timestamp>> {
        let is_below = |limit: Option<u32>, running: u64| limit.is_none_or(|limit| running < u64::from(limit));
        let Some(state) = self.list.iter().find(|state| state.name == task.name) else { return Ok(Some(self.now)) };
        let by_name = is_below(state.limit, state.running).then(|| state.waits_until(self.now));
        let (Some(groups), Some(group)) = (state.groups, &task.group) else { return Ok(by_name) };

        let running = self.running.get(&lane(&task.name, Some(group))).copied().unwrap_or(0);
        let sql = "SELECT next_start FROM turns WHERE queue = ?1 AND name = ?2 AND grp = ?3";
        let row = params![self.queue, task.name, group];
        let by_group = conn.prepare_cached(sql)?.query_row(row, |row| row.get(0)).optional()?.unwrap_or(0);
        let time = by_name.map(|by_name| by_name.max(Timestamp::from_millis(by_group)));
        Ok(time.filter(|_| is_below(groups.concurrency, running)))
    }

    /// Counts the start of a task towards its rates. `group`: its group.
    pub(crate) fn count_start(&mut self, step: &mut Step<'_>, name: &str, group: Option<&str>) -> Outcome<()> {
        let Some(state) = self.of(name) else { return Ok(()) };
        if let Some(rate) = state.rate {
            state.used_until = rate.start(state.used_until, step.now, 1);
            let sql = "UPDATE limits SET used_until = ?3 WHERE queue = ?1 AND name = ?2";
            step.prepare(sql)?.execute(params![step.queue.id, name, state.used_until])?;
        }
        match (state.groups, group) {
            (Some(groups), Some(group)) => step.end_turn(name, group, groups.rate),
            _ => Ok(()),
        }
    }

    /// Skips the names of plain functions if the worker has no thread left for them. Returns true if any of their
    /// tasks is parked.
    fn skip_functions(&mut self, claimed: &Deliveries<'_>) -> bool {
        let mut has_parked = false;
        for state in self.list.iter_mut().filter(|state| claimed.lacks_thread(&state.name)) {
            state.unknown = true;
            has_parked |= state.parked.is_some();
        }
        has_parked
    }

    fn of(&mut self, name: &str) -> Option<&mut NameState> {
        self.list.iter_mut().find(|state| state.name == name)
    }

    /// Updates the first parked task of a name.
    fn refresh(&mut self, conn: &Connection, name: &str) -> Outcome<()> {
        if let Some(at) = self.list.iter().position(|state| state.name == name) {
            self.list[at].parked = self.next_of(conn, &self.list[at])?;
        }
        Ok(())
    }
}

/// Returns the number of running tasks by name, and by lane for those with a group.
pub(crate) fn running(conn: &Connection, queue: i64) -> Outcome<(HashMap<String, u64>, HashMap<String, u64>)> {
    let sql = "SELECT name, grp, count(*) FROM tasks WHERE queue = ?1 AND status = ?2 GROUP BY name, grp";
    let mut read = conn.prepare_cached(sql)?;
    let mut rows = read.query([queue, status_code(Status::Running)])?;
    let (mut names, mut lanes): (HashMap<String, u64>, HashMap<String, u64>) = Default::default();
    while let Some(row) = rows.next()? {
        let (name, group): (String, Option<String>) = (row.get(0)?, row.get(1)?);
        let count = u64::try_from(row.get::<_, i64>(2)?).unwrap_or(0);
        if group.is_some() {
            lanes.insert(lane(&name, group.as_deref()), count);
        }
        *names.entry(name).or_default() += count;
    }
    Ok((names, lanes))
}

fn first_parked(conn: &Connection, queue: i64, lane: &str) -> Outcome<Option<Parked>> {
    let sql = "SELECT place, task FROM parked WHERE queue = ?1 AND lane = ?2 ORDER BY place LIMIT 1";
    let read = |row: &Row<'_>| Ok(Parked { place: row.get(0)?, row: row.get(1)?, at: Timestamp::default() });
    Ok(conn.prepare_cached(sql)?.query_row(params![queue, lane], read).optional()?)
}

fn lane(name: &str, group: Option<&str>) -> String {
    group.map_or_else(|| name.to_owned(), |group| format!("{name} {group}"))
}

/// Claims ready tasks in order until the claim is full, within the limits of their names. Parks or expires up to
/// [`BATCH`] tasks on the way.
pub(crate) fn take_ready(step: &mut Step<'_>, claimed: &mut Deliveries<'_>) -> Outcome<()> {
    if step.update_turns()? && claimed.free_slots() > 0 && !step.park_ready()? {
        claimed.more = true;
        return Ok(());
    }
    let unknown = &claimed.claim.unknown;
    let mut limits = TaskLimits::load(step.conn, step.now, step.queue.id, unknown)?;
    claimed.needs_threads = limits.skip_functions(claimed);
    let mut budget = BATCH;
    while let Some((head, body)) = next(step, &limits)? {
        if claimed.free_slots() == 0 || budget == 0 {
            claimed.more = true;
            return Ok(());
        }
        let name = body.name.clone();
        if head.expired(step.now) {
            budget -= 1;
            step.finish(&head, &TaskEnd::by_store(&head, Status::Expired, None))?;
        } else if unknown.contains(&name) || claimed.lacks_thread(&name) {
            budget -= 1;
            if limits.of(&name).is_none() {
                limits.list.push(NameState { name: name.clone(), unknown: true, ..NameState::default() });
            }
            step.park(&head, &name)?;
            step.add_name(&name)?;
        } else if !head.is_parked() && limits.of(&name).is_some_and(|state| !state.may_start(step.now)) {
            budget -= 1;
            step.park(&head, &name)?;
        } else {
            let group = body.group.clone();
            claimed.grant(step, &head, body)?;
            limits.count_start(step, &name, group.as_deref())?;
            if let Some(state) = limits.of(&name) {
                state.running += 1;
            }
            if let Some(group) = group {
                *limits.running.entry(lane(&name, Some(&group))).or_default() += 1;
            }
        }
        limits.refresh(step.conn, &name)?;
        claimed.needs_threads = limits.skip_functions(claimed);
    }
    let next_start = limits.next_start();
    claimed.record_start(next_start);
    if next_start.is_some() {
        // Waiting calls learn of the time.
        step.queue.wakes.all();
    }
    if step.queue.by_name && limits.are_done() { step.end_limits() } else { Ok(()) }
}

/// Returns the next task in order: a ready task, or a parked one that may start.
fn next(step: &Step<'_>, limits: &TaskLimits) -> Outcome<Option<(Head, Body)>> {
    let ready = agenda(step, Status::Queued, PARKED - 1, 1)?.pop();
    let first = ready.as_ref().map_or(i64::MAX, |(head, _)| head.key);
    let Some(Parked { row, .. }) = limits.first_parked().filter(|parked| parked.place < first) else {
        return Ok(ready);
    };
    let sql = concat!("SELECT ", head_and_body!(), " FROM tasks WHERE seq = ?1");
    Ok(tasks(step, sql, [row])?.pop())
}

impl Step<'_> {
    /// Parks a ready task until its name may start.
    fn park(&mut self, head: &Head, name: &str) -> Outcome<()> {
        self.prepare("UPDATE tasks SET key = ?2 WHERE seq = ?1")?.execute([head.seq, head.key | PARKED])?;
        let sql = "INSERT INTO parked (queue, lane, place, task) VALUES (?1, ?2, ?3, ?4)";
        self.prepare(sql)?.execute(params![self.queue.id, name, head.key, head.seq])?;
        Ok(())
    }

    /// Adds a row for a name without a limit, so that other workers find its parked tasks.
    fn add_name(&mut self, name: &str) -> Outcome<()> {
        self.prepare("INSERT OR IGNORE INTO limits (queue, name) VALUES (?1, ?2)")?
            .execute(params![self.queue.id, name])?;
        self.queue.wakes.all();
        self.check_names(true)
    }

    /// Lets no task with a name start for `delay`, or until the end of an earlier hold if that is later.
    pub(crate) fn hold_name(&mut self, name: &str, delay: Duration) -> Outcome<()> {
        let sql = "INSERT INTO limits (queue, name, held_until, held_ms) VALUES (?1, ?2, ?3, ?4)
                   ON CONFLICT (queue, name) DO UPDATE SET held_until = excluded.held_until, held_ms = excluded.held_ms
                   WHERE excluded.held_until > held_until";
        self.prepare(sql)?.execute(params![self.queue.id, name, self.now.plus(delay).as_millis(), millis(delay)])?;
        self.check_names(true)
    }

    /// Releases the names that are held. Returns false if there were none.
    pub(crate) fn release_held(&mut self) -> Outcome<bool> {
        let sql = "UPDATE limits SET held_until = 0 WHERE queue = ?1 AND held_until > ?2";
        Ok(self.prepare(sql)?.execute([self.queue.id, self.now.as_millis()])? > 0)
    }

    /// Sets whether claims check task names.
    fn check_names(&mut self, by_name: bool) -> Outcome<()> {
        if self.queue.by_name != by_name {
            self.prepare("UPDATE queues SET by_name = ?2 WHERE id = ?1")?.execute(params![self.queue.id, by_name])?;
            self.queue.by_name = by_name;
        }
        Ok(())
    }

    /// Removes the parking of a task that starts, ends or is delayed.
    pub(crate) fn unpark(&mut self, head: &Head) -> Outcome<()> {
        if !head.is_parked() {
            return Ok(());
        }
        // It was parked by its name alone if the name had no groups then.
        let sql = "DELETE FROM parked WHERE queue = ?1 AND place = ?3 AND lane IN
                       (SELECT name FROM tasks WHERE seq = ?2
                        UNION ALL SELECT name || ' ' || grp FROM tasks WHERE seq = ?2 AND grp IS NOT NULL)
                   RETURNING lane";
        let place = [self.queue.id, head.seq, head.key & !PARKED];
        let lane: Option<String> = self.prepare(sql)?.query_row(place, |row| row.get(0)).optional()?;
        match lane.as_deref().and_then(|lane| lane.split_once(' ')) {
            Some((name, group)) => self.leave_group(name, group),
            None => Ok(()),
        }
    }

    /// Deletes the rows of names without limits, holds and parked tasks. Recent starts keep a row, because they count
    /// if the name gets a rate again.
    pub(crate) fn delete_unused_limits(&self) -> Outcome<()> {
        let sql =
            "DELETE FROM limits WHERE queue = ?1 AND coalesce(declared, setting, declared_rate, rate, groups) IS NULL
                   AND held_until <= ?2 AND used_until <= ?2 * 1000
                   AND NOT EXISTS (SELECT 1 FROM parked WHERE queue = ?1 AND lane = limits.name)";
        self.prepare(sql)?.execute([self.queue.id, self.now.as_millis()])?;
        Ok(())
    }

    /// Ends the limits of a queue. Claims then no longer check task names.
    fn end_limits(&mut self) -> Outcome<()> {
        self.delete_unused_limits()?;
        self.check_names(false)
    }
}
