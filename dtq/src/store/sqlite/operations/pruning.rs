//! `prune`: deletes the records of succeeded tasks before their retention ends. The row of each queue has their total size,
//! and a key that no such record precedes. A scan starts there, because many records that may not be pruned can come first.

use std::time::Duration;

use rusqlite::{OptionalExtension, Row, params};

use crate::internal::canonical::payload_hash;
use crate::store::sqlite::engine::transaction::{QueueTxn, Txn};
use crate::store::sqlite::errors::JobResult;
use crate::store::sqlite::task_format::{Head, Keyed, TaskFlags, sql_limit, status_code};
use crate::store::{PruneReport, PruneRequest, RECORD_OVERHEAD, SMALL_PAYLOAD};
use crate::types::{AuditAction, Status};

/// The number of tasks and of bytes after which a call stops.
const MAX_TASKS: usize = 1024;
const MAX_BYTES: u64 = 4 << 20;

/// The start of a payload that was pruned.
const PRUNED: &str = "\"pruned:";

/// Selects the records that may be pruned, as [`Prunable::read`] expects them. `?1` is the code of `succeeded`, and `?2` is
/// [`SMALL_PAYLOAD`].
macro_rules! select_prunable {
    ($rest:literal) => {
        concat!(
            "SELECT seq, key, keyed, flags, length(payload), ifnull(length(result), 0) FROM tasks
             WHERE status = ?1 AND requeues = 0 AND (keyed = 0 OR length(payload) > ?2) AND ",
            $rest
        )
    };
}

/// Returns the bytes that pruning a record frees, from the lengths of its payload and its result.
fn freed_bytes(keyed: Keyed, payload: u64, result: u64) -> u64 {
    if keyed == Keyed::No { payload + result + RECORD_OVERHEAD } else { payload }
}

struct Prunable {
    seq: i64,
    /// The end of its retention.
    key: i64,
    keyed: Keyed,
    flags: TaskFlags,
    /// The bytes that pruning it frees.
    size: u64,
}

impl Prunable {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        let keyed = Keyed::read(row.get(2)?);
        let size = freed_bytes(keyed, row.get::<_, u32>(4)?.into(), row.get::<_, u32>(5)?.into());
        Ok(Self { seq: row.get(0)?, key: row.get(1)?, keyed, flags: TaskFlags::read(row.get(3)?), size })
    }

    /// Deletes the record. If the task has a key, deletes only its payload.
    fn prune(&self, txn: &mut QueueTxn<'_>) -> JobResult<()> {
        txn.queue.set_retained(txn.queue.retained().saturating_sub(self.size));
        if self.keyed == Keyed::No {
            return txn.delete(self.seq, true, self.keyed, self.flags);
        }
        let payload: Vec<u8> =
            txn.prepare("SELECT payload FROM tasks WHERE seq = ?1")?.query_row([self.seq], |row| row.get(0))?;
        txn.prepare("UPDATE tasks SET payload = ?2 WHERE seq = ?1")?
            .execute(params![self.seq, pruned_payload(&payload)])?;
        Ok(())
    }
}

/// Returns what replaces a payload that is pruned: a JSON string with its hash. Equal arguments have the same one.
pub(super) fn pruned_payload(payload: &[u8]) -> Vec<u8> {
    format!("{PRUNED}{:016x}\"", payload_hash(payload)).into_bytes()
}

pub(super) fn run(txn: &mut Txn<'_>, request: &PruneRequest) -> JobResult<PruneReport> {
    let Some(mut queue_txn) = txn.queue(&request.queue)? else { return Ok(PruneReport::default()) };
    let before = queue_txn.queue.retained();
    if before <= request.keep {
        return Ok(PruneReport { kept_bytes: before, ..PruneReport::default() });
    }

    let mut tasks = 0;
    for record in next_records(&queue_txn, request.min_age, MAX_TASKS)? {
        if queue_txn.queue.retained() <= request.keep || before - queue_txn.queue.retained() >= MAX_BYTES {
            break;
        }
        record.prune(&mut queue_txn)?;
        tasks += usize::from(record.key > queue_txn.now.as_millis());
    }

    match next_records(&queue_txn, Duration::ZERO, 1)?.first() {
        Some(first) => queue_txn.queue.set_prune_from(first.key),
        // This also corrects the size if another program has deleted records.
        None => queue_txn.queue.set_retained(0),
    }

    if let Some(actor) = request.actor.as_ref().filter(|_| tasks > 0) {
        queue_txn.audit(AuditAction::Prune, &request.description(), tasks, actor)?;
    }
    let kept = queue_txn.queue.retained();
    Ok(PruneReport { tasks: tasks as u64, freed_bytes: before - kept, kept_bytes: kept })
}

/// Returns up to `count` records that are at least `min_age` old, starting with those that expire soonest.
fn next_records(txn: &QueueTxn<'_>, min_age: Duration, count: usize) -> JobResult<Vec<Prunable>> {
    let sql = select_prunable!(
        "queue = ?3 AND key >= ?4 AND NOT (finished_at > ?5 AND finished_at <= ?6) ORDER BY key LIMIT ?7"
    );
    let queue = txn.queue.id;
    let from = txn.queue.prune_from();
    let new_after = txn.now.minus(min_age).as_millis();
    let now = txn.now.as_millis();
    let params = params![status_code(Status::Succeeded), SMALL_PAYLOAD, queue, from, new_after, now, sql_limit(count)];
    Ok(txn.prepare(sql)?.query_map(params, Prunable::read)?.collect::<rusqlite::Result<_>>()?)
}

impl QueueTxn<'_> {
    /// Counts the record of a task that has just succeeded, if `select_prunable!` would select it. `key` is the end of its
    /// retention.
    pub(super) fn count_record(&mut self, head: &Head, payload_len: usize, result_len: usize, key: i64) {
        let payload_len = payload_len as u64;
        if head.was_requeued() || head.keyed != Keyed::No && payload_len <= u64::from(SMALL_PAYLOAD) {
            return;
        }
        self.queue.set_retained(self.queue.retained() + freed_bytes(head.keyed, payload_len, result_len as u64));
        self.queue.set_prune_from(self.queue.prune_from().min(key));
    }

    /// Stops counting the record of a succeeded task that is about to be deleted or requeued.
    pub(super) fn uncount_record(&mut self, seq: i64) -> JobResult<()> {
        let size = self.prunable_size(seq)?;
        self.queue.set_retained(self.queue.retained().saturating_sub(size));
        Ok(())
    }

    fn prunable_size(&self, seq: i64) -> JobResult<u64> {
        let params = params![status_code(Status::Succeeded), SMALL_PAYLOAD, seq];
        let record = self.prepare(select_prunable!("seq = ?3"))?.query_row(params, Prunable::read).optional()?;
        Ok(record.map_or(0, |record| record.size))
    }

    /// Returns true if the payload of a task was pruned.
    pub(super) fn is_pruned(&self, seq: i64) -> JobResult<bool> {
        let sql = "SELECT 1 FROM tasks WHERE seq = ?1 AND status = ?2 AND substr(payload, 1, length(?3)) = ?3";
        Ok(self.prepare(sql)?.exists(params![seq, status_code(Status::Succeeded), PRUNED.as_bytes()])?)
    }
}
