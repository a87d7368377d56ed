//! `prune`: deletes the records of finished tasks before their retention ends. `queue_states.retained` is their total
//! size. A scan starts at the key `queue_states.prune_from`, because many records that may not be pruned can come
//! first.

use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::canonical::payload_hash;
use dtq_core::store::{PruneReport, PruneRequest, RECORD_OVERHEAD, SMALL_PAYLOAD};
use dtq_core::types::{AuditAction, QueueName, Status};
use rusqlite::{named_params, params};

use crate::errors::JobResult;
use crate::task_format::{Head, TaskFlags, head, sql_int, status_code};
use crate::transaction::queue_row::Queue;
use crate::transaction::{QueueTxn, Txn, View};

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

/// Returns the flags that together protect a record with this status. A workflow may need a child workflow that did not
/// succeed.
fn needed_flags(status: i64) -> i64 {
    // -1 has all bits set, so it matches no task.
    if status == status_code(Status::Succeeded) { -1 } else { (TaskFlags::STEP | TaskFlags::STARTED).bits() }
}

/// Returns the bytes that pruning a record frees, or `None` if it may not be pruned. [`next_records`] has the same
/// conditions.
fn freed_bytes(txn: &QueueTxn<'_>, head: &Head) -> JobResult<Option<u64>> {
    let status = status_code(head.status);
    let is_needed = head.flags.bits() & needed_flags(status) == needed_flags(status);
    if !STATUSES.contains(&status) || head.was_requeued() || is_needed {
        Ok(None)
    } else if head.keyed {
        Ok((head.payload_len > u64::from(SMALL_PAYLOAD)).then_some(head.payload_len))
    } else {
        Ok(Some(head.payload_len + head.result_len + txn.log_size(head)? + RECORD_OVERHEAD))
    }
}

/// Deletes records. Of a task with a key, deletes only the payload.
fn prune(txn: &mut QueueTxn<'_>, records: Vec<Head>) -> JobResult<()> {
    for head in records {
        if head.keyed {
            let payload = pruned_payload(&txn.arguments_of(&head)?);
            txn.set_payload(head.seq, &payload)?;
        } else {
            txn.delete(&head)?;
        }
    }
    Ok(())
}

/// Returns what replaces a payload that is pruned: a JSON string with its hash. Equal arguments have the same one.
pub(super) fn pruned_payload(payload: &[u8]) -> Vec<u8> {
    format!("{PRUNED}{:016x}\"", payload_hash(payload)).into_bytes()
}

/// Returns the hash in a [`pruned_payload`].
pub(crate) fn hash_of_pruned(payload: &[u8]) -> Option<u64> {
    let digits = payload.strip_prefix(PRUNED.as_bytes())?.strip_suffix(b"\"")?;
    u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

pub(super) fn prunable_bytes(view: &View<'_>, queue: &QueueName) -> JobResult<u64> {
    Ok(Queue::load(view.conn, queue)?.map_or(0, |queue| queue.state.retained))
}

pub(super) fn run(txn: &mut Txn<'_>, request: &PruneRequest, keep: u64) -> JobResult<PruneReport> {
    let Some(mut queue_txn) = txn.queue(&request.queue)? else { return Ok(PruneReport::default()) };
    let before = queue_txn.queue.state.retained;
    if before <= keep {
        return Ok(build!(PruneReport { kept_bytes: before, ..PruneReport::default() }));
    }

    let mut records = Vec::new();
    for record in next_records(&queue_txn, request.min_age, MAX_TASKS)? {
        if queue_txn.queue.state.retained <= keep || before - queue_txn.queue.state.retained >= MAX_BYTES {
            break;
        }
        queue_txn.uncount_record(&record)?;
        records.push(record);
    }
    // Records whose retention has ended already count as deleted, so they are not reported.
    let tasks = records.iter().filter(|record| record.key > queue_txn.now.as_millis()).count();
    prune(&mut queue_txn, records)?;

    match next_records(&queue_txn, Duration::ZERO, 1)?.first() {
        Some(first) => queue_txn.queue.state.prune_from = first.key,
        // This also corrects the size if another program has deleted records.
        None => queue_txn.queue.state.retained = 0,
    }

    if let Some(actor) = &request.actor
        && tasks > 0
    {
        queue_txn.audit(AuditAction::Prune, &PruneRequest::description(keep), tasks, actor)?;
    }
    let kept = queue_txn.queue.state.retained;
    Ok(build!(PruneReport { tasks: tasks as u64, freed_bytes: before - kept, kept_bytes: kept }))
}

/// Returns up to `count` records that are at least `min_age` old, starting with those that expire soonest.
fn next_records(txn: &QueueTxn<'_>, min_age: Duration, count: usize) -> JobResult<Vec<Head>> {
    // A `finished_at` in the future means that the clock was set back. `min_age` does not protect such a record.
    let sql = concat!(
        "SELECT ",
        head!(),
        " FROM tasks WHERE queue = :queue AND status = :status AND key >= :from AND requeues = 0
          AND (keyed = 0 OR length(payload) > :small_payload) AND flags & :needed <> :needed
          AND NOT (finished_at > :new_after AND finished_at <= :now) ORDER BY key, seq LIMIT :count"
    );

    // The index has the records of each status in order.
    let mut records = Vec::new();
    for status in STATUSES {
        let params = named_params! {
            ":queue": txn.queue.id,
            ":status": status,
            ":from": txn.queue.state.prune_from,
            ":small_payload": SMALL_PAYLOAD,
            ":needed": needed_flags(status),
            ":new_after": txn.now.minus(min_age).as_millis(),
            ":now": txn.now.as_millis(),
            ":count": sql_int(count),
        };
        records.extend(txn.conn.query_all(sql, params, Head::read)?);
    }
    records.sort_by_key(|record| record.key);
    records.truncate(count);
    Ok(records)
}

impl QueueTxn<'_> {
    /// Counts the record of a task that has just finished.
    pub(super) fn count_record(&mut self, head: &Head) -> JobResult<()> {
        if let Some(size) = freed_bytes(self, head)? {
            self.queue.state.retained += size;
            self.queue.state.prune_from = self.queue.state.prune_from.min(head.key);
        }
        Ok(())
    }

    /// Stops counting the record of a finished task that is about to be pruned, deleted or requeued.
    pub(super) fn uncount_record(&mut self, head: &Head) -> JobResult<()> {
        self.queue.state.retained = self.queue.state.retained.saturating_sub(freed_bytes(self, head)?.unwrap_or(0));
        Ok(())
    }

    /// Returns true if the payload of a task was pruned.
    pub(super) fn is_pruned(&self, seq: i64) -> JobResult<bool> {
        let sql = "SELECT status FROM tasks WHERE seq = ?1 AND substr(payload, 1, length(?2)) = ?2";
        let status = self.conn.query_optional(sql, params![seq, PRUNED.as_bytes()], |row| row.get(0))?;
        Ok(status.is_some_and(|status| STATUSES.contains(&status)))
    }
}
