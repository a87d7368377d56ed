//! Deletes finished tasks, receipts and records of work that is done at most once after their retention, a few at a time, and
//! returns unused pages to the file system.

use std::time::Duration;

use dtq_core::store::BATCH;
use dtq_core::types::Status;
use rusqlite::params;

use super::{once, outbox};
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{DISCARDED, TaskFlags, status_code};

/// The interval between sweeps of a queue that has nothing left to delete.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while more rows are left to delete. The time is fixed within a transaction, so each transaction sweeps
/// at most once.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(1);

/// Free pages are kept for reuse up to a quarter of the file, and at least up to this number: 4 MB.
const SPARE_PAGES: i64 = 1024;
/// The number of pages by which the file shrinks in one sweep.
const SHRINK_PAGES: i64 = 256;

impl QueueTxn<'_> {
    /// Deletes up to [`BATCH`] rows whose retention is over, and shrinks the file. Runs once a second, and in each
    /// transaction while more is left, so that deleting keeps pace with finishing. If this sweep left work, returns the time
    /// until the next one.
    pub(super) fn sweep_expired(&mut self) -> JobResult<Option<Duration>> {
        if self.sweeps.next_cleanup.get(&self.queue.id).is_some_and(|&next| self.now < next) {
            return Ok(None);
        }
        let mut budget = BATCH;
        let finished = Status::ALL.into_iter().filter(|status| status.is_terminal()).map(status_code);
        for code in finished.chain([DISCARDED]) {
            budget -= self.sweep_status(code, budget)?;
        }
        budget -= once::delete_expired(self, budget)?;
        budget -= outbox::delete_expired(self, budget)?;
        budget -= self.sweep_keys(budget)?;
        budget -= self.sweep_latest_calls(budget)?;
        // Claims do this too, but only while a task of the queue has groups.
        self.delete_idle_groups()?;
        let has_backlog = budget == 0 || self.shrink()?;
        let pause = if has_backlog { BACKLOG_INTERVAL } else { INTERVAL };
        self.sweeps.next_cleanup.insert(self.queue.id, self.now.plus(pause));
        Ok(has_backlog.then_some(pause))
    }

    /// Removes some free pages from the file if it has too many. Returns true if it did.
    fn shrink(&mut self) -> JobResult<bool> {
        let free = self.page_count("PRAGMA freelist_count")?;
        if free <= SPARE_PAGES || free <= self.page_count("PRAGMA page_count")? / 4 {
            return Ok(false);
        }
        // The pragma returns a row for each page, and stops if they are not read.
        let mut pages = 0;
        self.conn.pragma(None, "incremental_vacuum", SHRINK_PAGES, |_| {
            pages += 1;
            Ok(())
        })?;
        self.sweeps.has_shrunk |= pages > 0;
        Ok(pages > 0)
    }

    fn page_count(&self, pragma: &str) -> JobResult<i64> {
        Ok(self.prepare(pragma)?.query_row((), |row| row.get(0))?)
    }

    fn sweep_status(&mut self, code: i64, budget: usize) -> JobResult<usize> {
        if budget == 0 {
            return Ok(0);
        }
        let sql =
            "SELECT seq, keyed, flags FROM tasks WHERE queue = ?1 AND status = ?2 AND key <= ?3 ORDER BY key LIMIT ?4";
        let limit = i64::try_from(budget).unwrap_or(i64::MAX);
        let rows = self
            .prepare(sql)?
            .query_map(params![self.queue.id, code, self.now.as_millis(), limit], |row| {
                Ok((row.get(0)?, row.get(1)?, TaskFlags::read(row.get(2)?)))
            })?
            .collect::<rusqlite::Result<Vec<(i64, bool, TaskFlags)>>>()?;
        for &(seq, keyed, flags) in &rows {
            self.uncount_record(seq, code)?;
            self.delete(seq, true, keyed, flags)?;
            if code == status_code(Status::DeadLettered) {
                self.queue.dead_letter_removed();
            }
        }
        Ok(rows.len())
    }
}
