//! Listed tasks, and filters for them.

use std::fmt;
use std::time::Duration;

use super::dead_letter::Words;
use super::id::TaskId;
use super::name::Priority;
use super::record::{Failure, Record};
use super::status::Status;
use super::timestamp::Timestamp;

/// A task in a listing: its record without the parts that can be large.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskSummary {
    /// The task's id, which contains its queue.
    pub id: TaskId,
    /// The task's name.
    pub task: String,
    /// The status.
    pub status: Status,
    /// The current or last attempt. It is 1 before the task starts.
    pub attempt: u32,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// The priority.
    pub priority: Priority,
    /// When it was enqueued.
    pub enqueued_at: Timestamp,
    /// When the task got its status. `None` for a running task, and in a summary that was made from a [`Record`].
    pub status_since: Option<Timestamp>,
    /// The first [`TaskSummary::PAYLOAD_START`] bytes of the payload.
    pub payload_start: String,
    /// When a delayed, retrying or waiting task becomes ready.
    pub due_at: Option<Timestamp>,
    /// The steps and signals that a suspended [workflow](crate::Flow) waits for, for people. Empty if it only waits for a time.
    pub waits_for: Option<String>,
    /// When it finished.
    pub finished_at: Option<Timestamp>,
    /// The last failure.
    pub failure: Option<Failure>,
    /// How often it was requeued by hand.
    pub requeues: u32,
    /// True when the cancellation of a running task was requested.
    pub cancel_requested: bool,
}

impl TaskSummary {
    /// The maximum length of [`TaskSummary::payload_start`] in bytes.
    pub const PAYLOAD_START: usize = 160;

    /// Returns the start of a payload, up to the last whole character.
    pub(crate) fn start_of(payload: &[u8]) -> String {
        let start = &payload[..payload.len().min(Self::PAYLOAD_START)];
        start.utf8_chunks().next().map_or("", |chunk| chunk.valid()).to_owned()
    }
}

impl From<&Record> for TaskSummary {
    fn from(record: &Record) -> Self {
        Self {
            id: record.id.clone(),
            task: record.task.clone(),
            status: record.status,
            attempt: record.attempt,
            max_attempts: record.policy.max_attempts,
            priority: record.priority,
            enqueued_at: record.enqueued_at,
            status_since: None,
            payload_start: Self::start_of(&record.payload),
            due_at: record.due_at,
            waits_for: record.waits_for.clone(),
            finished_at: record.finished_at,
            failure: record.last_failure().cloned(),
            requeues: record.requeued.as_ref().map_or(0, |requeued| requeued.times),
            cancel_requested: record.cancel_requested,
        }
    }
}

/// A filter for tasks. A task matches when it meets every condition that is set. The default matches all. Time ranges
/// include their start and exclude their end.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskFilter {
    /// The name of the task.
    pub task: Option<String>,
    /// Text in [`TaskSummary::payload_start`] or in the last error message; case matters.
    pub text: Option<String>,
    /// Enqueued at this instant or later.
    pub enqueued_from: Option<Timestamp>,
    /// Enqueued before this instant.
    pub enqueued_before: Option<Timestamp>,
    /// Finished at this instant or later.
    pub finished_from: Option<Timestamp>,
    /// Finished before this instant.
    pub finished_before: Option<Timestamp>,
    /// Enqueued longer ago than this, by the store's clock.
    pub older_than: Option<Duration>,
}

impl TaskFilter {
    /// Returns a filter whose ages count from an instant.
    pub(crate) fn as_of(&self, at: Timestamp) -> Self {
        let ends = [self.enqueued_before, self.older_than.map(|age| at.minus(age))];
        Self { enqueued_before: ends.into_iter().flatten().min(), older_than: None, ..self.clone() }
    }

    /// Returns true when a task matches. `now` is the time of the store's clock.
    pub fn fits(&self, task: &TaskSummary, now: Timestamp) -> bool {
        let finished = |fits: &dyn Fn(Timestamp) -> bool| task.finished_at.is_some_and(fits);
        let error = task.failure.as_ref().map_or("", |failure| &failure.message);
        self.task.as_ref().is_none_or(|name| *name == task.task)
            && self.text.as_ref().is_none_or(|text| task.payload_start.contains(text) || error.contains(text))
            && self.enqueued_from.is_none_or(|from| task.enqueued_at >= from)
            && self.enqueued_before.is_none_or(|end| task.enqueued_at < end)
            && self.finished_from.is_none_or(|from| finished(&|at| at >= from))
            && self.finished_before.is_none_or(|end| finished(&|at| at < end))
            && self.older_than.is_none_or(|limit| now.since(task.enqueued_at) > limit)
    }
}

/// Formats the filter as text, for the audit log.
impl fmt::Display for TaskFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("tasks")?;
        let mut words = Words { f, first: true };
        words.add("named", self.task.as_ref())?;
        words.add("containing", self.text.as_ref())?;
        words.add("enqueued from", self.enqueued_from.as_ref())?;
        words.add("enqueued before", self.enqueued_before.as_ref())?;
        words.add("finished from", self.finished_from.as_ref())?;
        words.add("finished before", self.finished_before.as_ref())?;
        words.add("older than", self.older_than.map(humantime::format_duration).as_ref())
    }
}

/// The order of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ListOrder {
    /// The oldest first: ready tasks in the order of their delivery, delayed ones by due time, finished ones by the end
    /// of their retention.
    #[default]
    OldestFirst,
    /// The reverse order.
    NewestFirst,
}
