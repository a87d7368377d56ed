//! How the front ends describe workflows.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use dtq_core::types::{LogLine, Record, TaskId, Timestamp};
use dtq_runtime::client::Client;
use dtq_runtime::workflow::HistoryEventKind;
use dtq_runtime::workflow::{HistoryEvent, HistoryEventState};
use futures_util::future::join_all;

use crate::text::phrases::{count, number};

/// Describes the tasks of a step with many, such as `40 of 50 tasks ended, 2 unsuccessful`.
pub(crate) fn task_counts(event: &HistoryEvent) -> Option<String> {
    if !event.kind.is_step() || event.tasks == 1 {
        return None;
    }
    let mut text = count(event.tasks.into(), "task");
    if event.ended < event.tasks && event.state != HistoryEventState::Pending {
        text = format!("{} of {text} ended", number(event.ended.into()));
    }
    if event.failed > 0 {
        text += &format!(", {} unsuccessful", number(event.failed.into()));
    }
    Some(text)
}

/// How many tasks of a step with many are shown with the history.
pub(crate) const SHOWN_TASKS: usize = 5;

/// The records of the tasks that a page or a command names beside its own.
pub(crate) type RelatedTasks = HashMap<TaskId, Record>;

/// Reads such records. One that has expired or cannot be read is left out, because it would only add details.
pub(crate) async fn read_related(client: &Client, ids: Vec<&TaskId>) -> RelatedTasks {
    const CONCURRENT_READS: usize = 8;

    let mut found = RelatedTasks::new();
    for ids in ids.chunks(CONCURRENT_READS) {
        let records = join_all(Vec::from_iter(ids.iter().map(|id| client.get(id)))).await;
        found.extend(records.into_iter().filter_map(|read| read.ok()?).map(|task| (task.id.clone(), task)));
    }
    found
}

/// Describes a related task, such as `retrying, attempt 4 of 30; last error: connection refused`.
pub(crate) fn describe_attempts(task: &Record) -> String {
    let mut text = task.status.to_string();
    if let Some(awaited) = task.waits_for.as_ref().filter(|awaited| !awaited.is_empty()) {
        text += &format!(" for {awaited}");
    } else if !task.policy.workflow && !task.attempts.is_empty() {
        text += &format!(", attempt {}", task.attempt);
        text.extend(task.policy.max_attempts.map(|limit| format!(" of {limit}")));
    }
    if let Some(attempt) = task.attempts.iter().rfind(|attempt| !attempt.failure.kind.is_cancellation()) {
        text += &format!("; last error: {}", attempt.failure.message.lines().next().unwrap_or_default());
    }
    text
}

/// Describes the attempts of an inline step, if any has failed.
pub(crate) fn describe_inline_attempts(event: &HistoryEvent) -> Option<String> {
    let last = event.attempts.iter().rfind(|attempt| !attempt.failure.kind.is_cancellation())?;
    let error = last.failure.message.lines().next().unwrap_or_default();
    Some(format!("inline; attempt {} failed: {error}", last.number))
}

/// Returns true if the record of a step says more than its workflow's history.
pub(crate) fn adds_to_history(task: &Record) -> bool {
    task.attempt > 1 || !task.status.is_terminal()
}

/// Returns the text of a log line, after the name of the inline step that wrote it.
pub(crate) fn line_text(line: &LogLine) -> String {
    match &line.step {
        Some(step) if line.is_first && line.text.is_empty() => format!("{}: (no result)", step.task),
        Some(step) => format!("{}: {}", step.task, line.text),
        None => line.text.clone(),
    }
}

/// The times from each end of a workflow until its requeue. They count for none of its steps and waits.
pub(crate) struct FinishedTimes(Vec<Range<Timestamp>>);

impl FinishedTimes {
    pub(crate) fn of(workflow: &Record, events: &[HistoryEvent]) -> Self {
        let requeues = events.iter().filter(|event| event.kind == HistoryEventKind::Requeue);
        let until = |requeued_at| {
            let ends = workflow.attempts.iter().map(|attempt| attempt.ended_at);
            Some(ends.filter(|end| *end <= requeued_at).max()?..requeued_at)
        };
        Self(requeues.filter_map(|requeue| until(requeue.started_at)).collect())
    }

    /// Returns for how long the workflow was unfinished between two instants.
    pub(crate) fn active_time(&self, start: Timestamp, end: Timestamp) -> Duration {
        let finished = self.0.iter().map(|time| time.end.min(end).since(time.start.max(start))).sum();
        end.since(start).saturating_sub(finished)
    }
}
