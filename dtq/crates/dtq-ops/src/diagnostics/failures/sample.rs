//! Reads the failing tasks of a queue, and the tasks that wait behind them, at a bounded cost.

use std::collections::{BTreeSet, HashMap};

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, Record, Status, TaskSummary, Timestamp};
use dtq_runtime::client::Client;
use dtq_runtime::secret::MISSING_KEY_DELAY;
use dtq_runtime::worker::MAX_UNDECODABLE_DELAY;

use crate::common::overview::QueueState;

#[derive(Default)]
pub(super) struct Sample {
    pub(super) failing: Vec<TaskSummary>,
    /// The number of waiting tasks in each line.
    line_lengths: HashMap<Line, u64>,
    /// True if there are probably more failing tasks, or more tasks behind them.
    pub(super) is_partial: bool,
}

/// Tasks that run one after the other.
#[derive(PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Line {
    OrderedGroup { task: String, group: String },
    UniqueKey { task: String, key: String },
}

impl Line {
    fn of_group(task: &TaskSummary) -> Option<Self> {
        Some(Self::OrderedGroup { task: task.task.clone(), group: task.group.clone()? })
    }

    fn of_key(task: &TaskSummary) -> Option<Self> {
        Some(Self::UniqueKey { task: task.task.clone(), key: task.unique_key.clone()? })
    }

    /// Returns the lines that may have formed behind these tasks.
    fn behind<'a>(tasks: impl IntoIterator<Item = &'a TaskSummary>) -> BTreeSet<Self> {
        tasks.into_iter().flat_map(|task| [Self::of_group(task), Self::of_key(task)]).flatten().collect()
    }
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
            tasks.retain(|task| is_failing(task, now) && seen.insert(task.id.clone()));
            sample.is_partial |= is_partial && !tasks.is_empty();
            sample.failing.extend(tasks);
        }

        let lines = Line::behind(&sample.failing);
        if lines.is_empty() {
            return Ok(sample);
        }
        let waiting = list(client, queue, Status::Waiting, size).await?;
        for task in &waiting.tasks {
            let line = match task.waits_for.as_deref() {
                Some(Record::WAITS_FOR_GROUP) => Line::of_group(task),
                Some(Record::WAITS_FOR_KEY) => Line::of_key(task),
                _ => None,
            };
            if let Some(line) = line
                && lines.contains(&line)
            {
                *sample.line_lengths.entry(line).or_default() += 1;
                sample.is_partial |= waiting.is_partial;
            }
        }
        Ok(sample)
    }

    /// Returns the number of tasks that wait behind these.
    pub(super) fn count_behind(&self, tasks: &[&TaskSummary]) -> u64 {
        Line::behind(tasks.iter().copied()).iter().filter_map(|line| self.line_lengths.get(line)).sum()
    }
}

/// Returns true if the last attempt of a task failed. A task also keeps its last error after a requeue or a snooze, and a
/// workflow keeps it after it has continued.
fn is_failing(task: &TaskSummary, now: Timestamp) -> bool {
    let Some(failure) = &task.last_failure else { return false };
    match task.status {
        Status::Retrying => true,
        Status::Delayed => {
            let longest_postponement = match failure.kind {
                ErrorKind::MissingKey => 6 * MISSING_KEY_DELAY,
                ErrorKind::Undecodable => 2 * MAX_UNDECODABLE_DELAY,
                _ => return false,
            };
            // A task that is due much later has found its worker, and has snoozed since.
            task.due_at.is_some_and(|due| due <= now.plus(longest_postponement))
        }
        // The retry is due, or has begun.
        _ => !task.is_workflow && (task.attempt > 1 || failure.kind == ErrorKind::RateLimited),
    }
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
