//! Reads a selection of tasks from the store: one status after the other, and within a status one queue after the
//! other.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dtq_core::internal::{boxed, sorted_distinct};
use dtq_core::store::{ListOrder, MAX_SCAN, StoreError, TaskPredicate, TaskQuery};
use dtq_core::types::{ErrorKind, QueueName, QueueStats, Status, TaskSummary, Timestamp, buildable};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::Tasks;
use super::unavailable::Unavailable;

/// The order of a listing without a status filter.
const STATUS_ORDER: [Status; 10] = [
    Status::Running,
    Status::Retrying,
    Status::Queued,
    Status::Delayed,
    Status::Waiting,
    Status::DeadLettered,
    Status::Failed,
    Status::Cancelled,
    Status::Expired,
    Status::Succeeded,
];

/// A page is incomplete after this many store calls that have stopped before the end of their status.
const MAX_FULL_CALLS: usize = 25;

/// A page is incomplete after this time. Store calls that have begun still finish.
const MAX_PAGE_TIME: Duration = Duration::from_secs(5);

/// The tolerated difference between the clocks of two cluster nodes.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);

buildable!(
    /// A page of a listing: see [`Tasks::page`].
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct TaskPage {
        /// The matching tasks.
        pub tasks: Vec<TaskSummary>,
        /// The cursor of the next page, or `None` on the last page.
        pub next: Option<String>,
        /// True if the search stopped before the page was full, after about 25,000 tasks or five seconds.
        /// More tasks may match even if this page is empty: continue with `next`.
        pub incomplete: bool,
    }
);

/// The work that scans and bulk actions have done so far, for a progress display.
#[derive(Debug, Default)]
pub struct Progress {
    /// Tasks that were compared with the filter.
    pub scanned: AtomicU64,
    /// Tasks that an action has changed.
    pub changed: AtomicU64,
}

/// A listing in progress.
pub struct Scan<'a> {
    tasks: &'a Tasks,
    predicate: TaskPredicate,
    /// The statuses and queues that are left to read.
    remaining: VecDeque<(Status, QueueName)>,
    /// The store's cursor within the first of them.
    within: Option<String>,
    /// Collects the queues whose cluster node is down. Without it, such a queue is an error.
    unavailable: Option<&'a mut Unavailable>,
    /// The known counts of queues. A status without tasks needs no call.
    counts: HashMap<QueueName, QueueStats>,
    /// The order of finished tasks.
    finished_order: ListOrder,
    /// A queue whose clock is behind this time is an error.
    earliest_time: Option<Timestamp>,
}

impl<'a> Scan<'a> {
    /// Starts to list the selected tasks.
    pub async fn start(tasks: &'a Tasks, unavailable: Option<&'a mut Unavailable>) -> Result<Self, StoreError> {
        let statuses = if tasks.filter.status.is_empty() { &STATUS_ORDER[..] } else { &tasks.filter.status };
        let filter = tasks.filter.clone();
        Self::with_predicate(tasks, statuses, move |task, now| filter.matches(task, now), unavailable).await
    }

    /// Starts to list those tasks in the selected queues that have one of `statuses` and satisfy `predicate`.
    pub(super) async fn with_predicate(
        tasks: &'a Tasks,
        statuses: &[Status],
        predicate: impl Fn(&TaskSummary, Timestamp) -> bool + Send + Sync + 'static,
        mut unavailable: Option<&'a mut Unavailable>,
    ) -> Result<Self, StoreError> {
        if let Some(error) = &tasks.invalid_queue {
            return Err(error.clone().into());
        }
        let queues = match (tasks.filter.queue.as_slice(), &mut unavailable) {
            ([], Some(unavailable)) => unavailable.queues(&tasks.client).await?,
            ([], None) => tasks.client.queues().await?,
            (named, _) => named.to_vec(),
        };

        let queues = sorted_distinct(queues);
        let mut remaining = VecDeque::new();
        for (index, &status) in statuses.iter().enumerate() {
            if !statuses[..index].contains(&status) {
                remaining.extend(queues.iter().map(|queue| (status, queue.clone())));
            }
        }

        let progress = tasks.progress.clone();
        let typed_search = tasks.typed_search.clone();
        let predicate = Arc::new(move |task: &TaskSummary, now| {
            progress.scanned.fetch_add(1, Ordering::Relaxed);
            typed_search.matches(task) && predicate(task, now)
        });
        Ok(Self {
            tasks,
            predicate,
            remaining,
            within: None,
            unavailable,
            counts: HashMap::new(),
            finished_order: tasks.order,
            earliest_time: None,
        })
    }

    /// Makes the scan fail with [`StoreError::ClockBehind`] if it finds tasks in a queue whose clock has not reached
    /// `time`.
    pub(super) fn not_before(self, time: Timestamp) -> Self {
        Self { earliest_time: Some(time), ..self }
    }

    /// Returns the position at which the scan continues, or `None` at its end: the status, the queue and the store's
    /// cursor, separated by spaces.
    pub(super) fn cursor(&self) -> Option<String> {
        let (status, queue) = self.remaining.front()?;
        Some(format!("{status} {queue} {}", self.within.as_deref().unwrap_or_default()))
    }

    /// Skips to a cursor of an earlier scan. Queues may have appeared or become unavailable since.
    pub fn resume(mut self, cursor: Option<&str>) -> Result<Self, StoreError> {
        let Some(cursor) = cursor else { return Ok(self) };
        let invalid = || StoreError::InvalidCursor(cursor.to_owned());
        let mut parts = cursor.splitn(3, ' ');
        let status: Status = parts.next().and_then(|name| name.parse().ok()).ok_or_else(invalid)?;
        let queue = parts.next().and_then(|name| QueueName::new(name).ok()).ok_or_else(invalid)?;
        if self.remaining.is_empty() {
            return Ok(self);
        }

        // Drops the earlier statuses, and then the earlier queues of the cursor's status.
        let first = self.remaining.iter().position(|(other, _)| *other == status).ok_or_else(invalid)?;
        let done = self.remaining.range(first..).take_while(|(other, name)| *other == status && *name < queue).count();
        self.remaining.drain(..first + done);
        if self.remaining.front() == Some(&(status, queue)) {
            self.within = parts.next().filter(|within| !within.is_empty()).map(str::to_owned);
        }
        Ok(self)
    }

    /// Returns the next tasks, about `limit` at most, or `None` at the end. They have the same status and queue, and
    /// there may be none.
    pub(crate) fn next(&mut self, limit: usize) -> BoxFuture<'_, Result<Option<Vec<TaskSummary>>, StoreError>> {
        boxed(async move {
            let Some((status, queue)) = self.remaining.front().cloned() else { return Ok(None) };
            let read = self.read(status, &queue, limit).await;
            let read = match &mut self.unavailable {
                Some(unavailable) => unavailable.skip(&self.tasks.client, &queue, read)?,
                None => Some(read?),
            };

            let Some((tasks, within)) = read else {
                // The queue's node is down, so its other statuses are skipped too.
                self.remaining.retain(|(_, other)| *other != queue);
                self.within = None;
                return Ok(Some(Vec::new()));
            };
            if within.is_none() {
                self.remaining.pop_front();
            }
            self.within = within;
            Ok(Some(tasks))
        })
    }

    /// Makes one call to the store. Returns the tasks, and the store's cursor unless they are the last ones.
    async fn read(
        &self,
        status: Status,
        queue: &QueueName,
        limit: usize,
    ) -> Result<(Vec<TaskSummary>, Option<String>), StoreError> {
        if !self.may_have_tasks(status, queue) {
            return Ok((Vec::new(), None));
        }

        let query = TaskQuery {
            queue: queue.clone(),
            status,
            predicate: self.predicate.clone(),
            group: self.tasks.filter.group.clone(),
            name: self.tasks.filter.task.clone(),
            only_unfinished_sagas: status == Status::DeadLettered
                && self.tasks.filter.error_kind == Some(ErrorKind::Cleanup),
            order: if status.is_terminal() { self.finished_order } else { self.tasks.order },
            after: self.within.clone(),
            limit,
            max_scan: self.tasks.max_scan,
            // Only the scan of a bulk action has this time.
            is_exhaustive: self.earliest_time.is_some(),
        };
        let page = self.tasks.client.store().list(query).await?;
        let is_behind = self.earliest_time.is_some_and(|time| page.now.plus(MAX_CLOCK_SKEW) < time);
        if is_behind && !page.tasks.is_empty() {
            return Err(StoreError::ClockBehind(queue.clone()));
        }
        Ok((page.tasks, page.next))
    }

    /// Returns true unless the known counts rule out tasks with this status.
    fn may_have_tasks(&self, status: Status, queue: &QueueName) -> bool {
        self.counts.get(queue).is_none_or(|counts| counts.at_most(status) > 0)
    }

    /// Reads until the page is full, the listing ends, or the page has cost too much.
    pub async fn page(mut self, limit: usize) -> Result<TaskPage, StoreError> {
        let started = Instant::now();
        let mut tasks = Vec::new();
        let mut full_calls = 0;
        while tasks.len() < limit && full_calls < MAX_FULL_CALLS {
            let Some(found) = self.next(limit - tasks.len()).await? else { break };
            tasks.extend(found);
            if self.within.is_some() {
                full_calls += 1;
            }
            if started.elapsed() >= MAX_PAGE_TIME {
                break;
            }
        }

        let next = self.cursor();
        Ok(TaskPage { incomplete: tasks.len() < limit && next.is_some(), tasks, next })
    }

    /// Reads until it has `limit` tasks or the listing ends.
    pub async fn take(mut self, limit: usize) -> Result<Vec<TaskSummary>, StoreError> {
        // A queued task may start after the running ones were read, so they are read again after the queued ones.
        let running = Vec::from_iter(self.remaining.iter().filter(|(status, _)| *status == Status::Running).cloned());
        if let Some(last) = self.remaining.iter().rposition(|(status, _)| *status == Status::Queued) {
            running.into_iter().rev().for_each(|again| self.remaining.insert(last + 1, again));
        }
        let (mut tasks, mut seen) = (Vec::new(), HashSet::new());
        while tasks.len() < limit
            && let Some(found) = self.next(limit - tasks.len()).await?
        {
            tasks.extend(found.into_iter().filter(|task| seen.insert(task.id.clone())));
        }
        Ok(tasks)
    }

    pub(super) async fn count(mut self) -> Result<u64, StoreError> {
        // In the order of a task's life, so that one whose status changes is found under the new one.
        let stage = |status: Status| (status.is_terminal(), status == Status::Running, status == Status::Queued);
        self.remaining.make_contiguous().sort_by_key(|(status, _)| stage(*status));
        let (mut count, mut seen) = (0, HashSet::new());
        while let Some(found) = self.next(MAX_SCAN).await? {
            count += found.into_iter().filter(|task| task.status.is_terminal() || seen.insert(task.id.clone())).count();
        }
        Ok(count as u64)
    }
}

/// Options for pages that refresh themselves.
impl Scan<'_> {
    /// Skips the statuses that have no tasks according to these recent counts.
    pub fn with_counts(self, counts: HashMap<QueueName, QueueStats>) -> Self {
        Self { counts, ..self }
    }

    /// Lists finished tasks newest first, whatever the order of the others.
    pub fn latest_finished_first(self) -> Self {
        Self { finished_order: ListOrder::NewestFirst, ..self }
    }
}
