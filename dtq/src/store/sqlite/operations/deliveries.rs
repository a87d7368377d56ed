//! The deliveries of one claim, and the queries that select tasks for it.

use rusqlite::Params;

use super::transitions::TaskEnd;
use super::workers;
use crate::store::sqlite::engine::transaction::Step;
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::limits;
use crate::store::sqlite::task_format::{
    Body, Grant, Head, OPEN, PARKED, delivery, head_and_body, millis, status_code,
};
use crate::store::{BATCH, Claim, LostAttempt};
use crate::types::{Delivery, EventKind, Status, Timestamp};

/// The deliveries collected for one claim.
pub(crate) struct Deliveries<'a> {
    pub(crate) claim: &'a Claim,
    pub(crate) max: usize,
    /// The number of this claim's grants. Assigned with the first grant, so that an idle claim writes nothing.
    grant: Option<i64>,
    /// The row number of the worker, read with the first grant.
    worker: Option<i64>,
    lease_until: i64,
    pub(crate) deliveries: Vec<Delivery>,
    pub(crate) lost: Vec<LostAttempt>,
    pub(crate) more: bool,
    /// How many more plain functions the claim may deliver.
    threads: usize,
    pub(crate) needs_threads: bool,
    /// When the next ready task may start that waits for a rate or is held.
    pub(crate) next_start: Option<Timestamp>,
}

impl<'a> Deliveries<'a> {
    pub(crate) fn new(step: &Step<'_>, claim: &'a Claim) -> Self {
        let lease_until = step.now.as_millis().saturating_add(millis(claim.lease));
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
            threads: claim.functions.as_ref().map_or(usize::MAX, |functions| functions.threads),
            needs_threads: false,
            next_start: None,
        }
    }

    pub(crate) fn free_slots(&self) -> usize {
        self.max - self.deliveries.len()
    }

    /// Records when a task that waits for a rate or is held may start.
    pub(crate) fn record_start(&mut self, time: Option<Timestamp>) {
        self.next_start = self.next_start.into_iter().chain(time).min();
    }

    fn is_function(&self, name: &str) -> bool {
        self.claim.functions.as_ref().is_some_and(|functions| functions.names.iter().any(|function| function == name))
    }

    /// Returns true if the tasks with this name are plain functions, and the worker has no thread left for them.
    pub(crate) fn lacks_thread(&self, name: &str) -> bool {
        self.threads == 0 && self.is_function(name)
    }

    /// Reduces the number of free slots to what the concurrency limit and the rate of the queue permit. Returns true if that reduced it.
    pub(crate) fn limit_to(&mut self, left: Option<u64>) -> bool {
        let Some(left) = left.and_then(|left| usize::try_from(left).ok()).filter(|&left| left < self.free_slots())
        else {
            return false;
        };
        self.max = self.deliveries.len() + left;
        true
    }

    /// Claims ready tasks until the claim is full. Expires up to [`BATCH`] tasks on the way.
    pub(crate) fn take_ready(&mut self, step: &mut Step<'_>) -> Outcome<()> {
        let mut expiring = BATCH;
        loop {
            // One more than fits, to find out whether more tasks are ready.
            let wanted = self.free_slots() + 1;
            let ready = agenda(step, Status::Queued, PARKED - 1, wanted)?;
            let (last, expired_before) = (ready.len() < wanted, expiring);
            for (head, body) in ready {
                if head.expired(step.now) && expiring > 0 {
                    expiring -= 1;
                    step.finish(&head, &TaskEnd::by_store(&head, Status::Expired, None))?;
                } else if self.free_slots() == 0 || head.expired(step.now) {
                    self.more = true;
                    return Ok(());
                } else if self.lacks_thread(&body.name) {
                    return limits::take_ready(step, self);
                } else {
                    self.grant(step, &head, body)?;
                }
            }
            if last || expiring == expired_before {
                return Ok(());
            }
        }
    }

    pub(crate) fn grant(&mut self, step: &mut Step<'_>, head: &Head, body: Body) -> Outcome<()> {
        let number = *self.grant.get_or_insert_with(|| step.queue.next_turn());
        let worker = match self.worker {
            Some(worker) => worker,
            None => *self.worker.insert(workers::alive(
                step.conn,
                step.now,
                &self.claim.worker,
                self.claim.heartbeat_timeout,
            )?),
        };
        let sql = "UPDATE tasks SET status = ?2, key = ?3, token = ?4, settled = ?5, started_at = ?6, worker = ?7
                   WHERE seq = ?1";
        let (running, at) = (status_code(Status::Running), step.now);
        step.prepare(sql)?.execute([head.seq, running, self.lease_until, number, OPEN, at.as_millis(), worker])?;
        step.unpark(head)?;
        step.release_at_start(head)?;
        // A redelivered task keeps its attempt.
        if head.status != Status::Running {
            step.queue.moved(Some(head.status), Status::Running);
            step.queue.event(EventKind::Started, head.attempt, head.id());
        }
        if self.is_function(&body.name) {
            self.threads = self.threads.saturating_sub(1);
        }
        let id = head.id().in_queue(&self.claim.queue);
        let grant = Grant { worker: &self.claim.worker, number, at };
        self.deliveries.push(delivery(id, head, body, &grant));
        Ok(())
    }
}

/// Returns the first tasks with a status, up to a key.
pub(crate) fn agenda(step: &Step<'_>, status: Status, key: i64, count: usize) -> Outcome<Vec<(Head, Body)>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        " FROM tasks WHERE queue = ?1 AND status = ?2 AND key <= ?3 ORDER BY key LIMIT ?4"
    );
    let params = [step.queue.id, status_code(status), key, limit(count)];
    tasks(step, sql, params)
}

/// Runs a query that selects the columns of [`head_and_body!`].
pub(crate) fn tasks(step: &Step<'_>, sql: &str, params: impl Params) -> Outcome<Vec<(Head, Body)>> {
    let read = |row: &rusqlite::Row<'_>| Ok((Head::read(row)?, Body::read(row)?));
    Ok(step.prepare(sql)?.query_map(params, read)?.collect::<rusqlite::Result<_>>()?)
}

pub(crate) fn limit(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
