//! Deletes finished tasks, receipts and records of work that is done at most once after their retention, a few at a time, and
//! returns unused pages to the file system.

use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::BATCH;
use dtq_core::types::Status;

use super::actions;
use crate::engine::floors::Floor;
use crate::engine::transaction::QueueTxn;
use crate::engine::values::{Row, params};
use crate::errors::JobResult;
use crate::task_format::{DISCARDED, Head, sql_limit, status_code, status_of};

/// The interval between sweeps of a queue that has nothing left to delete.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while more rows are left to delete. The time is fixed within a transaction, so each transaction sweeps
/// at most once.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(1);

/// The rows besides tasks that expire: their table, their key, and a condition on the queue `?1` and the time `?2`.
const EXPIRING: [(&str, &str, &str); 7] = [
    ("once", "seq", "queue = ?1 AND expires_at <= ?2"),
    ("receipts", "token", "queue = ?1 AND expires_at <= ?2"),
    ("keys", "seq", "orphaned = 1 AND queue = ?1 AND expires_at <= ?2"),
    ("latest_calls", "queue, name, grp", "is_open = 0 AND queue = ?1 AND expires_at <= ?2"),
    ("group_rates", "queue, name, grp", "queue = ?1 AND tat <= ?2 * 1000"),
    ("group_holds", "queue, grp, name", "queue = ?1 AND held_until <= ?2"),
    ("outbox_names", "queue, name", "queue = ?1 AND expires_at <= ?2"),
];

impl QueueTxn<'_> {
    /// Deletes up to [`BATCH`] expired rows of each kind, raises the floors, and shrinks the file. Runs once a second, and in each
    /// transaction while more is left, so that deleting keeps pace with finishing. If this sweep left work, returns the time
    /// until the next one.
    pub(super) fn sweep_expired(&mut self) -> JobResult<Option<Duration>> {
        if lock(&self.shared.cleanup_pauses).get(&self.queue.id).is_some_and(|pause| pause.contains(&self.now)) {
            return Ok(None);
        }
        self.conn.prefetch_together(|| (self.expired_records(), self.count_expired_rows(), self.first_keys()))?;
        let (records, counts) = (self.expired_records()?, self.count_expired_rows()?);
        for (floor, first) in self.first_keys()? {
            self.queue.state.floors.raise(floor, first);
        }
        self.queue.repair_floors();

        self.conn.prefetch(&records, |head| head.flags.holds_group().then(|| self.groups_of(head.seq)))?;
        for head in &records {
            self.uncount_record(head);
            actions::purge(self, head)?;
        }
        for ((table, key, condition), _) in EXPIRING.iter().zip(&counts).filter(|(_, count)| **count > 0) {
            let sql =
                format!("DELETE FROM {table} WHERE ({key}) IN (SELECT {key} FROM {table} WHERE {condition} LIMIT ?3)");
            self.conn.execute(&sql, params![self.queue.id, self.now.as_millis(), BATCH])?;
        }

        let has_backlog = records.len() == BATCH || counts.contains(&sql_limit(BATCH)) || self.conn.shrink()?;
        let pause = if has_backlog { BACKLOG_INTERVAL } else { INTERVAL };
        lock(&self.shared.cleanup_pauses).insert(self.queue.id, self.now..self.now.plus(pause));
        Ok(has_backlog.then_some(pause))
    }

    /// Returns the first key from each floor. Finished tasks need no higher floor than the current time.
    fn first_keys(&self) -> JobResult<Vec<(Floor, Option<i64>)>> {
        let mut floors = self.queue.state.floors.all().to_vec();
        floors.retain(|floor| {
            floor.key <= self.now.as_millis() || status_of(floor.status).is_ok_and(|status| !status.is_terminal())
        });
        self.conn.read_each(&floors, |&floor| Ok((floor, self.queue.first_from(self.conn, floor)?.map(|(key, _)| key))))
    }

    fn expired_records(&self) -> JobResult<Vec<Head>> {
        let finished = Status::ALL.into_iter().filter(|status| status.is_terminal()).map(status_code);
        let codes: Vec<_> = finished.chain([DISCARDED]).collect();
        Ok(self.conn.read_each(&codes, |&code| self.overdue(code))?.into_iter().flatten().take(BATCH).collect())
    }

    /// Returns for each of [`EXPIRING`] the number of expired rows, up to [`BATCH`].
    fn count_expired_rows(&self) -> JobResult<Vec<i64>> {
        let counts = EXPIRING.map(|(table, _, condition)| {
            format!("(SELECT count(*) FROM (SELECT 1 FROM {table} WHERE {condition} LIMIT ?3) AS found)")
        });
        let read = |row: &Row<'_>| (0..EXPIRING.len()).map(|column| row.get(column)).collect();
        self.conn.query_one(
            &format!("SELECT {}", counts.join(", ")),
            params![self.queue.id, self.now.as_millis(), BATCH],
            read,
        )
    }
}
