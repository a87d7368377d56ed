//! `prune`: deletes the records of finished tasks before their retention ends. The row of each queue has their total size,
//! and a key that no such record precedes. A scan starts there, because many records that may not be pruned can come first.

use std::time::Duration;

use dtq_core::internal::canonical::payload_hash;
use dtq_core::store::{PruneReport, PruneRequest, RECORD_OVERHEAD, SMALL_PAYLOAD};
use dtq_core::types::{AuditAction, NonExhaustive, Status};
use rusqlite::{OptionalExtension, Row, params};

use crate::engine::transaction::{QueueTxn, Txn};
use crate::errors::JobResult;
use crate::task_format::{Head, TaskFlags, sql_limit, status_code};

/// The number of tasks and of bytes after which a call stops.
const MAX_TASKS: usize = 1024;
const MAX_BYTES: u64 = 4 << 20;

/// The start of a payload that was pruned.
const PRUNED: &str = "\"pruned:";

/// The codes of the statuses whose records may be pruned.
const STATUSES: [i64; 4] = [
    status_code(Status::Succeeded),
    status_code(Status::Failed),
    status_code(Status::Cancelled),
    status_code(Status::Expired),
];

/// Selects the records that may be pruned, as [`Prunable::read`] expects them. `?1` is one of [`STATUSES`], `?2` is
/// [`SMALL_PAYLOAD`], and `?3` is the result of [`needed_flags`].
macro_rules! select_prunable {
    ($rest:literal) => {
        concat!(
            "SELECT seq, key, keyed, flags, length(payload), ifnull(length(result), 0) FROM tasks
             WHERE status = ?1 AND requeues = 0 AND (keyed = 0 OR length(payload) > ?2) AND flags & ?3 IS NOT ?3 AND ",
            $rest
        )
    };
}

/// Returns the flags of a task with this status whose record a workflow may need: a child workflow that did not succeed.
fn needed_flags(status: i64) -> i64 {
    // No task has all bits.
    if status == status_code(Status::Succeeded) { -1 } else { TaskFlags::STEP | TaskFlags::STARTED }
}

/// Returns the bytes that pruning a record frees, from the lengths of its payload and its result.
fn freed_bytes(keyed: bool, payload: u64, result: u64) -> u64 {
    if keyed { payload } else { payload + result + RECORD_OVERHEAD }
}

struct Prunable {
    seq: i64,
    /// The end of its retention.
    key: i64,
    keyed: bool,
    flags: TaskFlags,
    /// The bytes that pruning it frees.
    size: u64,
}

impl Prunable {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        let keyed = row.get(2)?;
        let size = freed_bytes(keyed, row.get::<_, u32>(4)?.into(), row.get::<_, u32>(5)?.into());
        Ok(Self { seq: row.get(0)?, key: row.get(1)?, keyed, flags: TaskFlags::read(row.get(3)?), size })
    }

    /// Deletes the record. If the task has a key, deletes only its payload.
    fn prune(&self, txn: &mut QueueTxn<'_>) -> JobResult<()> {
        txn.queue.set_retained(txn.queue.retained().saturating_sub(self.size));
        if !self.keyed {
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

pub(super) fn run(txn: &mut Txn<'_>, request: &PruneRequest, keep: u64) -> JobResult<PruneReport> {
    let Some(mut queue_txn) = txn.queue(&request.queue)? else { return Ok(PruneReport::default()) };
    let before = queue_txn.queue.retained();
    if before <= keep {
        return Ok(PruneReport { kept_bytes: before, ..PruneReport::default() });
    }

    let mut tasks = 0;
    for record in next_records(&queue_txn, request.min_age, MAX_TASKS)? {
        if queue_txn.queue.retained() <= keep || before - queue_txn.queue.retained() >= MAX_BYTES {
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
        queue_txn.audit(AuditAction::Prune, &PruneRequest::description(keep), tasks, actor)?;
    }
    let kept = queue_txn.queue.retained();
    Ok(PruneReport {
        tasks: tasks as u64,
        freed_bytes: before - kept,
        kept_bytes: kept,
        _non_exhaustive: NonExhaustive,
    })
}

/// Returns up to `count` records that are at least `min_age` old, starting with those that expire soonest.
fn next_records(txn: &QueueTxn<'_>, min_age: Duration, count: usize) -> JobResult<Vec<Prunable>> {
    let sql = select_prunable!(
        "queue = ?4 AND key >= ?5 AND NOT (finished_at > ?6 AND finished_at <= ?7) ORDER BY key LIMIT ?8"
    );
    let queue = txn.queue.id;
    let from = txn.queue.prune_from();
    let new_after = txn.now.minus(min_age).as_millis();
    let now = txn.now.as_millis();

    // The index has the records of each status in order.
    let mut select = txn.prepare(sql)?;
    let mut records = Vec::new();
    for status in STATUSES {
        let params =
            params![status, SMALL_PAYLOAD, needed_flags(status), queue, from, new_after, now, sql_limit(count)];
        records.extend(select.query_map(params, Prunable::read)?.collect::<rusqlite::Result<Vec<_>>>()?);
    }
    records.sort_by_key(|record| record.key);
    records.truncate(count);
    Ok(records)
}

impl QueueTxn<'_> {
    /// Counts the record of a task that has just succeeded, if `select_prunable!` would select it. `key` is the end of its
    /// retention. Unlike [`Self::count_record`], this needs no query.
    pub(super) fn count_success(&mut self, head: &Head, payload_len: usize, result_len: usize, key: i64) {
        let payload_len = payload_len as u64;
        if head.was_requeued() || head.keyed && payload_len <= u64::from(SMALL_PAYLOAD) {
            return;
        }
        self.count_bytes(freed_bytes(head.keyed, payload_len, result_len as u64), key);
    }

    /// Counts the record of a task that has just finished. `status` is its code, and `key` the end of its retention.
    pub(super) fn count_record(&mut self, seq: i64, status: i64, key: i64) -> JobResult<()> {
        if let Some(size) = self.prunable_size(seq, status)? {
            self.count_bytes(size, key);
        }
        Ok(())
    }

    fn count_bytes(&mut self, size: u64, key: i64) {
        self.queue.set_retained(self.queue.retained() + size);
        self.queue.set_prune_from(self.queue.prune_from().min(key));
    }

    /// Stops counting the record of a finished task that is about to be deleted or requeued. `status` is its code.
    pub(super) fn uncount_record(&mut self, seq: i64, status: i64) -> JobResult<()> {
        if let Some(size) = self.prunable_size(seq, status)? {
            self.queue.set_retained(self.queue.retained().saturating_sub(size));
        }
        Ok(())
    }

    fn prunable_size(&self, seq: i64, status: i64) -> JobResult<Option<u64>> {
        if !STATUSES.contains(&status) {
            return Ok(None);
        }
        let params = params![status, SMALL_PAYLOAD, needed_flags(status), seq];
        let record = self.prepare(select_prunable!("seq = ?4"))?.query_row(params, Prunable::read).optional()?;
        Ok(record.map(|record| record.size))
    }

    /// Returns true if the payload of a task was pruned.
    pub(super) fn is_pruned(&self, seq: i64) -> JobResult<bool> {
        let sql = "SELECT status FROM tasks WHERE seq = ?1 AND substr(payload, 1, length(?2)) = ?2";
        let status = self.prepare(sql)?.query_row(params![seq, PRUNED.as_bytes()], |row| row.get(0)).optional()?;
        Ok(status.is_some_and(|status| STATUSES.contains(&status)))
    }
}
