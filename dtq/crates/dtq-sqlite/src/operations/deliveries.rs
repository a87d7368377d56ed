//! The deliveries of one claim.

use std::ops::RangeInclusive;

use dtq_core::store::{BATCH, Claim, LostAttempt};
use dtq_core::types::{Delivery, Status, Timestamp};

use super::transitions::RunningState;
use super::workers;
use crate::database::job::MAX_BYTES;
use crate::errors::JobResult;
use crate::limits::parked::Candidate;
use crate::task_format::{Body, Grant, Head, delivery, head_and_body, millis, sql_int, status_code};
use crate::transaction::QueueTxn;

/// The deliveries collected for one claim.
pub(super) struct Deliveries<'a> {
    pub(super) claim: &'a Claim,
    pub(super) max: usize,
    /// The grant number that this claim's leases share. Assigned with the first grant, so that an idle claim writes
    /// nothing.
    grant: Option<i64>,
    /// The row number of the worker, read with the first grant.
    worker: Option<i64>,
    lease_until: i64,
    pub(super) deliveries: Vec<Delivery>,
    /// The size of their payloads.
    bytes: usize,
    pub(super) lost: Vec<LostAttempt>,
    pub(super) more: bool,
    /// What is left of [`Claim::quota`].
    quota_left: usize,
    pub(super) over_quota: bool,
    /// When a rate or a cooldown next lets a ready task start.
    pub(super) next_start: Option<Timestamp>,
}

impl<'a> Deliveries<'a> {
    pub(super) fn new(txn: &QueueTxn<'_>, claim: &'a Claim) -> Self {
        let lease_until = txn.now.as_millis().saturating_add(millis(claim.lease));
        let max = claim.max.min(BATCH);
        Self {
            claim,
            max,
            grant: None,
            worker: None,
            lease_until,
            deliveries: Vec::new(),
            bytes: 0,
            lost: Vec::new(),
            more: false,
            quota_left: claim.quota.as_ref().map_or(usize::MAX, |quota| quota.max),
            over_quota: false,
            next_start: None,
        }
    }

    pub(super) fn free_slots(&self) -> usize {
        if self.bytes < MAX_BYTES { self.max - self.deliveries.len() } else { 0 }
    }

    /// Records when a task that waits for a rate or a cooldown may start.
    pub(super) fn record_next_start(&mut self, time: Option<Timestamp>) {
        self.next_start = self.next_start.into_iter().chain(time).min();
    }

    fn has_quota(&self, name: &str) -> bool {
        self.claim.quota.as_ref().is_some_and(|quota| quota.names.iter().any(|other| other == name))
    }

    /// Returns true if the quota applies to this name and is used up.
    pub(super) fn exceeds_quota(&self, name: &str) -> bool {
        self.quota_left == 0 && self.has_quota(name)
    }

    /// Returns true if the worker cannot run a task with this name now.
    pub(super) fn skips(&self, name: &str) -> bool {
        self.exceeds_quota(name) || self.claim.unknown.iter().any(|other| other == name)
    }

    /// Reduces the number of free slots to what the concurrency limit and the rate of the queue permit. Returns true if
    /// there are now fewer.
    pub(super) fn limit_to(&mut self, permitted: Option<u64>) -> bool {
        let Some(permitted) = permitted else { return false };
        let permitted = usize::try_from(permitted).unwrap_or(usize::MAX);
        if permitted >= self.free_slots() {
            return false;
        }
        self.max = self.deliveries.len() + permitted;
        true
    }

    /// Starts a task under a new lease, and adds it to the deliveries.
    pub(super) fn grant(&mut self, txn: &mut QueueTxn<'_>, head: &Head, body: Body) -> JobResult<()> {
        let number = *self.grant.get_or_insert_with(|| txn.queue.next_sequence());
        let worker = match self.worker {
            Some(worker) => worker,
            None => *self.worker.insert(workers::record_activity(txn.conn, txn.now, &self.claim.worker)?),
        };

        txn.make_running(head, &RunningState { worker, grant: number, lease_until: self.lease_until })?;
        if self.has_quota(&body.name) {
            self.quota_left = self.quota_left.saturating_sub(1);
        }

        let id = head.id().in_queue(&self.claim.queue);
        let grant = Grant { worker: &self.claim.worker, number, at: txn.now };
        let payload = body.payload(txn.conn, head)?;
        self.bytes += payload.len();
        self.deliveries.push(delivery(id, head, body, payload, &grant));
        Ok(())
    }
}

/// Returns the first tasks with a status in a range of keys.
pub(super) fn first_by_status(
    txn: &QueueTxn<'_>,
    status: Status,
    keys: RangeInclusive<i64>,
    count: usize,
) -> JobResult<Vec<Candidate>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        " FROM tasks WHERE queue = ?1 AND status = ?2 AND key BETWEEN ?3 AND ?4 ORDER BY key, seq LIMIT ?5"
    );
    txn.conn.query_all(
        sql,
        [txn.queue.id, status_code(status), *keys.start(), *keys.end(), sql_int(count)],
        Candidate::read,
    )
}

/// Returns the first `count` queued tasks in a range of keys.
pub(super) fn first_queued(txn: &QueueTxn<'_>, keys: RangeInclusive<i64>, count: usize) -> JobResult<Vec<Candidate>> {
    if count == 0 || txn.queue.state.counts.queued == 0 {
        return Ok(Vec::new());
    }
    first_by_status(txn, Status::Queued, keys, count)
}
