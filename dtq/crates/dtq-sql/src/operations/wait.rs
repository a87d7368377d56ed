//! `wait`: waits until a queue may have tasks to claim.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::internal::simulation;
use dtq_core::store::{ClaimKind, Result, WaitRequest, WorkQuery};
use dtq_core::types::{QueueName, Status, Timestamp};
use rusqlite::{OptionalExtension, Row};
use tokio::time::Instant;

use super::claim::RECLAIM_INTERVAL;
use super::{order, resumptions, suspects};
use crate::SqliteStore;
use crate::engine::reader::View;
use crate::engine::waiters::WakeReason;
use crate::errors::JobResult;
use crate::limit_format::rate_at;
use crate::limits::eligible::TaskLimits;
use crate::task_format::{PARKED, status_code};

impl SqliteStore {
    /// Returns the queues that have something to claim, as soon as there is one: a ready task or a due task.
    ///
    /// An expired lease does not count. The caller may not be allowed to reclaim it yet, and would then never wait.
    pub(super) async fn wait_for_work(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        let _watcher = self.watch();
        let deadline = Deadline::after(wait.timeout);
        let wait = Arc::new(wait);
        loop {
            // Registered before the query, so that a later commit wakes this call.
            let listener = match wait.kind {
                ClaimKind::Tasks => self.inner.waiters.listen(&wait.queues),
                ClaimKind::Resumptions => self.inner.waiters.listen_for_resumptions(&wait.queues),
            };
            let clock_step = self.inner.options.clock.next_step();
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
                    () = clock_step => WakeReason::Change,
                }
            };
            if let Some(WakeReason::Task(position)) = deadline.wait_for(woken, times.into_iter().flatten().min()).await
            {
                if simulation::is_active() {
                    // The notification must cross the simulated network, like any other reply.
                    self.read("wait", |_| Ok(())).await?;
                }
                return Ok(vec![wait.queues[position].clone()]);
            }
        }
    }
}

/// Returns for each queue the time until a claim has work. Unlike a wait, this includes the checks for dead workers and suspects,
/// because the caller may not have claimed from the queue lately.
pub(super) fn next_work(view: &View<'_>, query: &WorkQuery) -> JobResult<Vec<Option<Duration>>> {
    let of_queue = |queue| {
        let Some(state) = QueueState::read(view, queue)? else { return Ok(None) };
        let needs_checks = query.kind == ClaimKind::Tasks
            && !state.paused
            && (state.has_running || suspects::any_waiting(view.conn, state.id)?);
        let until_work = state.time_until_work(view, query.kind, &query.unknown)?;
        if !needs_checks {
            return Ok(until_work);
        }
        let lease_end = first_key(view, state.id, Status::Running)?.map(Timestamp::from_millis);
        let until_lease_end = lease_end.map(|end| end.since(view.now));
        Ok(until_work.into_iter().chain(until_lease_end).chain([RECLAIM_INTERVAL]).min())
    };
    query.queues.iter().map(of_queue).collect()
}

/// Returns for each queue of a wait the time until it has something to claim.
fn times_until_work(view: &View<'_>, wait: &WaitRequest) -> JobResult<Vec<Option<Duration>>> {
    let of_queue = |queue| match QueueState::read(view, queue)? {
        Some(state) => state.time_until_work(view, wait.kind, &wait.unknown),
        None => Ok(None),
    };
    wait.queues.iter().map(of_queue).collect()
}

/// The state of a queue that determines whether a task may start.
struct QueueState {
    id: i64,
    paused: bool,
    has_running: bool,
    has_waiting: bool,
    /// True if the concurrency limit is reached.
    exhausted: bool,
    by_name: bool,
    /// When the rate permits the next start.
    starts_at: Timestamp,
    /// When a schedule of the queue must be checked next.
    schedules_at: Option<i64>,
}

impl QueueState {
    /// Returns `None` if the queue has no unfinished tasks and no schedules.
    fn read(view: &View<'_>, queue: &QueueName) -> JobResult<Option<Self>> {
        let sql =
            "SELECT id, paused_at IS NOT NULL, coalesce(running - resuming >= concurrency, 0), by_name, schedules_at, rate, tat,
                   running > 0, waiting > 0 FROM queues
                   WHERE name = ?1 AND (queued + running + delayed + retrying + waiting > 0 OR schedules_at IS NOT NULL)";
        let read = |row: &Row<'_>| {
            let id = row.get(0)?;
            let paused = row.get(1)?;
            let exhausted = row.get(2)?;
            let by_name = row.get(3)?;
            let rate = rate_at(row, 5)?;
            let tat = row.get(6)?;
            let starts_at = rate.map(|rate| rate.next_start(tat, view.now)).unwrap_or_default();
            Ok(Self {
                id,
                paused,
                has_running: row.get(7)?,
                has_waiting: row.get(8)?,
                exhausted,
                by_name,
                starts_at,
                schedules_at: row.get(4)?,
            })
        };
        Ok(view.conn.prepare_cached(sql)?.query_row([queue.as_str()], read).optional()?)
    }

    fn time_until_work(&self, view: &View<'_>, kind: ClaimKind, unknown: &[String]) -> JobResult<Option<Duration>> {
        let first = match kind {
            ClaimKind::Tasks => self.next_work(view, unknown)?,
            ClaimKind::Resumptions => resumptions::next_work(view.conn, self.id, self.paused)?,
        };
        Ok(first.map(|first| Timestamp::from_millis(first).since(view.now)))
    }

    /// Returns when a task may start, a task or schedule is due, or the hold of a group ends.
    fn next_work(&self, view: &View<'_>, unknown: &[String]) -> JobResult<Option<i64>> {
        if self.paused {
            return Ok(None);
        }
        let mut first = self.schedules_at.into_iter().chain(self.next_start(view, unknown)?).min();
        for status in [Status::Delayed, Status::Retrying, Status::Waiting] {
            first = first.into_iter().chain(first_key(view, self.id, status)?).min();
        }
        if self.has_waiting {
            first = first.into_iter().chain(order::first_hold_end(view.conn, self.id)?).min();
        }
        Ok(first)
    }

    /// Returns when a ready task may start on a worker that does not know the names `unknown`.
    fn next_start(&self, view: &View<'_>, unknown: &[String]) -> JobResult<Option<i64>> {
        if self.exhausted {
            return Ok(None);
        }
        if first_key(view, self.id, Status::Queued)?.is_some_and(|key| key < PARKED) {
            return Ok(Some(self.starts_at.as_millis()));
        }
        if !self.by_name {
            return Ok(None);
        }
        let limits = TaskLimits::load(view.conn, view.now, self.id)?;
        let next_start = limits.next_start(view.conn, &|name| unknown.iter().any(|other| other == name))?;
        Ok(next_start.map(|time| time.max(self.starts_at).as_millis()))
    }
}

fn first_key(view: &View<'_>, queue: i64, status: Status) -> JobResult<Option<i64>> {
    let sql = "SELECT min(key) FROM tasks WHERE queue = ?1 AND status = ?2";
    Ok(view.conn.prepare_cached(sql)?.query_row([queue, status_code(status)], |row| row.get(0))?)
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
