//! `prune`: deletes the records of finished tasks before their retention ends. `queue_states.retained_bytes` is their
//! total size. A scan starts at the key `queue_states.prune_from`, because many records that may not be pruned can come
//! first.

use std::time::Duration;

use dtq_core::build;
use dtq_core::store::{PRUNED_RESULT, PruneReport, PruneRequest, SMALL_PAYLOAD};
use dtq_core::types::{AuditAction, Idempotency, Policy, QueueName, Status};
use rusqlite::{named_params, params};

use super::kept_steps;
use super::transitions::TaskEnd;
use crate::errors::JobResult;
use crate::task_format::{Head, TaskFlags, head, sql_int, status_code};
use crate::transaction::queue_row::Queue;
use crate::transaction::{QueueTxn, Txn, View};

/// The number of tasks and of bytes after which a call stops.
const MAX_TASKS: usize = 1024;
const MAX_BYTES: u64 = 4 << 20;

/// The start of a payload that was pruned, which is a JSON string with its hash.
const PRUNED: &str = "\"pruned:";

/// The codes of the statuses whose records may be pruned.
const STATUSES: [i64; 4] = [
    status_code(Status::Succeeded),
    status_code(Status::Failed),
    status_code(Status::Cancelled),
    status_code(Status::Expired),
];

/// The value of the column `prunable` for a record that may not be pruned. It must match the default in `schema.sql`.
const NOT_PRUNABLE: i64 = -256;

/// The approximate size of a record without its payload and its result, in bytes.
const RECORD_OVERHEAD: u64 = 150;

fn has_default_retention(head: &Head) -> bool {
    let retention = head.policy.retention;
    let is_default = retention == Policy::DEFAULT.retention || head.keyed && retention == Idempotency::DEFAULT_KEEP;
    is_default && !head.policy.keeps_record
}

/// Returns the bytes that pruning frees of a task that is ending, or `None` if it may not be pruned.
fn prunable_size(txn: &QueueTxn<'_>, head: &Head, end: &TaskEnd<'_>) -> JobResult<Option<u64>> {
    if end.status == Status::DeadLettered || head.was_requeued() || kept_steps::is_kept(head, end.status) {
        return Ok(None);
    }
    if !has_default_retention(head) {
        return Ok(None);
    }
    let small = u64::from(SMALL_PAYLOAD);
    let result_len = end.result.map_or(0, |result| result.len() as u64);
    let mut size = head.payload_len + txn.size_of_details(head)?;
    if head.keyed {
        size += if result_len > small { result_len } else { 0 };
        return Ok((size > small).then_some(size));
    }
    if end.failure.is_some() || head.may_have_attempts() {
        let sql = "SELECT coalesce(sum(length(CAST(message AS BLOB))), 0) FROM attempts WHERE task = ?1";
        size += txn.conn.query_one(sql, [head.seq], |row| row.get::<u64>(0))?;
    }
    Ok(Some(size + result_len + head.options_len + RECORD_OVERHEAD))
}

/// Deletes records. Of a task with a key, leaves what duplicate calls need.
fn prune(txn: &mut QueueTxn<'_>, records: Vec<Head>) -> JobResult<()> {
    for head in records {
        if head.keyed {
            let payload = format!("{PRUNED}{:016x}\"", txn.hash_of(head.seq)?.unwrap_or_default()).into_bytes();
            let sql = "UPDATE tasks SET payload = ?2, result = iif(length(result) > ?3, ?4, result), prunable = ?5
                       WHERE seq = ?1";
            txn.conn.execute(sql, params![head.seq, payload, SMALL_PAYLOAD, PRUNED_RESULT, NOT_PRUNABLE])?;
            txn.delete_reports(head.seq, head.flags - TaskFlags::STEP)?;
        } else {
            txn.delete(&head)?;
        }
    }
    Ok(())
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
        queue_txn.uncount_record(&record);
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
        " FROM tasks WHERE queue = :queue AND status = :status AND key >= :from AND prunable > 0
          AND NOT (finished_at > :new_after AND finished_at <= :now) ORDER BY key, seq LIMIT :count"
    );

    // The index has the records of each status in order.
    let mut records = Vec::new();
    for status in STATUSES {
        let params = named_params! {
            ":queue": txn.queue.id,
            ":status": status,
            ":from": txn.queue.state.prune_from,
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
    /// Counts the record of a task that is ending, and returns the value for its column `prunable`.
    pub(super) fn count_record(&mut self, head: &Head, end: &TaskEnd<'_>, delete_at: i64) -> JobResult<i64> {
        let Some(size) = prunable_size(self, head, end)? else { return Ok(NOT_PRUNABLE) };
        self.queue.state.retained += size;
        self.queue.state.prune_from = self.queue.state.prune_from.min(delete_at);
        Ok(sql_int(size))
    }

    /// Stops counting the record of a finished task that is about to be pruned, deleted or requeued.
    pub(super) fn uncount_record(&mut self, head: &Head) {
        self.queue.state.retained = self.queue.state.retained.saturating_sub(head.prunable);
    }

    /// Returns true if the payload of a task was pruned.
    pub(super) fn is_pruned(&self, seq: i64) -> JobResult<bool> {
        let sql = "SELECT status FROM tasks WHERE seq = ?1 AND substr(payload, 1, length(?2)) = ?2";
        let status = self.conn.query_optional(sql, params![seq, PRUNED.as_bytes()], |row| row.get(0))?;
        Ok(status.is_some_and(|status| STATUSES.contains(&status)))
    }
}
