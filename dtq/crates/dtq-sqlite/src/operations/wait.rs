//! `wait`: waits until a queue may have tasks to claim.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::store::{ClaimKind, Result, WaitRequest, WorkQuery};
use dtq_core::types::{QueueName, Status, Timestamp};
use tokio::time::Instant;

use super::claim::RECLAIM_INTERVAL;
use super::{resumptions, suspects};
use crate::SqliteStore;
use crate::errors::JobResult;
use crate::limits::eligible::TaskLimits;
use crate::task_format::PARKED;
use crate::transaction::View;
use crate::transaction::queue_row::Queue;
use crate::waiters::WakeReason;

impl SqliteStore {
    /// Returns the queues that have something to claim, as soon as there is one: a ready task or a due task.
    ///
    /// An expired lease does not count. The caller may not be allowed to reclaim it yet, and would then never wait.
    pub(super) async fn wait_for_work(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        let _watcher = self.shared.waiters.watch();
        let deadline = Deadline::after(wait.timeout);
        let wait = Arc::new(wait);
        loop {
            // Registered before the query, so that a later commit wakes this call.
            let listener = match wait.kind {
                ClaimKind::Tasks => self.shared.waiters.listen(&wait.queues),
                ClaimKind::Resumptions => self.shared.waiters.listen_for_resumptions(&wait.queues),
            };
            let clock_change = self.shared.clock.next_change();
            self.database.watch_other_processes();
            let request = wait.clone();
            let times = self.read("wait", move |view| times_until_work(view, &request)).await?;
            let with_work = wait.queues.iter().zip(&times).filter(|(_, time)| **time == Some(Duration::ZERO));
            let with_work: Vec<_> = with_work.map(|(queue, _)| queue.clone()).collect();
            if !with_work.is_empty() || deadline.passed() {
                return Ok(with_work);
            }

            let woken = async {
                tokio::select! {
                    biased;
                    reason = listener.notified() => reason,
                    () = clock_change => WakeReason::Change,
                }
            };
            if let Some(WakeReason::Task(position)) = deadline.wait_for(woken, times.into_iter().flatten().min()).await
            {
                return self.deliver_notification(vec![wait.queues[position].clone()]).await;
            }
        }
    }
}

/// Returns for each queue the time until a claim has work. Unlike a wait, this includes the checks for dead workers and
/// suspects, because the caller may not have claimed from the queue lately.
pub(super) fn next_work(view: &View<'_>, query: &WorkQuery) -> JobResult<Vec<Option<Duration>>> {
    let of_queue = |name| {
        let Some(queue) = Queue::load(view.conn, name)? else { return Ok(None) };
        let needs_checks = query.kind == ClaimKind::Tasks
            && !queue.paused
            && (queue.running() > 0 || suspects::any_queued(view.conn, &queue)?);
        let until_work = time_until_work(view, &queue, query.kind, &query.unknown)?;
        if !needs_checks {
            return Ok(until_work);
        }
        let lease_end = queue.first_key(view.conn, Status::Running)?.map(Timestamp::from_millis);
        let until_lease_end = lease_end.map(|end| end.since(view.now));
        Ok(until_work.into_iter().chain(until_lease_end).chain([RECLAIM_INTERVAL]).min())
    };
    query.queues.iter().map(of_queue).collect()
}

/// Returns for each queue of a wait the time until it has something to claim.
fn times_until_work(view: &View<'_>, wait: &WaitRequest) -> JobResult<Vec<Option<Duration>>> {
    let of_queue = |name| match Queue::load(view.conn, name)? {
        Some(queue) => time_until_work(view, &queue, wait.kind, &wait.unknown),
        None => Ok(None),
    };
    wait.queues.iter().map(of_queue).collect()
}

fn time_until_work(view: &View<'_>, queue: &Queue, kind: ClaimKind, unknown: &[String]) -> JobResult<Option<Duration>> {
    let first = match kind {
        ClaimKind::Tasks => next_task_work(view, queue, unknown)?,
        ClaimKind::Resumptions => resumptions::next_work(view.conn, queue)?,
    };
    Ok(first.map(|first| Timestamp::from_millis(first).since(view.now)))
}

/// Returns when a task may start, or a task or schedule is due.
fn next_task_work(view: &View<'_>, queue: &Queue, unknown: &[String]) -> JobResult<Option<i64>> {
    if queue.paused {
        return Ok(None);
    }
    if queue.state.written_at > view.now || queue.state.restart_after.is_some() {
        // The clock was set back, so a claim must restart the waits.
        return Ok(Some(0));
    }
    let start = next_start(view, queue, unknown)?;
    let due = queue.first_due(view.conn)?;
    Ok([queue.state.schedules_at, start, due].into_iter().flatten().min())
}

/// Returns when a ready task may start on a worker that does not know the names `unknown`.
fn next_start(view: &View<'_>, queue: &Queue, unknown: &[String]) -> JobResult<Option<i64>> {
    if queue.state.counts.queued == 0 || queue.free_permits() == Some(0) {
        return Ok(None);
    }
    let by_rate = queue.next_start_by_rate(view.conn, view.now)?.unwrap_or_default();
    if queue.has_queued(view.conn, 0..=PARKED - 1)? {
        return Ok(Some(by_rate.as_millis()));
    }
    if !queue.state.by_name {
        return Ok(None);
    }
    let limits = TaskLimits::load(view.conn, view.now, queue)?;
    let next_start = limits.next_start(view.conn, &|name| unknown.iter().any(|other| other == name))?;
    Ok(next_start.map(|time| time.max(by_rate).as_millis()))
}

/// The deadline of a waiting call, by tokio's clock, so that tests can pause it.
pub(super) struct Deadline {
    since: Instant,
    timeout: Duration,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Self {
        Self { since: Instant::now(), timeout }
    }

    pub(super) fn passed(&self) -> bool {
        self.since.elapsed() >= self.timeout
    }

    /// Waits for `notified` until the deadline, or for `at_most`. Returns `None` if the time has passed.
    pub(super) async fn wait_for<T>(&self, notified: impl Future<Output = T>, at_most: Option<Duration>) -> Option<T> {
        let left = self.timeout.saturating_sub(self.since.elapsed());
        let sleep = at_most.map_or(left, |at_most| at_most.min(left));
        tokio::time::timeout(sleep, notified).await.ok()
    }
}
