//! The view of a workflow's history.

use std::ops::Range;

use dtq_core::types::{Attempt, RawJson, TaskId, Timestamp};
use dtq_runtime::workflow::{HistoryEvent, HistoryEventKind, HistoryEventState, StepError, WorkflowHistory};
use serde::Serialize;

/// What a workflow has done since it started, or since it last continued as new.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = History))]
pub(crate) struct HistoryView {
    /// How many times the workflow has continued as new.
    round: u32,
    /// The number of events in the history, including those that are not in `events`.
    total: usize,
    /// Steps, timers, signals and other events, in the order in which they began.
    events: Vec<HistoryEventView>,
}

/// A step, timer, signal or other event in the history of a workflow.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = HistoryEvent))]
struct HistoryEventView {
    /// The position in the history. The first is 1.
    number: usize,
    kind: HistoryEventKind,
    /// The name of the step, task, timer, signal or patch, or the reason for a cancellation. It may be empty.
    name: String,
    /// For a compensation: the name of the step that it undoes.
    undoes: Option<String>,
    state: HistoryEventState,
    started_at: Timestamp,
    ended_at: Option<Timestamp>,
    /// The due time of a timer, or of the next attempt of an inline step.
    due_at: Option<Timestamp>,
    /// The step's task. For a step with several tasks: the first that failed, otherwise an unfinished one, otherwise
    /// the first.
    task_id: Option<TaskId>,
    /// True for a step that has run inside its workflow. It has no task, and no stored arguments.
    is_inline: bool,
    /// The latest attempts of an inline step that did not succeed.
    attempts: Vec<Attempt>,
    /// The first 160 bytes of the arguments of a call with one task. Only the `operate` role can see them.
    arguments: Option<String>,
    /// What a pending compensation or final step waits for.
    waits_for: Option<String>,
    /// The number of tasks in the step.
    tasks: u32,
    /// The number of the step's tasks that have ended.
    tasks_ended: u32,
    /// The number of the step's tasks that ended without succeeding.
    tasks_failed: u32,
    /// The result of a step with one task, or the value of a signal. Only the `operate` role can see it.
    value: Option<RawJson>,
    /// The error of the first task that has not succeeded.
    error: Option<StepError>,
    /// The source file and line of the call.
    source: Option<String>,
}

impl HistoryView {
    /// Returns the latest `limit` events whose number is less than `before`, or `None` if the task has no history.
    pub(crate) fn new(history: WorkflowHistory, before: Option<usize>, limit: usize) -> Option<Self> {
        let shown = Self::shown(&history, before, limit);
        let WorkflowHistory { round, events, .. } = history;
        let total = events.len();
        if total == 0 && round == 0 {
            return None;
        }
        let shown = (1..).zip(events).take(shown.end).skip(shown.start);
        let events = shown.map(|(number, event)| HistoryEventView::new(number, event)).collect();
        Some(Self { round, total, events })
    }

    /// Returns the indexes of the events that [`Self::new`] includes.
    pub(crate) fn shown(history: &WorkflowHistory, before: Option<usize>, limit: usize) -> Range<usize> {
        let end = before.map_or(usize::MAX, |before| before.saturating_sub(1)).min(history.events.len());
        end.saturating_sub(limit)..end
    }
}

impl HistoryEventView {
    fn new(number: usize, event: HistoryEvent) -> Self {
        Self {
            number,
            kind: event.kind,
            name: event.name,
            undoes: event.undoes,
            state: event.state,
            started_at: event.started_at,
            ended_at: event.ended_at,
            due_at: event.due_at,
            task_id: event.task,
            is_inline: event.is_inline,
            attempts: event.attempts,
            arguments: event.arguments,
            waits_for: event.waits_for,
            tasks: event.tasks,
            tasks_ended: event.ended,
            tasks_failed: event.failed,
            value: event.value.map(|json| RawJson::new(json.as_bytes())),
            error: event.error,
            source: event.source,
        }
    }
}
