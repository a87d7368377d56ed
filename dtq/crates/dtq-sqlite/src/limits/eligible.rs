//! Combines all limits to find the tasks that may start now.
//!
//! A task may start if its name and its group each have a free permit, are within their rate, and are not in a
//! cooldown. A claim loads [`TaskLimits`] once, reads candidates from the lanes, and reports each start to
//! [`TaskLimits::count_start`], so that the next candidate is checked against the new counts. A *round* is one pass
//! over the next groups in the round-robin.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use dtq_core::types::{GroupLimits, Priority, RateUsage, TaskLimit, Timestamp, WorkerId};

use super::config::{Rules, priorities};
use super::lane;
use super::parked::{self, Candidate};
use super::permits::Permits;
use super::rate::usage_at;
use super::round_robin::{GroupState, Rotation, Turn};
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::limit_format::groups_at;
use crate::task_format::{Body, Head, SEQUENCE_MASK, head_and_body, place};
use crate::transaction::QueueTxn;
use crate::transaction::queue_row::Queue;

/// A task name that has limits or parked tasks.
struct NameState {
    rules: Rules,
    /// Whether tasks without a group were parked when the limits were read.
    has_parked: bool,
    /// While the start times of its groups are recomputed: the last group that is done.
    rescore_after: Option<String>,
}

/// A row that [`TaskLimits::load`] reads.
struct NameRow {
    state: NameState,
    usage: RateUsage,
    queue_has_overrides: bool,
}

/// How many tasks a group may start in a round.
struct Share<'a> {
    rules: &'a Rules,
    turn: Turn,
    count: usize,
}

/// Returns true if the claiming worker cannot run the tasks with a name.
pub(crate) type IsSkipped<'a> = &'a dyn Fn(&str) -> bool;

/// The tasks of the next groups.
pub(crate) struct Round {
    pub(crate) tasks: Vec<Candidate>,
    /// How many groups could not start after all, and have moved to a later time.
    pub(crate) deferred: usize,
}

/// The task names of one queue that have limits or parked tasks, as one claim sees them.
#[derive(Default)]
pub(crate) struct TaskLimits {
    queue: i64,
    now: Timestamp,
    /// The group limits of the queue.
    shared: Option<GroupLimits>,
    names: Vec<NameState>,
    permits: Permits,
    /// The rate usage of all names, and of the groups that this claim has served, by lane.
    usages: HashMap<String, RateUsage>,
    /// The turns of the current round, by lane.
    turns: HashMap<String, Turn>,
}

impl TaskLimits {
    /// Reads the limits.
    pub(crate) fn load(conn: &Connection, now: Timestamp, queue: &Queue) -> JobResult<Self> {
        let mut limits = Self::without_names(now, queue);
        let sql = format!(
            "SELECT {}, EXISTS (SELECT 1 FROM parked WHERE queue = ?1 AND lane = limits.name), rescore_after, tat,
                 rate_used_at,
                 rate_interval, EXISTS (SELECT 1 FROM group_overrides WHERE queue = ?1)
             FROM limits WHERE queue = ?1 ORDER BY name",
            Rules::COLUMNS
        );
        let read = |row: &Row<'_>| {
            let first = Rules::COLUMN_COUNT;
            let state = NameState {
                rules: Rules::read(row, queue.group_limits)?,
                has_parked: row.get(first)?,
                rescore_after: row.get(first + 1)?,
            };
            let usage = usage_at(row, first + 2)?;
            Ok(NameRow { state, usage, queue_has_overrides: row.get(first + 5)? })
        };
        // Counting permits reads all running tasks, so it is skipped unless a concurrency limit may apply.
        let mut needs_permits = queue.group_limits.is_some();
        for NameRow { state, usage, queue_has_overrides } in conn.query_all(&sql, [queue.id], read)? {
            let Rules { name, concurrency, groups, .. } = &state.rules;
            needs_permits |=
                queue_has_overrides || concurrency.is_some() || groups.unwrap_or_default().concurrency.is_some();
            limits.usages.insert(name.clone(), usage);
            limits.names.push(state);
        }
        if needs_permits {
            limits.permits = Permits::count(conn, queue)?;
        }
        Ok(limits)
    }

    /// Returns the limits of a queue in which no name has any.
    pub(crate) fn without_names(now: Timestamp, queue: &Queue) -> Self {
        Self { queue: queue.id, now, shared: queue.group_limits, ..Self::default() }
    }

    /// Continues the rescoring of groups. Returns false if there was none.
    pub(crate) fn catch_up(&self, txn: &QueueTxn<'_>) -> JobResult<bool> {
        let mut has_rescored = false;
        for state in &self.names {
            if let Some(after) = &state.rescore_after {
                txn.continue_rescoring(&state.rules, after)?;
                has_rescored = true;
            }
        }
        Ok(has_rescored)
    }

    fn all_rules(&self) -> impl Iterator<Item = &Rules> {
        self.names.iter().map(|state| &state.rules)
    }

    fn rules(&self, name: &str) -> Option<&Rules> {
        self.all_rules().find(|rules| rules.name == name)
    }

    fn usage(&self, rules: &Rules) -> RateUsage {
        self.usages.get(&rules.name).copied().unwrap_or_default()
    }

    /// Returns from when the limits of a name permit a start; `None` if it needs a permit first.
    fn name_start_time(&self, rules: &Rules) -> Option<Timestamp> {
        let by_rate = rules.rate.map(|rate| rate.next_start(self.usage(rules), self.now)).unwrap_or_default();
        if !self.permits.is_available(&rules.name, rules.concurrency) {
            return None;
        }
        Some(by_rate.max(rules.cooldown_until))
    }

    /// Returns how many of `wanted` tasks the limits of a name let start now.
    fn allowance(&self, rules: &Rules, wanted: usize) -> usize {
        if self.name_start_time(rules).is_none_or(|time| time > self.now) {
            return 0;
        }
        let by_rate = rules.rate.map(|rate| rate.permitted(self.usage(rules), self.now).max(1));
        at_most(at_most(wanted, by_rate), self.permits.free(&rules.name, rules.concurrency))
    }

    /// Returns the number of running tasks of a name with a concurrency limit, and how many of its `parked` tasks wait
    /// for a limit instead of a worker. An unused rate delays none.
    pub(crate) fn running_and_throttled(&self, name: &str, parked: u64) -> (u64, u64) {
        let Some(rules) = self.rules(name) else { return (0, 0) };
        let has_used_rate = rules.rate.is_some_and(|rate| rate.is_in_use(self.usage(rules), self.now));
        let is_slowed = rules.cooldown_until > self.now || has_used_rate;
        let may_start = if is_slowed {
            self.allowance(rules, usize::MAX) as u64
        } else {
            self.permits.free(&rules.name, rules.concurrency).unwrap_or(parked)
        };
        let running = if rules.concurrency.is_some() { self.permits.in_use(&rules.name) } else { 0 };
        (running, parked.saturating_sub(may_start))
    }

    /// Returns the state of a group after the starts of this claim.
    fn group_state(&self, conn: &Connection, rules: &Rules, group: &str) -> JobResult<GroupState> {
        let state = match self.turns.get(&lane(&rules.name, group)) {
            Some(turn) => turn.state,
            None => GroupState::load(conn, self.queue, rules, group)?,
        };
        let usage = self.usages.get(&rules.counted_in(group)).copied().unwrap_or(state.usage);
        Ok(GroupState { usage, ..state })
    }

    fn has_permit(&self, rules: &Rules, group: &str, state: &GroupState) -> bool {
        self.permits.is_available(&rules.counted_in(group), state.limits.concurrency)
    }

    /// Returns when a task may start by the limits of its name and its group; `None` if it needs a permit first.
    pub(crate) fn start_time(&self, conn: &Connection, task: &Body) -> JobResult<Option<Timestamp>> {
        let rules = match (self.rules(&task.name), &task.group) {
            (Some(rules), _) => rules,
            (None, Some(_)) => &Rules::none(&task.name, self.shared),
            (None, None) => return Ok(Some(self.now)),
        };
        let Some(by_name) = self.name_start_time(rules) else { return Ok(None) };
        let Some(group) = &task.group else { return Ok(Some(by_name)) };
        let state = self.group_state(conn, rules, group)?;
        if !self.has_permit(rules, group, &state) {
            return Ok(None);
        }
        Ok(Some(by_name.max(state.start_time(self.now))))
    }

    /// Returns true if a candidate may start after those that have started since it was read.
    pub(crate) fn may_start(&self, conn: &Connection, task: &Candidate) -> JobResult<bool> {
        Ok(self.start_time(conn, &task.body)?.is_some_and(|time| time <= self.now))
    }

    /// Returns the first `count` parked tasks without a group that may start now, within a range of places.
    pub(crate) fn first_parked(
        &self,
        conn: &Connection,
        places: &RangeInclusive<i64>,
        count: usize,
        is_skipped: IsSkipped<'_>,
    ) -> JobResult<Vec<Candidate>> {
        let mut tasks = Vec::new();
        for NameState { rules, .. } in
            self.names.iter().filter(|state| state.has_parked && !is_skipped(&state.rules.name))
        {
            // Once there are enough tasks, another lane matters only if it has earlier ones.
            let last = tasks.get(count - 1).map_or(*places.end(), |task: &Candidate| task.head.place());
            let places = *places.start()..=last;
            tasks.extend(parked::first(conn, self.queue, &rules.name, None, places, self.allowance(rules, count))?);
            tasks.sort_by_key(|task| task.head.place());
            tasks.truncate(count);
        }
        Ok(tasks)
    }

    pub(crate) fn has_parked_without_group(&self) -> bool {
        self.names.iter().any(|state| state.has_parked)
    }

    /// Returns the priorities at which groups may have parked tasks, highest first.
    pub(crate) fn group_priorities(&self) -> Vec<Priority> {
        priorities(self.all_rules().fold(0, |bits, rules| bits | rules.priorities))
    }

    /// Returns the first `count` groups of a rotation that have a free permit.
    fn first_turns(&self, conn: &Connection, rotation: Rotation<'_>, count: usize) -> JobResult<Vec<Turn>> {
        // This skips few groups: each group at its limit has a running task.
        let mut wanted = count + self.permits.lanes_at(rotation.rules.group_limits().concurrency);
        loop {
            let mut turns = rotation.first_turns(conn, wanted)?;
            let is_complete = turns.len() < wanted;
            turns.retain(|turn| self.has_permit(rotation.rules, &turn.group, &turn.state));
            if is_complete || turns.len() >= count {
                turns.truncate(count);
                return Ok(turns);
            }
            // Overrides have left more groups without a permit than expected, so read a larger window.
            wanted *= 4;
        }
    }

    /// Returns the turn that a worker can continue, or else the next `slots` turns whose time has come.
    fn next_turns<'a>(
        &self,
        conn: &Connection,
        rotations: &[Rotation<'a>],
        slots: usize,
        worker: &WorkerId,
    ) -> JobResult<Vec<(Rotation<'a>, Turn)>> {
        for &rotation in rotations.iter().filter(|rotation| rotation.rules.batch_size.is_some()) {
            if let Some(turn) = rotation.open_turn(conn, worker, self.now)?
                && self.has_permit(rotation.rules, &turn.group, &turn.state)
            {
                return Ok(vec![(rotation, turn)]);
            }
        }
        let mut turns = Vec::new();
        for &rotation in rotations {
            for turn in self.first_turns(conn, rotation, self.allowance(rotation.rules, slots))? {
                if turn.next_start <= self.now {
                    turns.push((rotation, turn));
                }
            }
        }
        turns.sort_by_key(|(_, turn)| (turn.next_start, turn.sequence));
        turns.truncate(slots);
        Ok(turns)
    }

    /// Returns up to `slots` tasks of the next groups of a priority, one of each group in turn. If there are more slots
    /// than groups, the rotation repeats. A group whose tasks run in batches gets one whole batch instead.
    pub(crate) fn next_round(
        &mut self,
        txn: &mut QueueTxn<'_>,
        priority: Priority,
        slots: usize,
        worker: &WorkerId,
        is_skipped: IsSkipped<'_>,
    ) -> JobResult<Round> {
        let may_start =
            |rules: &&Rules| rules.has_priority(priority) && !is_skipped(&rules.name) && self.allowance(rules, 1) > 0;
        let rotations: Vec<_> =
            self.all_rules().filter(may_start).map(|rules| Rotation { queue: self.queue, rules, priority }).collect();
        let turns = self.next_turns(txn.conn, &rotations, slots, worker)?;
        let has_batches = turns.iter().any(|(_, turn)| turn.size.is_some());
        let even_share = slots.div_ceil(turns.len().max(1));

        let mut shares = Vec::new();
        let mut deferred = 0;
        let mut slots_left = slots;
        for (rotation, turn) in turns {
            if turn.state.start_time(self.now) > self.now {
                txn.rescore(rotation.rules, &turn.group)?;
                deferred += 1;
            } else if !has_batches {
                let share = at_most(even_share, turn.state.limits.concurrency.map(u64::from));
                shares.push(Share { rules: rotation.rules, turn, count: self.allowance(rotation.rules, share) });
            } else if slots_left > 0 {
                let share = at_most(slots_left, Some(turn.size.unwrap_or(1).into()));
                slots_left -= at_most(share, turn.parked.try_into().ok());
                shares.push(Share { rules: rotation.rules, turn, count: share });
            }
        }

        let mut tasks = Vec::new();
        for Share { rules, turn, count } in &shares {
            let places = place(priority, 0)..=place(priority, SEQUENCE_MASK);
            let of_group = parked::first(txn.conn, self.queue, &rules.name, Some(&turn.group), places, *count)?;
            tasks.extend(of_group.into_iter().enumerate());
        }
        if !has_batches {
            // The stable sort interleaves the groups: a1 a2 b1 b2 becomes a1 b1 a2 b2.
            tasks.sort_by_key(|(position, _)| *position);
        }
        self.turns =
            shares.into_iter().map(|Share { rules, turn, .. }| (lane(&rules.name, &turn.group), turn)).collect();
        Ok(Round { tasks: tasks.into_iter().take(slots).map(|(_, task)| task).collect(), deferred })
    }

    /// Returns the earliest time at which a parked task may start, among those that wait only for a time.
    pub(crate) fn next_start(&self, conn: &Connection, is_skipped: IsSkipped<'_>) -> JobResult<Option<Timestamp>> {
        let mut times = Vec::new();
        for NameState { rules, has_parked, rescore_after } in &self.names {
            if is_skipped(&rules.name) {
                continue;
            }
            let Some(by_name) = self.name_start_time(rules) else { continue };
            if rescore_after.is_some() || *has_parked && parked::any(conn, self.queue, &rules.name)? {
                times.push(by_name);
                continue;
            }
            for priority in priorities(rules.priorities) {
                let first = self.first_turns(conn, Rotation { queue: self.queue, rules, priority }, 1)?;
                times.extend(first.iter().map(|turn| by_name.max(turn.next_start)));
            }
        }
        Ok(times.into_iter().min())
    }

    /// Returns true if the queue has no group limits, and no name has a limit, a cooldown or parked tasks.
    pub(crate) fn are_unused(&self) -> bool {
        let is_unused = |NameState { rules, has_parked, .. }: &NameState| {
            !rules.has_limit_or_cooldown(self.now) && rules.groups.is_none() && rules.priorities == 0 && !has_parked
        };
        self.shared.is_none() && self.names.iter().all(is_unused)
    }

    /// Moves the group of a task to the back, although it has started none.
    pub(crate) fn end_turn(&self, txn: &mut QueueTxn<'_>, Candidate { head, body }: &Candidate) -> JobResult<()> {
        let Some(rules) = self.rules(&body.name) else { return Ok(()) };
        let Some(group) = &body.group else { return Ok(()) };
        let next_start = self.group_state(txn.conn, rules, group)?.start_time(self.now);
        txn.move_to_back(Rotation { queue: self.queue, rules, priority: head.priority }, group, next_start, None)
    }

    /// Counts a task that starts towards the limits of its name and its group.
    pub(crate) fn count_start(
        &mut self,
        txn: &mut QueueTxn<'_>,
        task: &Body,
        priority: Priority,
        worker: &WorkerId,
    ) -> JobResult<()> {
        let rules = match (self.names.iter().find(|state| state.rules.name == task.name), &task.group) {
            (Some(state), _) => &state.rules,
            (None, Some(_)) => &Rules::none(&task.name, self.shared),
            (None, None) => return Ok(()),
        };
        self.permits.acquire(&rules.name, task.group.as_deref().map(|group| rules.counted_in(group)), 1);
        if let Some(rate) = rules.rate {
            let usage = txn.count_name_start(rules, rate, self.usage(rules))?;
            self.usages.insert(rules.name.clone(), usage);
        }
        let Some(group) = &task.group else { return Ok(()) };

        let mut state = self.group_state(txn.conn, rules, group)?;
        if let Some(rate) = state.limits.rate {
            state.usage = rate.start(state.usage, self.now, 1);
            txn.set_group_usage(rules, group, state.usage)?;
            self.usages.insert(rules.counted_in(group), state.usage);
        }

        let next_start = state.start_time(self.now);
        let mut open_turn = None;
        if let Some(Turn { size: Some(batch_left), .. }) = self.turns.get_mut(&lane(&rules.name, group)) {
            *batch_left = batch_left.saturating_sub(1);
            if *batch_left > 0 && next_start == self.now {
                // The batch is incomplete, so this worker may continue the turn.
                open_turn = Some((worker, *batch_left));
            }
        }
        txn.move_to_back(Rotation { queue: self.queue, rules, priority }, group, next_start, open_turn)
    }
}

/// Returns true if the queue, the name or the group of a task is in a cooldown, paused or limited to zero.
pub(crate) fn is_stopped(conn: &Connection, now: Timestamp, head: &Head) -> JobResult<bool> {
    let sql = "SELECT queue, name, grp, (SELECT group_limits FROM queues WHERE id = queue) FROM tasks WHERE seq = ?1";
    let (queue, name, group, shared): (i64, String, Option<String>, _) =
        conn.query_one(sql, [head.seq], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?, groups_at(row, 3)?)))?;
    let rules = Rules::load(conn, queue, &name, shared)?;
    let of_queue = Rules::load(conn, queue, TaskLimit::WHOLE_QUEUE, None)?.cooldown_until;
    if rules.concurrency == Some(0) || rules.cooldown_until.max(of_queue) > now {
        return Ok(true);
    }
    let Some(group) = group else { return Ok(false) };
    let state = GroupState::load(conn, queue, &rules, &group)?;
    Ok(state.limits.concurrency == Some(0) || state.cooldown_until > now)
}

impl QueueTxn<'_> {
    /// Returns true if a ready task waits for a limit, a cooldown or a pause instead of a worker.
    pub(crate) fn is_throttled(&self, head: &Head) -> JobResult<bool> {
        if self.queue.free_permits() == Some(0) || self.available_by_rate()? == Some(0) {
            return Ok(true);
        }
        let sql = concat!("SELECT ", head_and_body!(), " FROM tasks WHERE seq = ?1");
        let task = self.conn.query_one(sql, [head.seq], Candidate::read)?;
        Ok(!TaskLimits::load(self.conn, self.now, self.queue)?.may_start(self.conn, &task)?)
    }
}

fn at_most(count: usize, limit: Option<u64>) -> usize {
    limit.and_then(|limit| usize::try_from(limit).ok()).map_or(count, |limit| limit.min(count))
}
