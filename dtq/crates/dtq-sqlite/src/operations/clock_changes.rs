//! Restarts waits after the clock was set back.
//!
//! The store keeps the length of each wait beside its end. A wait with more time left than its length began in the
//! future, so it begins again now. This never shortens a wait, however often and in whichever direction the clock
//! changes.

use dtq_core::store::DECLARATION_TTL;
use dtq_core::types::Status;
use rusqlite::params;

use crate::errors::JobResult;
use crate::task_format::{millis, status_code};
use crate::transaction::QueueTxn;

/// How many tasks of all queues one call examines to restart delays.
const RESTART_BATCH: i64 = 2048;

/// Restarts the waits of a queue if its last write is in the future. Delays may need several calls, one for each batch.
pub(super) fn recover(txn: &mut QueueTxn<'_>) -> JobResult<()> {
    if txn.queue.state.written_at > txn.now {
        txn.queue.state.written_at = txn.now;
        txn.queue.state.restart_after = Some(0);
        txn.queue.wakes.all();
        restart_leases(txn)?;
        txn.restart_cooldowns()?;
        restart_schedules(txn)?;
    }
    restart_delays(txn)
}

fn restart_leases(txn: &mut QueueTxn<'_>) -> JobResult<()> {
    // A lease stores its length only at its first renewal.
    let sql = "UPDATE tasks SET wait_ms = key - started_at WHERE queue = ?1 AND status = ?2 AND wait_ms IS NULL";
    txn.conn.execute(sql, [txn.queue.id, status_code(Status::Running)])?;

    let sql = "UPDATE tasks SET key = ?3 + wait_ms WHERE queue = ?1 AND status = ?2 AND max(key, ?3) - ?3 > wait_ms";
    txn.conn.execute(sql, [txn.queue.id, status_code(Status::Running), txn.now.as_millis()])
}

/// Restarts the delays of the next batch of tasks.
fn restart_delays(txn: &mut QueueTxn<'_>) -> JobResult<()> {
    let Some(after) = txn.queue.state.restart_after else { return Ok(()) };
    let sql = "SELECT seq, iif(queue = ?3, length(payload), 0) FROM tasks WHERE seq > ?1 ORDER BY seq LIMIT ?2";
    let last = txn.conn.query_batch(sql, [after, RESTART_BATCH, txn.queue.id])?.pop().unwrap_or(after);
    let has_more = txn.conn.exists("SELECT 1 FROM tasks WHERE seq > ?1", [last])?;
    txn.queue.state.restart_after = if has_more { Some(last) } else { None };

    // `+ 0` keeps the planner from reading all tasks with the status.
    let sql = "UPDATE tasks SET key = ?3 + wait_ms
               WHERE seq > ?4 AND seq <= ?5 AND queue + 0 = ?1 AND status + 0 = ?2 AND max(key, ?3) - ?3 > wait_ms";
    for status in [Status::Delayed, Status::Retrying, Status::Waiting] {
        txn.conn.execute(sql, [txn.queue.id, status_code(status), txn.now.as_millis(), after, last])?;
    }
    Ok(())
}

/// Makes a worker compute the next run again for each schedule that was planned in the future. The new revision rejects
/// a run that was computed before the clock was set back.
fn restart_schedules(txn: &mut QueueTxn<'_>) -> JobResult<()> {
    let sql = "UPDATE schedules SET revision = revision + 1, planned_at = ?2,
                   check_at = CASE WHEN undeclared_at IS NULL AND check_at > ?2 THEN ?2 ELSE check_at END
               WHERE queue = ?1 AND planned_at > ?2";
    txn.conn.execute(sql, [txn.queue.id, txn.now.as_millis()])?;
    let sql = "UPDATE schedules SET declared_until = ?2 + ?3 WHERE queue = ?1 AND declared_until > ?2 + ?3";
    txn.conn.execute(sql, params![txn.queue.id, txn.now.as_millis(), millis(DECLARATION_TTL)])?;

    // A suspended schedule gets its next run when a worker declares it again.
    let sql = "UPDATE schedules SET next_at = NULL, since = ?2
               WHERE queue = ?1 AND undeclared_at IS NOT NULL AND next_at > ?2";
    txn.conn.execute(sql, [txn.queue.id, txn.now.as_millis()])?;
    txn.update_next_check()
}
