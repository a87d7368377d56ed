//! The configured limits of task names, in the table `limits`. Those of the whole queue are in its row.
//!
//! `queues.by_name` is set while any name has a limit, a hold or parked tasks. Other claims skip all of `limits/`.

use dtq_core::types::GroupLimits;
use rusqlite::{ToSql, params};

use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;

impl QueueTxn<'_> {
    /// Sets a column of a task name's limits. Returns false if the value is unchanged.
    pub(crate) fn set_limit(&self, name: &str, column: &str, value: &impl ToSql) -> JobResult<bool> {
        let sql = format!(
            "INSERT INTO limits (queue, name, {column}) SELECT ?1, ?2, ?3
             WHERE ?3 IS NOT (SELECT {column} FROM limits WHERE queue = ?1 AND name = ?2)
             ON CONFLICT (queue, name) DO UPDATE SET {column} = excluded.{column}"
        );
        Ok(self.prepare(&sql)?.execute(params![self.queue.id, name, value])? > 0)
    }

    /// Ends the limits of the groups of a task. While tasks are parked, the groups are still served round-robin.
    /// Workers repeat this declaration.
    pub(crate) fn end_group_limits(&self, name: &str) -> JobResult<bool> {
        let sql = "UPDATE limits SET groups = iif(still, ?3, NULL)
                   FROM (SELECT EXISTS (SELECT 1 FROM round_robin WHERE queue = ?1 AND name = ?2 AND parked > 0) AS still)
                   WHERE queue = ?1 AND name = ?2 AND groups IS NOT NULL AND groups IS NOT iif(still, ?3, NULL)";
        Ok(self.prepare(sql)?.execute(params![self.queue.id, name, GroupLimits::default().write()])? > 0)
    }

    /// Sets whether claims check task names.
    pub(crate) fn set_by_name(&mut self, by_name: bool) -> JobResult<()> {
        if self.queue.by_name != by_name {
            self.prepare("UPDATE queues SET by_name = ?2 WHERE id = ?1")?.execute(params![self.queue.id, by_name])?;
            self.queue.by_name = by_name;
        }
        Ok(())
    }

    /// Computes `by_name` again after limits have changed.
    pub(crate) fn update_by_name(&mut self) -> JobResult<()> {
        self.delete_unused_limits()?;
        let sql = "UPDATE queues SET by_name =
                       EXISTS (SELECT 1 FROM limits WHERE queue = ?1
                               AND (coalesce(setting, declared, -1) >= 0 OR coalesce(rate, declared_rate, '-1') <> '-1'
                                    OR held_until > ?2 OR groups IS NOT NULL))
                       OR EXISTS (SELECT 1 FROM parked WHERE queue = ?1)
                   WHERE id = ?1 RETURNING by_name";
        self.queue.by_name = self.prepare(sql)?.query_row([self.queue.id, self.now.as_millis()], |row| row.get(0))?;
        Ok(())
    }

    /// Ends the limits of a queue. Claims then no longer check task names.
    pub(crate) fn end_limits(&mut self) -> JobResult<()> {
        self.delete_unused_limits()?;
        self.set_by_name(false)
    }

    /// Deletes the rows of names without limits, holds and parked tasks. Recent starts keep a row, because they count
    /// if the name gets a rate again.
    fn delete_unused_limits(&self) -> JobResult<()> {
        let sql =
            "DELETE FROM limits WHERE queue = ?1 AND coalesce(declared, setting, declared_rate, rate, groups) IS NULL
                   AND held_until <= ?2 AND tat <= ?2 * 1000
                   AND NOT EXISTS (SELECT 1 FROM parked WHERE queue = ?1 AND lane = limits.name)";
        self.prepare(sql)?.execute([self.queue.id, self.now.as_millis()])?;
        Ok(())
    }
}
