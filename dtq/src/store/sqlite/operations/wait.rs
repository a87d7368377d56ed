//! `wait`: waits until a queue may have tasks to claim.

use std::future::Future;
use std::time::Duration;

use rusqlite::{OptionalExtension, Row};
use tokio::time::Instant;

use super::resumptions;
use crate::internal::clock::Clock;
use crate::store::sqlite::SqliteStore;
use crate::store::sqlite::engine::reader::View;
use crate::store::sqlite::engine::waiters::WakeReason;
use crate::store::sqlite::errors::JobResult;
use crate::store::sqlite::limit_format::rate_at;
use crate::store::sqlite::limits::eligible::TaskLimits;
use crate::store::sqlite::task_format::{PARKED, status_code};
use crate::store::{ClaimKind, Result, WaitRequest};
use crate::types::{QueueName, Status, Timestamp};

/// How often to check a clock that a test sets by hand, because it sends no notification.
const MANUAL_CLOCK_POLL: Duration = Duration::from_millis(5);

impl SqliteStore {
    /// Returns as soon as one of the queues has something to claim: a ready task, a due task or an expired lease.
    pub(super) async fn wait_for_work(&self, wait: WaitRequest) -> Result<()> {
        let _watcher = self.watch();
        let deadline = Deadline::after(wait.timeout);
        loop {
            // Registered before the query, so that a later commit wakes this call.
            let listener = match wait.kind {
                ClaimKind::Tasks => self.inner.waiters.listen(&wait.queues),
                ClaimKind::Resumptions => self.inner.waiters.listen_for_resumptions(&wait.queues),
            };
            let wait = wait.clone();
            let Some(sleep) = self.read("wait", move |view| time_until_work(view, &wait)).await? else {
                return Ok(());
            };
            if deadline.passed() {
                return Ok(());
            }
            let clock_poll = matches!(self.inner.options.clock, Clock::Manual(_)).then_some(MANUAL_CLOCK_POLL);
            let woken = deadline.wait_for(listener.notified(), sleep.into_iter().chain(clock_poll).min()).await;
            if woken == Some(WakeReason::Task) {
                return Ok(());
            }
        }
    }
}

/// Returns `None` if there is something to claim, or else the time until the next task or schedule is due.
fn time_until_work(view: &View<'_>, wait: &WaitRequest) -> JobResult<Option<Option<Duration>>> {
    let mut next: Option<i64> = None;
    for state in wait.queues.iter().filter_map(|queue| QueueState::read(view, queue).transpose()) {
        let state = state?;
        let first = match wait.kind {
            ClaimKind::Tasks => state.next_work(view, &wait.unknown)?,
            ClaimKind::Resumptions => resumptions::next_work(view.conn, state.id, state.paused)?,
        };
        if first.is_some_and(|time| time <= view.now.as_millis()) {
            return Ok(None);
        }
        next = next.into_iter().chain(first).min();
    }
    Ok(Some(next.map(|next| Timestamp::from_millis(next).since(view.now))))
}

/// The state of a queue that determines whether a task may start.
struct QueueState {
    id: i64,
    paused: bool,
    /// True if the concurrency limit is reached.
    exhausted: bool,
    by_name: bool,
    /// When the rate permits the next start.
    starts_at: Timestamp,
    /// When a schedule of the queue must be checked next.
    schedules_at: Option<i64>,
}

impl QueueState {
    /// Returns `None` if the queue does not exist.
    fn read(view: &View<'_>, queue: &QueueName) -> JobResult<Option<Self>> {
        let sql =
            "SELECT id, paused_at IS NOT NULL, coalesce(running - resuming >= concurrency, 0), by_name, schedules_at, rate, tat
                   FROM queues WHERE name = ?1";
        let read = |row: &Row<'_>| {
            let id = row.get(0)?;
            let paused = row.get(1)?;
            let exhausted = row.get(2)?;
            let by_name = row.get(3)?;
            let rate = rate_at(row, 5)?;
            let tat = row.get(6)?;
            let starts_at = rate.map(|rate| rate.next_start(tat, view.now)).unwrap_or_default();
            Ok(Self { id, paused, exhausted, by_name, starts_at, schedules_at: row.get(4)? })
        };
        Ok(view.conn.prepare_cached(sql)?.query_row([queue.as_str()], read).optional()?)
    }

    /// Returns when a task may start, a task or schedule is due, or a lease ends.
    fn next_work(&self, view: &View<'_>, unknown: &[String]) -> JobResult<Option<i64>> {
        if self.paused {
            return Ok(None);
        }
        let mut first = self.schedules_at.into_iter().chain(self.next_start(view, unknown)?).min();
        for status in [Status::Delayed, Status::Retrying, Status::Waiting, Status::Running] {
            first = first.into_iter().chain(first_key(view, self.id, status)?).min();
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
        let limits = TaskLimits::load(view.conn, view.now, self.id, unknown)?;
        Ok(limits.next_start().map(|time| time.max(self.starts_at).as_millis()))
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
