//! Cooldowns. When a task reports that a service has rate-limited it, no task of its lane starts for a while.
//!
//! The columns `cooldown_until` and `cooldown_ms` have the end and the length of a cooldown: in `limits` for a task
//! name or the whole queue, and in `group_cooldowns` for a group.

use std::time::Duration;

use dtq_core::store::BATCH;
use dtq_core::types::TaskLimit;
use rusqlite::params;

use super::parked::Lane;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, millis, sql_int};
use crate::transaction::QueueTxn;

impl QueueTxn<'_> {
    /// Lets no task of the same group start for `delay`, or none that shares its rate if the task has no group. The
    /// latest end of several cooldowns applies.
    pub(crate) fn start_cooldown(&mut self, head: &Head, delay: Duration) -> JobResult<()> {
        let Lane { name, group, .. } = self.lane_of(head)?;
        let rules = self.rules(&name)?;
        let Some(group) = group else {
            let shares_rate = self.queue.rate.is_some() && rules.rate.is_none();
            return self.start_name_cooldown(if shares_rate { TaskLimit::WHOLE_QUEUE } else { &name }, delay);
        };
        let state = self.group_state(&rules, &group)?;
        let until = self.now.plus(delay);
        if until <= state.cooldown_until {
            return Ok(());
        }

        let sql = "INSERT INTO group_cooldowns (queue, scope, grp, cooldown_until, cooldown_ms)
                   VALUES (?1, ?2, ?3, ?4, ?5)
                   ON CONFLICT (queue, grp, scope)
                   DO UPDATE SET cooldown_until = excluded.cooldown_until, cooldown_ms = excluded.cooldown_ms";
        self.conn.execute(sql, params![self.queue.id, rules.scope(), group, until.as_millis(), millis(delay)])?;
        if rules.shared.is_some() { self.rescore_group(&group) } else { self.rescore(&rules, &group) }
    }

    /// Lets no task with a name start for `delay`. This never shortens a current cooldown.
    fn start_name_cooldown(&mut self, name: &str, delay: Duration) -> JobResult<()> {
        let sql = "INSERT INTO limits (queue, name, cooldown_until, cooldown_ms) VALUES (?1, ?2, ?3, ?4)
                   ON CONFLICT (queue, name)
                   DO UPDATE SET cooldown_until = excluded.cooldown_until, cooldown_ms = excluded.cooldown_ms
                   WHERE excluded.cooldown_until > limits.cooldown_until";
        self.conn.execute(sql, params![self.queue.id, name, self.now.plus(delay).as_millis(), millis(delay)])?;
        self.queue.state.by_name = true;
        Ok(())
    }

    /// Ends the cooldowns of all names. Returns false if there were none.
    pub(crate) fn end_name_cooldowns(&mut self) -> JobResult<bool> {
        let sql = "UPDATE limits SET cooldown_until = 0 WHERE queue = ?1 AND cooldown_until > ?2";
        Ok(self.conn.count_changes(sql, [self.queue.id, self.now.as_millis()])? > 0)
    }

    /// Ends the cooldowns of up to [`BATCH`] groups, and returns their number.
    pub(crate) fn end_group_cooldowns(&mut self) -> JobResult<usize> {
        let sql = "SELECT scope, grp FROM group_cooldowns WHERE queue = ?1 AND cooldown_until > ?2 LIMIT ?3";
        let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
        let groups: Vec<(String, String)> =
            self.conn.query_all(sql, params![self.queue.id, self.now.as_millis(), sql_int(BATCH)], read)?;
        for (scope, group) in &groups {
            let sql = "DELETE FROM group_cooldowns WHERE queue = ?1 AND scope = ?2 AND grp = ?3";
            self.conn.execute(sql, params![self.queue.id, scope, group])?;
            self.rescore_group(group)?;
            self.queue.wakes.all();
        }
        Ok(groups.len())
    }

    /// Ends the cooldowns of one group. Returns false if there were none. The caller rescores it.
    pub(super) fn end_cooldowns_of_group(&self, group: &str) -> JobResult<bool> {
        // `+ 0` keeps the planner from reading the cooldowns of all groups.
        let sql = "DELETE FROM group_cooldowns WHERE queue = ?1 AND grp = ?2 AND cooldown_until + 0 > ?3";
        Ok(self.conn.count_changes(sql, params![self.queue.id, group, self.now.as_millis()])? > 0)
    }

    /// Restarts the cooldown of a group if it began in the future, which means that the clock was set back.
    pub(super) fn restart_group_cooldown(&self, scope: &str, group: &str) -> JobResult<()> {
        let sql = "UPDATE group_cooldowns SET cooldown_until = ?4 + cooldown_ms
                   WHERE queue = ?1 AND scope = ?2 AND grp = ?3 AND cooldown_until - ?4 > cooldown_ms";
        self.conn.execute(sql, params![self.queue.id, scope, group, self.now.as_millis()])
    }

    /// Restarts the cooldowns of task names, and begins to compute again when each group may start a task.
    pub(crate) fn restart_cooldowns(&self) -> JobResult<()> {
        let sql = "UPDATE limits SET cooldown_until = ?2 + cooldown_ms
                   WHERE queue = ?1 AND cooldown_until - ?2 > cooldown_ms";
        self.conn.execute(sql, [self.queue.id, self.now.as_millis()])?;
        self.begin_rescoring()
    }
}
