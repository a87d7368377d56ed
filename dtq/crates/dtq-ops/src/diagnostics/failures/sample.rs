//! Reads the failing tasks of a queue, and the tasks that wait behind them, at a bounded cost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, Limit, Record, Status, TaskId, TaskLimit, TaskSummary, Timestamp};
use dtq_runtime::client::Client;
use dtq_runtime::worker::MAX_UNDECODABLE_DELAY;

use crate::common::overview::QueueState;
use crate::diagnostics::incident::by_frequency;

/// The longest delay with which a worker postpones a task, doubled to leave a margin.
const LONGEST_POSTPONEMENT: Duration = MAX_UNDECODABLE_DELAY.saturating_mul(2);

#[derive(Default)]
pub(super) struct Sample {
    pub(super) failing: Vec<TaskSummary>,
    /// The tasks that cannot start before a failing one has finished.
    behind: BTreeMap<Line, Vec<TaskId>>,
    /// True if there are probably more failing tasks, or more tasks behind them.
    pub(super) is_partial: bool,
}

/// The tasks of one name that run one after the other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    /// Whether they share an ordered group or a unique key, as in `TaskSummary::waits_for`.
    waits_for: &'static str,
    name: String,
    group_or_key: String,
}

/// Returns the lines that a task may be in. A renamed task is in those of each of its names.
fn lines_of(task: &TaskSummary) -> Vec<Line> {
    let mut lines = Vec::new();
    for name in task.aliases.iter().chain([&task.task]) {
        let line = |waits_for, shared: &str| Line { waits_for, name: name.clone(), group_or_key: shared.to_owned() };
        lines.extend(task.group.as_deref().map(|group| line(Record::WAITS_FOR_GROUP, group)));
        lines.extend(task.unique_key.as_deref().map(|key| line(Record::WAITS_FOR_KEY, key)));
    }
    lines
}

impl Sample {
    /// Reads up to `size` tasks of each unfinished status.
    pub(super) async fn read(
        client: &Client,
        queue: &QueueState,
        size: usize,
        now: Timestamp,
    ) -> Result<Self, StoreError> {
        let mut sample = Self::default();
        // A task whose status changes between two reads may be listed twice.
        let mut seen = BTreeSet::new();
        for status in [Status::Retrying, Status::Queued, Status::Running, Status::Delayed] {
            let Listing { mut tasks, is_partial } = list(client, queue, status, size).await?;
            tasks.retain(|task| is_failing(task, queue, now) && seen.insert(task.id.clone()));
            sample.is_partial |= is_partial && !tasks.is_empty();
            sample.failing.extend(tasks);
        }

        let lines: BTreeSet<_> = sample.failing.iter().flat_map(lines_of).collect();
        if !lines.is_empty() {
            let Listing { tasks, is_partial } = list(client, queue, Status::Waiting, size).await?;
            for task in &tasks {
                for line in lines_of(task) {
                    if task.waits_for.as_deref() == Some(line.waits_for) && lines.contains(&line) {
                        sample.behind.entry(line).or_default().push(task.id.clone());
                    }
                }
            }
            sample.is_partial |= is_partial && !sample.behind.is_empty();
        }
        Ok(sample)
    }

    /// Returns the number of tasks that wait behind these.
    pub(super) fn count_behind(&self, tasks: &[&TaskSummary]) -> u64 {
        let lines: BTreeSet<_> = tasks.iter().copied().flat_map(lines_of).collect();
        let behind: BTreeSet<_> = lines.iter().filter_map(|line| self.behind.get(line)).flatten().collect();
        behind.len() as u64
    }
}

/// The latest successes of the task names that are failing. They show which groups work, and whether retries succeed.
#[derive(Default)]
pub(super) struct RecentSuccesses {
    names: BTreeSet<String>,
    pub(super) tasks: Vec<TaskSummary>,
}

impl RecentSuccesses {
    const NAMES_PER_ERROR: usize = 2;
    const PER_NAME: usize = 50;

    /// Adds the successes of the most frequent names among these tasks.
    pub(super) async fn read_for(
        &mut self,
        client: &Client,
        queue: &QueueState,
        failing: &[&TaskSummary],
    ) -> Result<(), StoreError> {
        for (name, _) in by_frequency(failing.iter().map(|task| &task.task)).into_iter().take(Self::NAMES_PER_ERROR) {
            if self.names.insert(name.clone()) {
                let successes = client.queue(&queue.name).tasks().status(Status::Succeeded).task(name).newest_first();
                // Without `max_scan`, the search for a name that never succeeds would examine 25,000 tasks.
                self.tasks.extend(successes.max_scan(Self::PER_NAME).page(None, Self::PER_NAME).await?.tasks);
            }
        }
        Ok(())
    }
}

/// Returns when a task failed. That is only known until its retry is due.
pub(super) fn failed_at(task: &TaskSummary) -> Option<Timestamp> {
    if matches!(task.status, Status::Retrying | Status::Delayed) { task.status_since } else { None }
}

/// Returns true if the last attempt of a task failed. `last_failure` alone does not tell, because a task keeps it after a requeue
/// or a snooze, and a workflow keeps it after it has continued.
fn is_failing(task: &TaskSummary, queue: &QueueState, now: Timestamp) -> bool {
    let Some(failure) = &task.last_failure else { return false };
    match task.status {
        Status::Retrying => true,
        Status::Delayed => failure.kind.postpones() && !has_snoozed(task, queue, now),
        // The retry is due, or has begun.
        _ => !task.is_workflow && (task.attempt > 1 || failure.kind == ErrorKind::RateLimited),
    }
}

/// Returns true if a task that was postponed is due so late that it must have found its worker, and snoozed since.
fn has_snoozed(task: &TaskSummary, queue: &QueueState, now: Timestamp) -> bool {
    // Under a rate limit, a postponement can be of any length.
    let has_rate = |limit: &TaskLimit| {
        limit.rate() != Limit::Unlimited || limit.groups.is_some_and(|groups| groups.rate.is_some())
    };
    if queue.limits.rate.is_some() || queue.limits.tasks.iter().any(|limit| limit.task == task.task && has_rate(limit))
    {
        return false;
    }
    task.due_at.is_some_and(|due| due.since(task.status_since.unwrap_or(now)) > LONGEST_POSTPONEMENT)
}

struct Listing {
    tasks: Vec<TaskSummary>,
    is_partial: bool,
}

/// Lists the tasks with a status. If there are more than `size`, it takes half from each end: the retries that are due first
/// show the errors that have just begun, and those that are due last show the old ones.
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
