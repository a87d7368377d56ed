//! Rate limits, with the generic cell rate algorithm (GCRA, ITU-T Recommendation I.371).
//!
//! GCRA stores one number for each limit, its theoretical arrival time (TAT): when the next task would start if all
//! starts were evenly spaced. [`Rate`] has the arithmetic. The TAT is the column `tat` of `queue_states`, `limits` and
//! `group_rates`, in microseconds.

use dtq_core::types::{Rate, RateInternals, Timestamp};
use rusqlite::params;

use super::config::Rules;
use crate::errors::JobResult;
use crate::transaction::QueueTxn;

impl QueueTxn<'_> {
    /// Returns how many tasks the rate of the queue lets start now; `None` if the queue has no rate.
    pub(crate) fn available_by_rate(&self) -> Option<u64> {
        self.queue.rate.map(|rate| rate.permitted(self.queue.state.tat, self.now))
    }

    /// Returns when the rate of the queue permits the next start; `None` if that is now.
    pub(crate) fn next_start_by_rate(&self) -> Option<Timestamp> {
        self.queue.rate.map(|rate| rate.next_start(self.queue.state.tat, self.now)).filter(|time| *time > self.now)
    }

    /// Counts tasks that start towards the rate of the queue.
    pub(crate) fn count_queue_starts(&mut self, count: usize) {
        if let Some(rate) = self.queue.rate
            && count > 0
        {
            self.queue.state.tat = rate.start(self.queue.state.tat, self.now, u64::try_from(count).unwrap_or(u64::MAX));
        }
    }

    /// Counts one start towards the rate of a task name. Returns its new TAT.
    pub(super) fn count_name_start(&self, rules: &Rules, rate: Rate, tat: i64) -> JobResult<i64> {
        let tat = rate.start(tat, self.now, 1);
        let sql = "UPDATE limits SET tat = ?3 WHERE queue = ?1 AND name = ?2";
        rules.names().try_for_each(|name| self.conn.execute(sql, params![self.queue.id, name, tat]))?;
        Ok(tat)
    }

    /// Stores the TAT of a group.
    pub(super) fn set_group_tat(&self, rules: &Rules, group: &str, tat: i64) -> JobResult<()> {
        let sql = "INSERT INTO group_rates (queue, name, grp, tat) VALUES (?1, ?2, ?3, ?4)
                   ON CONFLICT (queue, name, grp) DO UPDATE SET tat = excluded.tat";
        rules.names().try_for_each(|name| self.conn.execute(sql, params![self.queue.id, name, group, tat]))
    }
}
