//! Serves groups round-robin, so that one group's backlog cannot starve the others.
//!
//! The table `round_robin` has a *rotation* for each priority, in the order of `next_start` and `sequence`. The first
//! group with a free permit is served next. A group that joins or has started a task moves to the back: its
//! `next_start` becomes the current time, or a later one if its rate or a cooldown requires that.
//!
//! That time can be too early, because the group also starts tasks in other rotations, so each turn checks the limits.
//! A turn that is deferred keeps its `sequence`, so that it precedes the one that has used up the rate. If times may be
//! too late, claims compute them again in batches, which is called *rescoring*.

use dtq_core::store::{BATCH, override_text};
use dtq_core::types::{GroupLimits, Priority, RateUsage, Timestamp, WorkerId};
use rusqlite::params;

use super::config::{Rules, priorities};
use super::rate::usage_at;
use crate::database::columns::position_in;
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::sql_int;
use crate::transaction::QueueTxn;

/// The columns of a [`GroupState`].
macro_rules! state_columns {
    () => {
        "json, tat, rate_used_at, rate_interval, cooldown_until"
    };
}

/// Adds `state_columns!` to rows that have a queue, a scope and a group.
macro_rules! state_joins {
    () => {
        " LEFT JOIN group_overrides USING (queue, grp)
          LEFT JOIN group_rates USING (queue, scope, grp)
          LEFT JOIN group_cooldowns USING (queue, scope, grp)"
    };
}

/// The columns of a [`Turn`], which begin with those of its [`GroupState`].
macro_rules! turn_columns {
    () => {
        concat!(state_columns!(), ", grp, next_start, sequence, turn_left, parked")
    };
}

/// Returns the position of a column in `turn_columns!`.
macro_rules! col {
    ($name:literal) => {
        const { position_in(turn_columns!(), $name) }
    };
}

/// Selects each [`Turn`] of the priority `?3` whose time is before `?4`. The scope is `?5`.
macro_rules! turns {
    () => {
        concat!(
            "SELECT ",
            turn_columns!(),
            " FROM (SELECT *, ?5 AS scope FROM round_robin)",
            state_joins!(),
            " WHERE queue = ?1 AND name = ?2 AND priority = ?3 AND next_start < ?4"
        )
    };
}

/// The effective limits of a task name in one group, and what counts towards them besides permits.
#[derive(Clone, Copy)]
pub(super) struct GroupState {
    pub(super) limits: GroupLimits,
    pub(super) usage: RateUsage,
    pub(super) cooldown_until: Timestamp,
}

impl GroupState {
    pub(super) fn load(conn: &Connection, queue: i64, rules: &Rules, group: &str) -> JobResult<Self> {
        let sql =
            concat!("SELECT ", state_columns!(), " FROM (SELECT ?1 AS queue, ?2 AS scope, ?3 AS grp)", state_joins!());
        conn.query_one(sql, params![queue, rules.scope(), group], |row| Self::read(row, rules))
    }

    fn read(row: &Row<'_>, rules: &Rules) -> JobResult<Self> {
        let declared = rules.group_limits();
        let own = row.get::<Option<String>>(col!("json"))?.map(|json| override_text::read(String::new(), &json));
        Ok(Self {
            limits: own.map_or(declared, |own| {
                let GroupLimits { concurrency, rate, .. } = own.limits_of(rules.scope(), declared);
                // An operator's limit counts whole batches, unless other tasks share it.
                let batch_size = rules.batch_size.filter(|_| rules.shared.is_none()).unwrap_or(1);
                GroupLimits::new(concurrency.map(|max| max.saturating_mul(batch_size)), rate)
            }),
            usage: usage_at(row, col!("tat"))?,
            cooldown_until: Timestamp::from_millis(row.get::<Option<i64>>(col!("cooldown_until"))?.unwrap_or(0)),
        })
    }

    /// Returns from when the rate and the cooldown permit a start, but not before now. A paused group never starts.
    pub(super) fn start_time(&self, now: Timestamp) -> Timestamp {
        if self.limits.concurrency == Some(0) {
            return Timestamp::NEVER;
        }
        self.limits.rate.map_or(now, |rate| rate.next_start(self.usage, now)).max(self.cooldown_until)
    }
}

/// A group in a rotation.
pub(super) struct Turn {
    pub(super) group: String,
    pub(super) state: GroupState,
    pub(super) next_start: Timestamp,
    pub(super) sequence: i64,
    pub(super) parked: i64,
    /// How many tasks the worker still needs for its batch; `None` if the tasks do not run in batches.
    pub(super) size: Option<u32>,
}

impl Turn {
    fn read(row: &Row<'_>, rules: &Rules) -> JobResult<Self> {
        Ok(Self {
            state: GroupState::read(row, rules)?,
            group: row.get(col!("grp"))?,
            next_start: Timestamp::from_millis(row.get(col!("next_start"))?),
            sequence: row.get(col!("sequence"))?,
            parked: row.get(col!("parked"))?,
            size: rules.batch_size,
        })
    }
}

/// The groups of one task name that have parked tasks with one priority.
#[derive(Clone, Copy)]
pub(super) struct Rotation<'a> {
    pub(super) queue: i64,
    pub(super) rules: &'a Rules,
    pub(super) priority: Priority,
}

impl Rotation<'_> {
    /// Returns the first groups that are not paused.
    pub(super) fn first_turns(self, conn: &Connection, count: usize) -> JobResult<Vec<Turn>> {
        let Self { queue, rules, priority } = self;
        let sql = concat!(turns!(), " ORDER BY next_start, sequence LIMIT ?6");
        let never = Timestamp::NEVER.as_millis();
        let params = params![queue, rules.name, priority.level(), never, rules.scope(), sql_int(count)];
        conn.query_all(sql, params, |row| Turn::read(row, rules))
    }

    /// Returns the rest of a turn that a worker had too few slots for.
    pub(super) fn open_turn(self, conn: &Connection, worker: &WorkerId, now: Timestamp) -> JobResult<Option<Turn>> {
        let Self { queue, rules, priority } = self;
        let sql = concat!(turns!(), " AND turn_worker = ?6 LIMIT 1");
        let params = params![queue, rules.name, priority.level(), now.as_millis() + 1, rules.scope(), worker.as_str()];
        conn.query_optional(sql, params, |row| {
            Ok(Turn { size: Some(row.get::<u32>(col!("turn_left"))?.max(1)), ..Turn::read(row, rules)? })
        })
    }
}

impl QueueTxn<'_> {
    pub(super) fn group_state(&self, rules: &Rules, group: &str) -> JobResult<GroupState> {
        GroupState::load(self.conn, self.queue.id, rules, group)
    }

    /// Moves a group to the back of a rotation. `open_turn`: the worker that lacks tasks for its batch, and their
    /// number.
    pub(super) fn move_to_back(
        &mut self,
        rotation: Rotation<'_>,
        group: &str,
        next_start: Timestamp,
        open_turn: Option<(&WorkerId, u32)>,
    ) -> JobResult<()> {
        let Rotation { queue, rules, priority } = rotation;
        let sequence = self.queue.next_sequence();
        let (worker, batch_left) =
            open_turn.map_or((None, 0), |(worker, batch_left)| (Some(worker.as_str()), batch_left));
        let sql = "UPDATE round_robin SET next_start = ?5, sequence = ?6, turn_worker = ?7, turn_left = ?8
                   WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND priority = ?4";
        self.conn.execute(
            sql,
            params![queue, rules.name, group, priority.level(), next_start.as_millis(), sequence, worker, batch_left],
        )
    }

    /// Computes again when a group may start a task. A group that may start both before and after keeps its position.
    pub(super) fn rescore(&self, rules: &Rules, group: &str) -> JobResult<()> {
        let next_start = self.group_state(rules, group)?.start_time(self.now);
        let sql = "UPDATE round_robin SET next_start = ?4
                   WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND max(next_start, ?4) > ?5";
        self.conn.execute(sql, params![self.queue.id, rules.name, group, next_start.as_millis(), self.now.as_millis()])
    }

    /// [Rescores](Self::rescore) a group for every task name.
    pub(super) fn rescore_group(&self, group: &str) -> JobResult<()> {
        self.rules_with_groups()?.iter().try_for_each(|rules| self.rescore(rules, group))
    }

    /// Lets claims [rescore](Self::rescore) all groups. The empty cursor sorts before every group.
    pub(crate) fn begin_rescoring(&self) -> JobResult<()> {
        self.conn.execute("UPDATE limits SET rescore_after = '' WHERE queue = ?1 AND priorities <> 0", [self.queue.id])
    }

    /// The same for the groups of one task name.
    pub(crate) fn begin_rescoring_of(&self, name: &str) -> JobResult<()> {
        let sql = "UPDATE limits SET rescore_after = '' WHERE queue = ?1 AND name = ?2 AND priorities <> 0";
        self.conn.execute(sql, params![self.queue.id, name])
    }

    /// Rescores up to [`BATCH`] groups. After a partial batch the cursor becomes NULL, which ends the rescoring.
    pub(super) fn continue_rescoring(&self, rules: &Rules, after: &str) -> JobResult<()> {
        let sql = "SELECT grp FROM round_robin WHERE queue = ?1 AND name = ?2 AND grp > ?3 ORDER BY grp LIMIT ?4";
        let groups: Vec<String> =
            self.conn.query_all(sql, params![self.queue.id, rules.name, after, sql_int(BATCH)], |row| row.get(0))?;
        for group in &groups {
            self.restart_group_cooldown(rules.scope(), group)?;
            self.rescore(rules, group)?;
        }
        self.set_limit(&rules.name, "rescore_after", &groups.get(BATCH - 1).cloned()).map(drop)
    }

    /// Called when a task of a group is parked. A group without other tasks of that priority joins at the back.
    pub(super) fn join_group(&mut self, name: &str, group: &str, priority: Priority) -> JobResult<()> {
        let rules = self.rules(name)?;
        let next_start = self.group_state(&rules, group)?.start_time(self.now).as_millis();
        let sequence = self.queue.next_sequence();
        let sql = "INSERT INTO round_robin (queue, name, grp, priority, parked, next_start, sequence)
                   VALUES (?1, ?2, ?3, ?4, 1, ?5, ?6)
                   ON CONFLICT (queue, name, grp, priority) DO UPDATE SET parked = max(round_robin.parked, 0) + 1";
        self.conn.execute(sql, params![self.queue.id, name, group, priority.level(), next_start, sequence])?;

        if !rules.has_priority(priority) {
            self.set_limit(name, "priorities", &(rules.priorities | 1 << priority.level()))?;
        }
        self.queue.state.by_name = true;
        Ok(())
    }

    /// Called when a parked task of a group starts, or is not ready any more.
    pub(super) fn leave_group(&self, name: &str, group: &str, priority: Priority) -> JobResult<()> {
        let level = priority.level();
        let sql =
            "DELETE FROM round_robin WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND priority = ?4 AND parked <= 1";
        self.conn.execute(sql, params![self.queue.id, name, group, level])?;
        let sql =
            "UPDATE round_robin SET parked = parked - 1 WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND priority = ?4";
        self.conn.execute(sql, params![self.queue.id, name, group, level])
    }

    /// Forgets the priorities at which a name has no parked groups. Returns false if there were none.
    pub(crate) fn remove_unused_priorities(&self) -> JobResult<bool> {
        let sql = "SELECT 1 FROM round_robin WHERE queue = ?1 AND name = ?2 AND priority = ?3";
        let mut has_changed = false;
        for rules in self.rules_with_groups()? {
            let mut used = 0_i64;
            for priority in priorities(rules.priorities) {
                if self.conn.exists(sql, params![self.queue.id, rules.name, priority.level()])? {
                    used |= 1 << priority.level();
                }
            }
            has_changed |= self.set_limit(&rules.name, "priorities", &used)?;
        }
        Ok(has_changed)
    }
}
