//! Deletes finished tasks and records of work that is done at most once after their retention, a few at a time.

use std::time::Duration;

use rusqlite::params;

use super::errors::Outcome;
use super::once;
use super::task_format::Keyed;
use super::task_format::StoredReports;
use super::task_format::{DISCARDED, status_code};
use super::transaction::Step;
use crate::store::BATCH;
use crate::types::Status;

/// The interval between sweeps of a queue that has nothing left to delete.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while more rows are left to delete. The time is fixed within a transaction, so each transaction sweeps
/// at most once.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(1);

impl Step<'_> {
    /// Deletes up to [`BATCH`] rows whose retention is over. Runs once a second, and in each transaction while more
    /// rows are left, so that deleting keeps pace with finishing.
    pub(super) fn sweep_expired(&mut self) -> Outcome<()> {
        if self.sweeps.forgotten.get(&self.queue.id).is_some_and(|&next| self.now < next) {
            return Ok(());
        }
        let mut budget = BATCH;
        let finished = Status::ALL.into_iter().filter(|status| status.is_terminal()).map(status_code);
        for code in finished.chain([DISCARDED]) {
            budget -= self.sweep_status(code, budget)?;
        }
        budget -= once::forget(self, budget)?;
        budget -= self.sweep_keys(budget)?;
        let pause = if budget == 0 { BACKLOG_INTERVAL } else { INTERVAL };
        self.sweeps.forgotten.insert(self.queue.id, self.now.plus(pause));
        Ok(())
    }

    fn sweep_status(&mut self, code: i64, budget: usize) -> Outcome<usize> {
        if budget == 0 {
            return Ok(0);
        }
        let sql =
            "SELECT seq, keyed, noted FROM tasks WHERE queue = ?1 AND status = ?2 AND key <= ?3 ORDER BY key LIMIT ?4";
        let limit = i64::try_from(budget).unwrap_or(i64::MAX);
        let rows = self
            .prepare(sql)?
            .query_map(params![self.queue.id, code, self.now.as_millis(), limit], |row| {
                Ok((row.get(0)?, Keyed::read(row.get(1)?), StoredReports::read(row.get(2)?)))
            })?
            .collect::<rusqlite::Result<Vec<(i64, Keyed, StoredReports)>>>()?;
        for &(seq, keyed, noted) in &rows {
            self.delete(seq, true, keyed, noted)?;
            if code == status_code(Status::DeadLettered) {
                self.queue.dead_letter_removed();
            }
        }
        Ok(rows.len())
    }
}
