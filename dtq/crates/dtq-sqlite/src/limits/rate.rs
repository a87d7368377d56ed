//! Rate limits, with the generic cell rate algorithm (GCRA, ITU-T Recommendation I.371).
//!
//! [`Rate`] has the arithmetic. The [`RateUsage`] of a limit is in the columns `tat`, `rate_used_at` and
//! `rate_interval` of `queue_states`, `limits` and `group_rates`.

use dtq_core::types::{Rate, RateUsage, TaskLimit, Timestamp};
use rusqlite::params;

use super::config::Rules;
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::transaction::QueueTxn;
use crate::transaction::queue_row::Queue;

/// Reads the columns `tat, rate_used_at, rate_interval`, which begin at `first`. They are null for a group without
/// starts.
pub(crate) fn usage_at(row: &Row<'_>, first: usize) -> JobResult<RateUsage> {
    let number = |column| row.get::<Option<i64>>(column).map(Option::unwrap_or_default);
    Ok(RateUsage {
        tat: number(first)?,
        used_at: Timestamp::from_millis(number(first + 1)?),
        interval: number(first + 2)?,
    })
}

impl Queue {
    /// Returns when the rate of the queue and its cooldown permit the next start; `None` if that is now.
    pub(crate) fn next_start_by_rate(&self, conn: &Connection, now: Timestamp) -> JobResult<Option<Timestamp>> {
        let Some(rate) = self.rate else { return Ok(None) };
        let mut start = rate.next_start(self.state.rate_usage, now);
        if self.state.by_name {
            start = start.max(Rules::load(conn, self.id, TaskLimit::WHOLE_QUEUE, None)?.cooldown_until);
        }
        Ok(Some(start).filter(|start| *start > now))
    }
}

impl QueueTxn<'_> {
    /// Returns how many tasks the rate of the queue and its cooldown let start now; `None` if the queue has no rate.
    pub(crate) fn available_by_rate(&self) -> JobResult<Option<u64>> {
        if self.queue.next_start_by_rate(self.conn, self.now)?.is_some() {
            return Ok(Some(0));
        }
        Ok(self.queue.rate.map(|rate| rate.permitted(self.queue.state.rate_usage, self.now)))
    }

    /// Counts tasks that start towards the rate of the queue.
    pub(crate) fn count_queue_starts(&mut self, count: usize) {
        if let Some(rate) = self.queue.rate
            && count > 0
        {
            self.queue.state.rate_usage =
                rate.start(self.queue.state.rate_usage, self.now, u64::try_from(count).unwrap_or(u64::MAX));
        }
    }

    /// Counts one start towards the rate of a task name. Returns its new usage.
    pub(super) fn count_name_start(&self, rules: &Rules, rate: Rate, usage: RateUsage) -> JobResult<RateUsage> {
        let usage = rate.start(usage, self.now, 1);
        let sql = "UPDATE limits SET tat = ?3, rate_used_at = ?4, rate_interval = ?5 WHERE queue = ?1 AND name = ?2";
        self.conn
            .execute(sql, params![self.queue.id, rules.name, usage.tat, usage.used_at.as_millis(), usage.interval])?;
        Ok(usage)
    }

    /// Stores the usage of a group's rate.
    pub(super) fn set_group_usage(&self, rules: &Rules, group: &str, usage: RateUsage) -> JobResult<()> {
        let sql = "REPLACE INTO group_rates (queue, scope, grp, tat, rate_used_at, rate_interval)
                   VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
        self.conn.execute(
            sql,
            params![self.queue.id, rules.scope(), group, usage.tat, usage.used_at.as_millis(), usage.interval],
        )
    }
}
