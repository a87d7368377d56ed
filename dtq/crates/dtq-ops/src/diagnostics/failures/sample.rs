//! Reads the tasks of a queue whose last attempt failed, and the tasks that wait behind them, at a bounded cost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, Failure, Limit, Record, Status, TaskId, TaskLimit, TaskSummary, Timestamp};
use dtq_runtime::client::Client;
use dtq_runtime::worker::MAX_UNDECODABLE_DELAY;
use dtq_runtime::workflow::attempt::QUICK_RETRIES;

use crate::common::overview::{CheckDepth, QueueState};

/// Fewer tasks with the same error, or in the same group, are only occasional.
pub(super) const MIN_FAILURES: u64 = 5;

/// Bounds a search among finished tasks, which would otherwise examine 25,000 of them before it gives up.
pub(super) const MAX_SCAN: usize = 100;

/// A busy service always has tasks that fail once and succeed seconds later. A first failure only counts as
/// being stuck if it delays its task for this long.
const LONG_BACKOFF: Duration = Duration::from_secs(60);

/// How many dead letters a light check reads at a time.
const PAGE: usize = 100;

/// The longest delay with which a worker postpones a task, doubled to leave a margin.
const LONGEST_POSTPONEMENT: Duration = MAX_UNDECODABLE_DELAY.saturating_mul(2);

#[derive(Default)]
pub(super) struct Sample {
    pub(super) tasks: Vec<TaskSummary>,
    /// The tasks that cannot start before a failing one has finished.
    behind: HashMap<Line, Vec<TaskSummary>>,
    /// True if there are probably more failing tasks, or more tasks behind them.
    pub(super) is_partial: bool,
    /// The same for the sagas that could not clean up, which are read separately.
    pub(super) has_more_sagas: bool,
}

/// The tasks of one name that run one after the other.
#[derive(PartialEq, Eq, Hash)]
struct Line {
    /// Whether they share an ordered group or a unique key, as in `TaskSummary::waits_for`.
    waits_for: &'static str,
    name: String,
    group_or_key: String,
}

/// Returns the lines that a task may be in.
fn lines_of(task: &TaskSummary) -> Vec<Line> {
    let line = |waits_for, shared: &str| Line { waits_for, name: task.task.clone(), group_or_key: shared.to_owned() };
    let of_group = task.group.as_deref().map(|group| line(Record::WAITS_FOR_GROUP, group));
    let of_key = task.unique_key.as_deref().map(|key| line(Record::WAITS_FOR_KEY, key));
    of_group.into_iter().chain(of_key).collect()
}

impl Sample {
    /// Reads up to `size` tasks of each unfinished status.
    pub(super) async fn read_unfinished(
        client: &Client,
        queue: &QueueState,
        size: usize,
        now: Timestamp,
    ) -> Result<Self, StoreError> {
        let mut sample = Self::default();
        // A task whose status changes between two reads may be listed twice.
        let mut seen = HashSet::new();
        for status in [Status::Retrying, Status::Queued, Status::Running, Status::Delayed] {
            let Listing { mut tasks, is_partial } = list(client, queue, status, size).await?;
            tasks.retain(|task| is_failing(task, queue, now) && seen.insert(task.id.clone()));
            sample.is_partial |= is_partial && !tasks.is_empty();
            sample.tasks.extend(tasks);
        }

        let lines: HashSet<_> = sample.tasks.iter().flat_map(lines_of).collect();
        if !lines.is_empty() {
            let Listing { tasks, is_partial } = list(client, queue, Status::Waiting, size).await?;
            for task in &tasks {
                for line in lines_of(task) {
                    if task.waits_for.as_deref() == Some(line.waits_for) && lines.contains(&line) {
                        sample.behind.entry(line).or_default().push(task.clone());
                    }
                }
            }
            sample.is_partial |= is_partial && !sample.behind.is_empty();
        }
        Ok(sample)
    }

    /// Adds up to `size` of the newest dead letters, and as many tasks that failed without becoming one, such as steps.
    /// Returns the dead letters from before `horizon` as a separate sample. A light check stops after the first page
    /// that has one. A saga that could not clean up is never old.
    pub(super) async fn add_finished(
        &mut self,
        client: &Client,
        queue: &QueueState,
        size: usize,
        horizon: Timestamp,
        depth: CheckDepth,
    ) -> Result<Self, StoreError> {
        let tasks = || client.queue(&queue.name).tasks().newest_first();
        let mut old = Self::default();
        if queue.stats.dead_letters > 0 {
            let letters = tasks().status(Status::DeadLettered);
            let sagas = letters.clone().error_kind(ErrorKind::Cleanup).page(None, size).await?;
            self.has_more_sagas = sagas.next.is_some();
            self.tasks.extend(sagas.tasks);
            let (mut read, mut after) = (0, None::<String>);
            loop {
                let limit = if depth == CheckDepth::Light { PAGE.min(size - read) } else { size - read };
                let page = letters.page(after.as_deref(), limit).await?;
                read += page.tasks.len();
                after = page.next;
                for letter in page.tasks.into_iter().filter(|letter| kind_of(letter) != Some(ErrorKind::Cleanup)) {
                    let is_old = letter.finished_at < Some(horizon);
                    if is_old { old.tasks.push(letter) } else { self.tasks.push(letter) }
                }
                if after.is_none() || read >= size || (depth == CheckDepth::Light && !old.tasks.is_empty()) {
                    break;
                }
            }
            old.is_partial = after.is_some() && queue.stats.dead_letters > read as u64;
            self.is_partial |= old.is_partial && old.tasks.is_empty();
        }

        let limit = size.min(failed_lately(queue));
        if limit > 0 {
            let failed = tasks().status(Status::Failed).finished_since(horizon).max_scan(MAX_SCAN);
            let failed = failed.page(None, limit).await?.tasks;
            self.is_partial |= failed.len() == size;
            self.tasks.extend(failed);
        }
        Ok(old)
    }

    /// Reads the newest expired tasks. Their expiry counts as their error.
    pub(super) async fn read_expired(client: &Client, queue: &QueueState) -> Result<Self, StoreError> {
        let mut page =
            client.queue(&queue.name).tasks().newest_first().status(Status::Expired).page(None, PAGE).await?;
        for task in &mut page.tasks {
            task.last_failure = Some(Failure::new(ErrorKind::Expired, "its time to live ended"));
        }
        Ok(Self { tasks: page.tasks, is_partial: page.next.is_some(), ..Self::default() })
    }

    /// Returns the tasks that wait behind these.
    pub(super) fn behind(&self, tasks: &[&TaskSummary]) -> HashMap<&TaskId, &TaskSummary> {
        let unfinished = tasks.iter().copied().filter(|task| !task.status.is_terminal());
        let lines: HashSet<_> = unfinished.flat_map(lines_of).collect();
        lines.iter().filter_map(|line| self.behind.get(line)).flatten().map(|task| (&task.id, task)).collect()
    }
}

/// Returns the kind of a task's last error.
pub(super) fn kind_of(task: &TaskSummary) -> Option<ErrorKind> {
    task.last_failure.as_ref().map(|failure| failure.kind)
}

/// Returns at most how many tasks have failed in the last hour without becoming a dead letter.
pub(super) fn failed_lately(queue: &QueueState) -> usize {
    let last_hour: u64 = queue.minutes.iter().map(|point| point.counts.failed).sum();
    usize::try_from(last_hour.min(queue.stats.failed)).unwrap_or(usize::MAX)
}

/// Returns the task names, the most frequent first.
pub(super) fn names_of(tasks: &[&TaskSummary]) -> Vec<String> {
    let mut counts = BTreeMap::<_, u64>::new();
    for task in tasks {
        *counts.entry(&task.task).or_default() += 1;
    }
    let mut names = Vec::from_iter(counts.keys().copied().cloned());
    names.sort_by_key(|name| Reverse(counts[name]));
    names
}

/// Returns up to five evenly spaced tasks, whose records or histories stand for all.
pub(super) fn examples<T>(tasks: &[T]) -> impl Iterator<Item = &T> {
    tasks.iter().step_by(tasks.len().div_ceil(5).max(1))
}

/// Returns when a task failed. That is unknown while its retry is queued or running.
pub(super) fn failed_at(task: &TaskSummary) -> Option<Timestamp> {
    if matches!(task.status, Status::Retrying | Status::Delayed) { task.status_since } else { task.finished_at }
}

/// Returns true if a task is unfinished, and will probably not succeed soon.
pub(super) fn is_stuck(task: &TaskSummary) -> bool {
    let Some(kind) = kind_of(task).filter(|_| !task.status.is_terminal()) else { return false };
    // During a deployment, the quick retries of a blocked workflow reach a suitable worker.
    if kind == ErrorKind::Blocked {
        return task.status == Status::Retrying && task.attempt > QUICK_RETRIES;
    }
    // A retry that is running will probably succeed, unless the task hangs or crashes its worker.
    if task.status == Status::Running && !matches!(kind, ErrorKind::Timeout | ErrorKind::WorkerLost) {
        return false;
    }
    let has_long_backoff = match (failed_at(task), task.due_at) {
        (Some(failed), Some(due)) => due.since(failed) >= LONG_BACKOFF,
        _ => false,
    };
    // The number of the attempt goes up when the retry is due.
    let failures = if task.status == Status::Retrying { task.attempt } else { task.attempt.saturating_sub(1) };
    failures > 1 || has_long_backoff
}

/// Returns true if the last attempt of a task failed. `last_failure` alone does not tell, because a task keeps it after
/// a requeue or a snooze, and a workflow keeps it after it has continued.
fn is_failing(task: &TaskSummary, queue: &QueueState, now: Timestamp) -> bool {
    let Some(failure) = &task.last_failure else { return false };
    match task.status {
        Status::Retrying => true,
        Status::Delayed => failure.kind.postpones() && !has_snoozed(task, queue, now),
        // The retry is due, or has begun.
        _ => task.attempt > 1 || (failure.kind == ErrorKind::RateLimited && !task.policy.workflow),
    }
}

/// Returns true if a task that was postponed is due so late that it must have found its worker, and snoozed since.
fn has_snoozed(task: &TaskSummary, queue: &QueueState, now: Timestamp) -> bool {
    // Under a rate limit, a postponement can be of any length.
    let limits = &queue.limits;
    let has_rate = |limit: &TaskLimit| limit.task == task.task && limit.rate() != Limit::Unlimited;
    if limits.rate.or(limits.of_groups(&task.task).rate).is_some() || limits.tasks.iter().any(has_rate) {
        return false;
    }
    task.due_at.is_some_and(|due| due.since(task.status_since.unwrap_or(now)) > LONGEST_POSTPONEMENT)
}

struct Listing {
    tasks: Vec<TaskSummary>,
    is_partial: bool,
}

/// Lists the tasks with a status. If there are more than `size`, it takes half from each end: the retries that are due
/// first show the errors that have just begun, and those that are due last show the old ones.
async fn list(client: &Client, queue: &QueueState, status: Status, size: usize) -> Result<Listing, StoreError> {
    let tasks = || client.queue(&queue.name).tasks().status(status);
    let total = usize::try_from(queue.stats.of(status)).unwrap_or(usize::MAX);
    if total == 0 {
        return Ok(Listing { tasks: Vec::new(), is_partial: false });
    }
    if total <= size {
        // Redis lists several statuses from one set, and would read on to fill a page that is larger than `total`.
        let page = tasks().page(None, total).await?;
        return Ok(Listing { tasks: page.tasks, is_partial: page.incomplete });
    }
    let first = tasks().page(None, size / 2).await?.tasks;
    let last = tasks().newest_first().page(None, size / 2).await?.tasks;
    Ok(Listing { tasks: [first, last].concat(), is_partial: true })
}
