//! Deletes finished tasks, receipts and records of work that is done at most once after their retention, a few at a
//! time, and returns unused pages to the file system.

use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::BATCH;
use dtq_core::types::Status;
use rusqlite::params;

use super::actions;
use crate::database::job::within_budget;
use crate::errors::JobResult;
use crate::task_format::{DISCARDED, Head, sql_int, status_code};
use crate::transaction::QueueTxn;

/// The interval between sweeps of a queue that has nothing left to delete.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while more rows are left to delete. The time is fixed within a transaction, so each transaction sweeps
/// at most once.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(1);

/// The rows besides tasks that expire: their table, their key, and a condition on the queue `?1` and the time `?2`.
const EXPIRING: [(&str, &str, &str); 6] = [
    ("once", "seq", "queue = ?1 AND expires_at <= ?2"),
    ("receipts", "token", "queue = ?1 AND expires_at <= ?2"),
    ("keys", "seq", "orphaned = 1 AND queue = ?1 AND expires_at <= ?2"),
    ("latest_calls", "queue, name, grp", "is_open = 0 AND queue = ?1 AND expires_at <= ?2"),
    // `tat` is in microseconds.
    ("group_rates", "queue, scope, grp", "queue = ?1 AND tat <= ?2 * 1000"),
    ("group_cooldowns", "queue, grp, scope", "queue = ?1 AND cooldown_until <= ?2"),
];

impl QueueTxn<'_> {
    /// Deletes up to [`BATCH`] expired rows of each kind, and shrinks the file. Runs once a second, and in each
    /// transaction while more is left, so that deleting keeps pace with finishing. If this sweep left work, returns the
    /// time until the next one.
    pub(super) fn sweep_expired(&mut self) -> JobResult<Option<Duration>> {
        if lock(&self.shared.cleanup_pauses).get(&self.queue.id).is_some_and(|pause| pause.contains(&self.now)) {
            return Ok(None);
        }
        let records = self.expired_records()?;
        let found = records.len();
        let records = within_budget(records, Head::size);
        for head in &records {
            self.uncount_record(head);
            actions::purge(self, head)?;
        }
        let mut has_more_rows = found == BATCH || records.len() < found;
        for (table, key, condition) in EXPIRING {
            // With a composite key, the `DELETE` may read all rows of the queue, even if none has expired.
            let sql = format!("SELECT 1 FROM {table} WHERE {condition}");
            if !self.conn.exists(&sql, [self.queue.id, self.now.as_millis()])? {
                continue;
            }
            let sql =
                format!("DELETE FROM {table} WHERE ({key}) IN (SELECT {key} FROM {table} WHERE {condition} LIMIT ?3)");
            let deleted =
                self.conn.count_changes(&sql, params![self.queue.id, self.now.as_millis(), sql_int(BATCH)])?;
            has_more_rows |= deleted == BATCH;
        }

        let has_backlog = has_more_rows || self.conn.shrink()?;
        let pause = if has_backlog { BACKLOG_INTERVAL } else { INTERVAL };
        lock(&self.shared.cleanup_pauses).insert(self.queue.id, self.now..self.now.plus(pause));
        Ok(if has_backlog { Some(pause) } else { None })
    }

    fn expired_records(&self) -> JobResult<Vec<Head>> {
        let finished = Status::ALL.into_iter().filter(|status| status.is_terminal()).map(status_code);
        let mut records = Vec::new();
        for code in finished.chain([DISCARDED]) {
            records.extend(self.overdue(code)?);
        }
        records.truncate(BATCH);
        Ok(records)
    }
}
