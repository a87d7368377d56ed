//! The deliveries of one claim, and the queries that select tasks for it.

use dtq_core::store::{BATCH, Claim, LostAttempt};
use dtq_core::types::{Delivery, EventKind, Status, Timestamp};
use rusqlite::{Params, Row};

use super::transitions::TaskEnd;
use super::workers;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::limits::eligible::TaskLimits;
use crate::task_format::{
    Body, Grant, Head, OPEN, PARKED, delivery, head_and_body, is_invalid_text, millis, sql_limit, status_code,
};

/// How many ready tasks a claim parks at most in a queue with groups.
const MAX_READ_AHEAD: usize = 8 * BATCH;

/// The deliveries collected for one claim.
pub(super) struct Deliveries<'a> {
    pub(super) claim: &'a Claim,
    pub(super) max: usize,
    /// The number of this claim's grants. Assigned with the first grant, so that an idle claim writes nothing.
    grant: Option<i64>,
    /// The row number of the worker, read with the first grant.
    worker: Option<i64>,
    lease_until: i64,
    pub(super) deliveries: Vec<Delivery>,
    pub(super) lost: Vec<LostAttempt>,
    pub(super) more: bool,
    /// What is left of [`Claim::quota`].
    quota_left: usize,
    pub(super) over_quota: bool,
    /// When the next ready task may start that waits for a rate or is held.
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
            lost: Vec::new(),
            more: false,
            quota_left: claim.quota.as_ref().map_or(usize::MAX, |quota| quota.max),
            over_quota: false,
            next_start: None,
        }
    }

    pub(super) fn free_slots(&self) -> usize {
        self.max - self.deliveries.len()
    }

    /// Records when a task that waits for a rate or is held may start.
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

    /// Reduces the number of free slots to what the concurrency limit and the rate of the queue permit. Returns true if that reduced it.
    pub(super) fn limit_to(&mut self, left: Option<u64>) -> bool {
        let Some(left) = left.and_then(|left| usize::try_from(left).ok()).filter(|&left| left < self.free_slots())
        else {
            return false;
        };
        self.max = self.deliveries.len() + left;
        true
    }

    /// Claims ready tasks until the claim is full. Ends up to [`BATCH`] expired or damaged tasks on the way.
    pub(super) fn take_ready(&mut self, txn: &mut QueueTxn<'_>) -> JobResult<()> {
        let mut ending = BATCH;
        loop {
            // One more than fits, to find out whether more tasks are ready.
            let wanted = self.free_slots() + 1;
            let ready = first_by_status(txn, Status::Queued, PARKED - 1, wanted)?;
            let ending_before = ending;
            for (head, body) in ready {
                let end = TaskEnd::before_start(&head, &body, txn.now);
                if let Some(end) = end.as_ref().filter(|_| ending > 0) {
                    ending -= 1;
                    txn.finish(&head, end)?;
                } else if self.free_slots() == 0 || end.is_some() {
                    self.more = true;
                    return Ok(());
                } else if self.exceeds_quota(&body.name) {
                    return self.take_within_limits(txn);
                } else {
                    self.grant(txn, &head, body)?;
                }
            }
            // A task that ends can make the next one of its ordered group ready.
            if ending == ending_before {
                return Ok(());
            }
        }
    }

    /// Claims ready tasks in order until the claim is full, within the limits of their names and groups. Parks or expires up
    /// to [`BATCH`] tasks on the way.
    pub(super) fn take_within_limits(&mut self, txn: &mut QueueTxn<'_>) -> JobResult<()> {
        if txn.update_rotation()? && self.free_slots() > 0 && !park_ready(txn)? {
            self.more = true;
            return Ok(());
        }

        let mut limits = TaskLimits::load(txn.conn, txn.now, txn.queue.id, &self.claim.unknown)?;
        let mut skips = BATCH;
        loop {
            self.over_quota = limits.skip_names(|name| self.exceeds_quota(name));
            let Some((head, body)) = next_task(txn, &limits)? else { break };
            if self.free_slots() == 0 || skips == 0 {
                self.more = true;
                return Ok(());
            }
            if !self.try_start(txn, &mut limits, &head, body)? {
                skips -= 1;
            }
        }

        let next_start = limits.next_start();
        self.record_next_start(next_start);
        if next_start.is_some() {
            // Waiting calls learn of the time.
            txn.queue.wakes.all();
        }
        if txn.queue.by_name && limits.are_unused() { txn.end_limits() } else { Ok(()) }
    }

    /// Starts, ends or parks a task. Returns true if it started.
    fn try_start(
        &mut self,
        txn: &mut QueueTxn<'_>,
        limits: &mut TaskLimits,
        head: &Head,
        mut body: Body,
    ) -> JobResult<bool> {
        let name = limits.name_of_candidate(head.seq).unwrap_or(&body.name).to_owned();
        if name != body.name {
            // It was parked under another name.
            body.damaged = Some("name");
        }
        let mut has_started = false;
        if let Some(end) = TaskEnd::before_start(head, &body, txn.now) {
            txn.finish(head, &end)?;
        } else if self.claim.unknown.contains(&name) || self.exceeds_quota(&name) {
            limits.add_skipped(&name);
            txn.park(head, &name)?;
            txn.add_name(&name)?;
        } else if !head.is_parked() && !limits.may_start(&name) {
            txn.park(head, &name)?;
        } else {
            let group = body.group.clone();
            self.grant(txn, head, body)?;
            limits.count_start(txn, &name, group.as_deref())?;
            has_started = true;
        }

        limits.refresh(txn.conn, &name)?;
        Ok(has_started)
    }

    /// Starts a task under a new lease, and adds it to the deliveries.
    pub(super) fn grant(&mut self, txn: &mut QueueTxn<'_>, head: &Head, body: Body) -> JobResult<()> {
        let number = *self.grant.get_or_insert_with(|| txn.queue.next_sequence());
        let worker = match self.worker {
            Some(worker) => worker,
            None => *self.worker.insert(workers::record_activity(txn.conn, txn.now, &self.claim.worker)?),
        };

        let sql = "UPDATE tasks SET status = ?2, key = ?3, token = ?4, settled = ?5, started_at = ?6, worker = ?7
                   WHERE seq = ?1";
        let running = status_code(Status::Running);
        let at = txn.now;
        txn.prepare(sql)?.execute([head.seq, running, self.lease_until, number, OPEN, at.as_millis(), worker])?;
        txn.unpark(head)?;

        // A redelivered task keeps its attempt.
        if head.status != Status::Running {
            txn.queue.count_transition(Some(head.status), Status::Running);
            txn.queue.event(EventKind::Started, head.attempt, head.id());
        }
        if self.has_quota(&body.name) {
            self.quota_left = self.quota_left.saturating_sub(1);
        }

        let id = head.id().in_queue(&self.claim.queue);
        let grant = Grant { worker: &self.claim.worker, number, at };
        self.deliveries.push(delivery(id, head, body, &grant));
        Ok(())
    }
}

/// Parks the ready tasks. Returns false if there are more than one call may park.
///
/// A task whose name or group is not UTF-8 fails instead, because no claim could read its lane.
fn park_ready(txn: &mut QueueTxn<'_>) -> JobResult<bool> {
    let sql =
        "SELECT seq, key, name, grp FROM tasks WHERE queue = ?1 AND status = ?2 AND key < ?3 ORDER BY key LIMIT ?4";
    let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?, is_invalid_text(row, 2)? || is_invalid_text(row, 3)?));
    let params = [txn.queue.id, status_code(Status::Queued), PARKED, sql_limit(MAX_READ_AHEAD)];
    let ready: Vec<(i64, i64, bool)> = txn.prepare(sql)?.query_map(params, read)?.collect::<rusqlite::Result<_>>()?;
    let Some(&(_, last_key, _)) = ready.last() else { return Ok(true) };

    let damaged: Vec<_> = ready.iter().filter(|(_, _, is_damaged)| *is_damaged).take(BATCH).collect();
    if damaged.is_empty() {
        txn.park_up_to(last_key)?;
        return Ok(ready.len() < MAX_READ_AHEAD);
    }
    for &(seq, ..) in damaged {
        if let Some((head, body)) = task_in_row(txn, seq)?
            && let Some(end) = TaskEnd::of_damaged(&head, &body)
        {
            txn.finish(&head, &end)?;
        }
    }
    Ok(false)
}

fn task_in_row(txn: &QueueTxn<'_>, seq: i64) -> JobResult<Option<(Head, Body)>> {
    Ok(tasks(txn, concat!("SELECT ", head_and_body!(), " FROM tasks WHERE seq = ?1"), [seq])?.pop())
}

/// Returns the first ready task, or an eligible parked one that comes before it.
fn next_task(txn: &QueueTxn<'_>, limits: &TaskLimits) -> JobResult<Option<(Head, Body)>> {
    let ready = first_by_status(txn, Status::Queued, PARKED - 1, 1)?.pop();
    let first_key = ready.as_ref().map_or(i64::MAX, |(head, _)| head.key);
    let Some(parked) = limits.first_eligible().filter(|parked| parked.place < first_key) else { return Ok(ready) };
    task_in_row(txn, parked.row)
}

/// Returns the first tasks with a status, up to a key.
pub(super) fn first_by_status(
    txn: &QueueTxn<'_>,
    status: Status,
    key: i64,
    count: usize,
) -> JobResult<Vec<(Head, Body)>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        " FROM tasks WHERE queue = ?1 AND status = ?2 AND key <= ?3 ORDER BY key LIMIT ?4"
    );
    let params = [txn.queue.id, status_code(status), key, sql_limit(count)];
    tasks(txn, sql, params)
}

/// Runs a query that selects the columns of [`head_and_body!`].
pub(super) fn tasks(txn: &QueueTxn<'_>, sql: &str, params: impl Params) -> JobResult<Vec<(Head, Body)>> {
    let read = |row: &Row<'_>| Ok((Head::read(row)?, Body::read(row)?));
    Ok(txn.prepare(sql)?.query_map(params, read)?.collect::<rusqlite::Result<_>>()?)
}
