//! The audit log of manual actions. Entries are written in the transition of the action, and their number is bounded.

use dtq_core::build;
use dtq_core::store::AuditQuery;
use dtq_core::types::{Actor, AuditAction, AuditEntry, Timestamp};
use rusqlite::{named_params, params};

use crate::database::row::Row;
use crate::errors::{JobError, JobResult};
use crate::transaction::{QueueTxn, View};

/// How many entries all queues together write between two trims. A trim scans the entries that a queue keeps.
const TRIM_EVERY: i64 = 100;

impl QueueTxn<'_> {
    /// Writes an audit entry with the number of tasks that the action changed.
    pub(super) fn audit(&mut self, action: AuditAction, target: &str, tasks: usize, actor: &Actor) -> JobResult<()> {
        let sql = "INSERT INTO audit (queue, at, action, target, tasks, actor, reason)
                   VALUES (:queue, :at, :action, :target, :tasks, :actor, :reason) RETURNING seq";
        let tasks = i64::try_from(tasks).unwrap_or(i64::MAX);
        let at = self.now.as_millis();
        let values = named_params! {
            ":queue": self.queue.id,
            ":at": at,
            ":action": action.as_str(),
            ":target": target,
            ":tasks": tasks,
            ":actor": actor.name,
            ":reason": actor.reason,
        };
        let seq: i64 = self.conn.query_one(sql, values, |row| row.get(0))?;
        if seq % TRIM_EVERY == 0 {
            self.trim_audit(seq - TRIM_EVERY)?;
        }
        Ok(())
    }

    /// Trims the log of each queue that has written an entry since the last trim.
    fn trim_audit(&self, last_trim: i64) -> JobResult<()> {
        let sql = "SELECT DISTINCT queue FROM audit NOT INDEXED WHERE seq > ?1";
        let queues: Vec<i64> = self.conn.query_all(sql, [last_trim], |row| row.get(0))?;
        let sql = "DELETE FROM audit WHERE queue = ?1 AND seq <=
                   (SELECT seq FROM audit WHERE queue = ?1 ORDER BY seq DESC LIMIT 1 OFFSET ?2)";
        let kept = i64::try_from(AuditEntry::MAX_KEPT).unwrap_or(i64::MAX);
        queues.into_iter().try_for_each(|queue| self.conn.execute(sql, [queue, kept]))
    }
}

/// Returns a page of a queue's audit log, newest first.
pub(super) fn list(view: &View<'_>, query: &AuditQuery) -> JobResult<Vec<AuditEntry>> {
    let sql = "SELECT seq, at, action, target, tasks, actor, reason FROM audit
               WHERE queue = (SELECT id FROM queues WHERE name = ?1) AND seq < ?2 ORDER BY seq DESC LIMIT ?3";
    let before = match &query.before {
        None => i64::MAX,
        Some(position) => position.parse().map_err(|_| JobError::InvalidCursor(position.clone()))?,
    };
    let read = |row: &Row<'_>| {
        Ok(build!(AuditEntry {
            position: row.get::<i64>("seq")?.to_string(),
            at: Timestamp::from_millis(row.get("at")?),
            queue: query.queue.clone(),
            action: AuditAction::from_name(&row.get::<String>("action")?),
            target: row.get("target")?,
            tasks: row.get("tasks")?,
            actor: Actor::new(row.get::<String>("actor")?, row.get::<String>("reason")?),
        }))
    };
    let limit = i64::try_from(query.limit).unwrap_or(i64::MAX);
    let params = params![query.queue.as_str(), before, limit];
    view.conn.query_all(sql, params, read)
}

#[cfg(test)]
mod tests {
    use dtq_core::types::QueueName;

    use super::*;
    use crate::{SqliteOptions, SqliteStore};

    #[tokio::test]
    async fn queues_that_write_alternately_are_both_trimmed() {
        let store = SqliteStore::in_memory(SqliteOptions::default()).unwrap();
        let queues = ["a", "b"].map(|name| QueueName::new(name).unwrap());
        let entries = store.write("test", move |txn| {
            for _ in 0..AuditEntry::MAX_KEPT + 100 {
                for queue in &queues {
                    txn.queue_or_create(queue)?.audit(AuditAction::Pause, "", 0, &Actor::new("ann", ""))?;
                }
            }
            txn.conn.query_all("SELECT count(*) FROM audit GROUP BY queue", (), |row| row.get::<u64>(0))
        });
        assert_eq!(entries.await.unwrap(), [AuditEntry::MAX_KEPT as u64; 2]);
    }
}
