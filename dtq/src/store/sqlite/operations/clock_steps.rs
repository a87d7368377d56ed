//! Restarts waits after the clock was set back.
//!
//! The store keeps the length of each wait beside its end. A wait with more time left than its length began in the
//! future, so it begins again now. This never shortens a wait, however often and in whichever direction the clock steps.

use std::time::Duration;

use rusqlite::params;

use super::inspect::queue_name;
use crate::store::DECLARATION_TTL;
use crate::store::sqlite::engine::transaction::{Step, Txn};
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::task_format::{millis, status_code};
use crate::types::Status;

/// How often the time is recorded while there are writes. A shorter step may go unnoticed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Records the time of a transaction that may have started a wait.
pub(crate) fn record_time(txn: &mut Txn<'_>) -> Outcome<()> {
    if txn.now >= txn.sweeps.clock {
        txn.conn.prepare_cached("UPDATE clock SET at = ?1 WHERE at < ?1")?.execute([txn.now.as_millis()])?;
        txn.sweeps.clock = txn.now.plus(INTERVAL);
    }
    Ok(())
}

/// Restarts the waits of all queues if the recorded time is in the future.
pub(crate) fn recover(txn: &mut Txn<'_>) -> Outcome<()> {
    let now = txn.now.as_millis();
    if txn.conn.prepare_cached("UPDATE clock SET at = ?1 WHERE at > ?1")?.execute([now])? == 0 {
        return Ok(());
    }
    txn.conn.execute("UPDATE workers SET silent_at = ?1 + timeout_ms WHERE silent_at - ?1 > timeout_ms", [now])?;

    let mut select = txn.conn.prepare("SELECT name FROM queues")?;
    let names: Vec<String> = select.query_map((), |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
    for name in names {
        let Some(mut step) = txn.step(&queue_name(&name)?)? else { continue };
        restart_tasks(&step)?;
        restart_holds(&step)?;
        restart_schedules(&mut step)?;
        step.queue.wakes.all();
    }
    Ok(())
}

/// Restarts delays and leases.
fn restart_tasks(step: &Step<'_>) -> Outcome<()> {
    let sql = "UPDATE tasks SET wait_ms = key - started_at WHERE queue = ?1 AND status = ?2 AND wait_ms IS NULL";
    step.conn.execute(sql, [step.queue.id, status_code(Status::Running)])?;

    let sql = "UPDATE tasks SET key = ?3 + wait_ms WHERE queue = ?1 AND status = ?2 AND key - ?3 > wait_ms";
    for status in [Status::Delayed, Status::Retrying, Status::Waiting, Status::Running] {
        step.conn.execute(sql, [step.queue.id, status_code(status), step.now.as_millis()])?;
    }
    Ok(())
}

/// Restarts the holds of task names and groups, and computes again when each group may start a task.
fn restart_holds(step: &Step<'_>) -> Outcome<()> {
    for table in ["limits", "turns"] {
        let sql =
            format!("UPDATE {table} SET held_until = ?2 + held_ms WHERE queue = ?1 AND held_until - ?2 > held_ms");
        step.conn.execute(&sql, [step.queue.id, step.now.as_millis()])?;
    }

    let mut select = step.conn.prepare("SELECT name FROM limits WHERE queue = ?1 AND groups IS NOT NULL")?;
    let names: Vec<String> = select.query_map([step.queue.id], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
    names.iter().try_for_each(|name| step.update_group_starts(name))
}

/// Makes a worker compute the next run of each active schedule again. The new revision rejects a run that was computed
/// before the step.
fn restart_schedules(step: &mut Step<'_>) -> Outcome<()> {
    let sql = "UPDATE schedules SET revision = revision + 1, declared_until = min(declared_until, ?2 + ?3),
                   look_at = iif(left_at IS NULL, min(look_at, ?2), look_at)
               WHERE queue = ?1";
    step.conn.execute(sql, params![step.queue.id, step.now.as_millis(), millis(DECLARATION_TTL)])?;

    // A suspended schedule gets its next run when a worker declares it again.
    let sql =
        "UPDATE schedules SET next_at = NULL, since = ?2 WHERE queue = ?1 AND left_at IS NOT NULL AND next_at > ?2";
    step.conn.execute(sql, [step.queue.id, step.now.as_millis()])?;
    step.update_next_check()
}
