//! Holds. When a task reports that a service has rate-limited it, no task of its lane starts for a while.
//!
//! The columns `held_until` and `held_ms` have the end and the length of a hold: in `limits` for a task name, and in
//! `group_holds` for a group.

use std::time::Duration;

use dtq_core::store::BATCH;
use rusqlite::params;

use super::parked::Lane;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, millis, sql_int};
use crate::transaction::QueueTxn;

impl QueueTxn<'_> {
    /// Lets no task of the same group start for `delay`, or no task of the same name if the task has no group. The latest end
    /// of several holds applies.
    pub(crate) fn hold(&mut self, head: &Head, delay: Duration) -> JobResult<()> {
        let Lane { name, group, .. } = self.lane_of(head)?;
        let rules = self.rules(&name)?;
        let Some(group) = group else { return rules.names().try_for_each(|name| self.hold_name(name, delay)) };
        let state = self.group_state(&rules, &group)?;
        let until = self.now.plus(delay);
        if until <= state.held_until {
            return Ok(());
        }

        let sql = "INSERT INTO group_holds (queue, name, grp, held_until, held_ms) VALUES (?1, ?2, ?3, ?4, ?5)
                   ON CONFLICT (queue, grp, name) DO UPDATE SET held_until = excluded.held_until, held_ms = excluded.held_ms";
        for name in rules.names() {
            self.conn.execute(sql, params![self.queue.id, name, group, until.as_millis(), millis(delay)])?;
        }
        if let Some(rate) = state.limits.rate {
            // After that time, its tasks start at the even rate.
            self.set_group_tat(&rules, &group, state.tat.max(rate.used_until_for(until)))?;
        }
        self.rescore(&rules, &group)
    }

    /// Lets no task with a name start for `delay`, or until the end of an earlier hold if that is later.
    fn hold_name(&mut self, name: &str, delay: Duration) -> JobResult<()> {
        let sql = "INSERT INTO limits (queue, name, held_until, held_ms) VALUES (?1, ?2, ?3, ?4)
                   ON CONFLICT (queue, name) DO UPDATE SET held_until = excluded.held_until, held_ms = excluded.held_ms
                   WHERE excluded.held_until > limits.held_until";
        self.conn.execute(sql, params![self.queue.id, name, self.now.plus(delay).as_millis(), millis(delay)])?;
        self.queue.state.by_name = true;
        Ok(())
    }

    /// Releases the names that are held. Returns false if there were none.
    pub(crate) fn release_held_names(&mut self) -> JobResult<bool> {
        let sql = "UPDATE limits SET held_until = 0 WHERE queue = ?1 AND held_until > ?2";
        Ok(self.conn.count_changes(sql, [self.queue.id, self.now.as_millis()])? > 0)
    }

    /// Releases up to [`BATCH`] groups that are held, and returns their number.
    pub(crate) fn release_held_groups(&mut self) -> JobResult<usize> {
        let sql = "SELECT name, grp FROM group_holds WHERE queue = ?1 AND held_until > ?2 LIMIT ?3";
        let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
        let held: Vec<(String, String)> =
            self.conn.query_all(sql, params![self.queue.id, self.now.as_millis(), sql_int(BATCH)], read)?;
        for (name, group) in &held {
            let sql = "DELETE FROM group_holds WHERE queue = ?1 AND name = ?2 AND grp = ?3";
            self.conn.execute(sql, params![self.queue.id, name, group])?;
        }
        // A hold under an alias counts too, so all holds are deleted first.
        for (name, group) in &held {
            self.rescore(&self.rules(name)?, group)?;
            self.queue.wakes.all();
        }
        Ok(held.len())
    }

    /// Releases the holds of one group. Returns false if there were none. The caller rescores it.
    pub(super) fn release_held_group(&self, group: &str) -> JobResult<bool> {
        // The addition keeps the planner from reading the holds of all groups.
        let sql = "DELETE FROM group_holds WHERE queue = ?1 AND grp = ?2 AND held_until + 0 > ?3";
        Ok(self.conn.count_changes(sql, params![self.queue.id, group, self.now.as_millis()])? > 0)
    }

    /// Restarts the hold of a group if it began in the future, which means that the clock was set back.
    pub(super) fn restart_group_hold(&self, name: &str, group: &str) -> JobResult<()> {
        let sql = "UPDATE group_holds SET held_until = ?4 + held_ms
                   WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND held_until - ?4 > held_ms";
        self.conn.execute(sql, params![self.queue.id, name, group, self.now.as_millis()])
    }

    /// Restarts the holds of task names, and begins to compute again when each group may start a task.
    pub(crate) fn restart_holds(&self) -> JobResult<()> {
        let sql = "UPDATE limits SET held_until = ?2 + held_ms WHERE queue = ?1 AND held_until - ?2 > held_ms";
        self.conn.execute(sql, [self.queue.id, self.now.as_millis()])?;
        self.rules_with_groups()?.iter().try_for_each(|rules| self.begin_rescoring(&rules.name))
    }
}
