//! `prune`: deletes the records of succeeded tasks before their retention ends. The row of each queue has their total size,
//! and a key that no such record precedes. A scan starts there, because many records that may not be pruned can come first.

use std::hash::Hasher;
use std::time::Duration;

use fnv::FnvHasher;
use rusqlite::{OptionalExtension, Row, params};

use super::deliveries::limit;
use crate::store::sqlite::engine::transaction::{Step, Txn};
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::task_format::{Keyed, StoredReports, status_code};
use crate::store::{PruneReport, PruneRequest, RECORD_OVERHEAD, SMALL_PAYLOAD};
use crate::types::{AuditAction, Status};

/// The number of tasks and of bytes after which a call stops.
const MAX_TASKS: usize = 1024;
const MOST_BYTES: u64 = 4 << 20;

/// The start of a payload that was pruned.
const PRUNED: &str = "\"pruned:";

/// Selects the records that may be pruned, as [`Prunable::read`] expects them. `?1` is the code of `succeeded`, and `?2` is
/// [`SMALL_PAYLOAD`].
macro_rules! select_prunable {
    ($rest:literal) => {
        concat!(
            "SELECT seq, key, keyed, noted, length(payload), ifnull(length(result), 0) FROM tasks
             WHERE status = ?1 AND requeues = 0 AND (keyed = 0 OR length(payload) > ?2) AND ",
            $rest
        )
    };
}

struct Prunable {
    seq: i64,
    /// The end of its retention.
    key: i64,
    keyed: Keyed,
    noted: StoredReports,
    /// The bytes that pruning it frees.
    size: u64,
}

impl Prunable {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        let (keyed, payload, result) = (Keyed::read(row.get(2)?), row.get::<_, u32>(4)?, row.get::<_, u32>(5)?);
        let size = u64::from(payload) + if keyed == Keyed::No { u64::from(result) + RECORD_OVERHEAD } else { 0 };
        Ok(Self { seq: row.get(0)?, key: row.get(1)?, keyed, noted: StoredReports::read(row.get(3)?), size })
    }

    /// Deletes the record. If the task has a key, deletes only its payload.
    fn prune(&self, step: &mut Step<'_>) -> Outcome<()> {
        step.queue.set_retained(step.queue.retained().saturating_sub(self.size));
        if self.keyed == Keyed::No {
            return step.delete(self.seq, true, self.keyed, self.noted);
        }
        let payload: Vec<u8> =
            step.prepare("SELECT payload FROM tasks WHERE seq = ?1")?.query_row([self.seq], |row| row.get(0))?;
        step.prepare("UPDATE tasks SET payload = ?2 WHERE seq = ?1")?
            .execute(params![self.seq, pruned_payload(&payload)])?;
        Ok(())
    }
}

/// Returns what replaces a payload that is pruned: a JSON string with its 64-bit FNV-1a hash.
pub(super) fn pruned_payload(payload: &[u8]) -> Vec<u8> {
    let mut hash = FnvHasher::default();
    hash.write(payload);
    format!("{PRUNED}{:016x}\"", hash.finish()).into_bytes()
}

pub(super) fn run(txn: &mut Txn<'_>, request: &PruneRequest) -> Outcome<PruneReport> {
    let Some(mut step) = txn.step(&request.queue)? else { return Ok(PruneReport::default()) };
    let before = step.queue.retained();
    if before <= request.keep {
        return Ok(PruneReport { kept_bytes: before, ..PruneReport::default() });
    }

    let mut tasks = 0;
    for record in next_records(&step, request.min_age, MAX_TASKS)? {
        if step.queue.retained() <= request.keep || before - step.queue.retained() >= MOST_BYTES {
            break;
        }
        record.prune(&mut step)?;
        tasks += usize::from(record.key > step.now.as_millis());
    }

    match next_records(&step, Duration::ZERO, 1)?.first() {
        Some(first) => step.queue.set_prune_from(first.key),
        // This also corrects the size if another program has deleted records.
        None => step.queue.set_retained(0),
    }

    if let Some(by) = request.by.as_ref().filter(|_| tasks > 0) {
        step.audit(AuditAction::Prune, &request.description(), tasks, by)?;
    }
    let kept = step.queue.retained();
    Ok(PruneReport { tasks: tasks as u64, freed_bytes: before - kept, kept_bytes: kept })
}

/// Returns up to `count` records that are at least `min_age` old, starting with those that expire soonest.
fn next_records(step: &Step<'_>, min_age: Duration, count: usize) -> Outcome<Vec<Prunable>> {
    let sql = select_prunable!(
        "queue = ?3 AND key >= ?4 AND NOT (finished_at > ?5 AND finished_at <= ?6) ORDER BY key LIMIT ?7"
    );
    let (queue, from) = (step.queue.id, step.queue.prune_from());
    let (new_after, now) = (step.now.minus(min_age).as_millis(), step.now.as_millis());
    let params = params![status_code(Status::Succeeded), SMALL_PAYLOAD, queue, from, new_after, now, limit(count)];
    Ok(step.prepare(sql)?.query_map(params, Prunable::read)?.collect::<rusqlite::Result<_>>()?)
}

impl Step<'_> {
    /// Counts the record of a task that has just succeeded, if it may be pruned. `key` is the end of its retention.
    pub(super) fn count_record(&mut self, seq: i64, key: i64) -> Outcome<()> {
        let size = self.prunable_size(seq)?;
        if size > 0 {
            self.queue.set_retained(self.queue.retained() + size);
            self.queue.set_prune_from(self.queue.prune_from().min(key));
        }
        Ok(())
    }

    /// Stops counting the record of a succeeded task that is about to be deleted or requeued.
    pub(super) fn uncount_record(&mut self, seq: i64) -> Outcome<()> {
        let size = self.prunable_size(seq)?;
        self.queue.set_retained(self.queue.retained().saturating_sub(size));
        Ok(())
    }

    fn prunable_size(&self, seq: i64) -> Outcome<u64> {
        let params = params![status_code(Status::Succeeded), SMALL_PAYLOAD, seq];
        let record = self.prepare(select_prunable!("seq = ?3"))?.query_row(params, Prunable::read).optional()?;
        Ok(record.map_or(0, |record| record.size))
    }

    /// Returns true if the payload of a task was pruned.
    pub(super) fn is_pruned(&self, seq: i64) -> Outcome<bool> {
        let sql = "SELECT 1 FROM tasks WHERE seq = ?1 AND status = ?2 AND substr(payload, 1, length(?3)) = ?3";
        Ok(self.prepare(sql)?.exists(params![seq, status_code(Status::Succeeded), PRUNED.as_bytes()])?)
    }
}
