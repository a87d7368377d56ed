//! The command `get`: shows the records of tasks.

use std::time::Duration;

use clap::{ArgGroup, Args};

use crate::admin::views;
use crate::cli::error::{CliError, CliResult, exit};
use crate::cli::output::{Cell, Output, Style, ago, instant, note, span};
use crate::cli::session::Session;
use crate::internal::times::duration;
use crate::types::{
    Attempt, ErrorKind, Failure, Progress, QueueName, Record, RequeueInfo, Status, TaskId, Timestamp, attempt_limit,
};
use crate::workflow::HistoryEvent;

/// The tasks to show.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("which").args(["ids", "key"]).required(true).multiple(true))]
pub(in crate::cli) struct Get {
    /// Task ids, as `enqueue` prints them
    #[arg(value_name = "ID")]
    ids: Vec<TaskId>,

    /// Select the task with this idempotency key
    #[arg(long, value_name = "KEY")]
    key: Option<String>,

    /// Search for the key only in this queue; can be repeated
    #[arg(long, value_name = "QUEUE", requires = "key")]
    queue: Vec<QueueName>,

    /// Search for the key only among tasks with this name
    #[arg(long, value_name = "NAME", requires = "key")]
    task: Option<String>,

    /// Wait up to this long for each task to finish, such as 30s; the exit code is 1 if one does not succeed
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Get {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let mut ids = self.ids.clone();
        if let Some(key) = &self.key {
            ids.push(session.id_by_key(key, &self.queue, self.task.as_deref()).await?);
        }

        let mut all_succeeded = true;
        for (index, id) in ids.iter().enumerate() {
            let Some(record) = session.client.get_after(id, self.wait.unwrap_or_default()).await? else {
                note(&format!("{id} is unknown: it never existed, or its retention is over"));
                all_succeeded = false;
                continue;
            };
            all_succeeded &= self.wait.is_none() || record.status == Status::Succeeded;
            if self.json {
                let steps = session.client.history(id).await?.events;
                session.out.json(&views::RecordView::new(&record, steps))?;
            } else {
                // Read after the wait, so that all times in the record are in the past.
                let now = session.now().await?;
                session.out.write(if index > 0 { "\n" } else { "" })?;
                let steps = session.client.history(id).await?.events;
                show(&mut session.out, &record, &steps, now)?;
            }
        }
        if all_succeeded { Ok(()) } else { Err(CliError::silent(exit::FAILURE)) }
    }
}

fn show(out: &mut Output, record: &Record, steps: &[HistoryEvent], now: Timestamp) -> CliResult {
    let text = |bytes: &[u8]| Cell::from(String::from_utf8_lossy(bytes));
    let at = |at: Timestamp| Cell::from(instant(at, now));
    let cancellation = if record.cancel_requested { ", cancellation requested" } else { "" };
    // Only a waiting task can expire.
    let ttl = record.policy.ttl.filter(|_| record.due_at.is_some() || precedes_attempt(record.status));
    let mut rows = vec![
        ("id", (&record.id).into()),
        ("task", (&record.task).into()),
        ("status", Cell::styled(format!("{}{cancellation}", record.status), style(record.status))),
        ("attempts", attempts(record).into()),
        ("priority", record.priority.into()),
        ("arguments", text(&record.payload)),
    ];
    rows.extend(record.idempotency_key.as_ref().map(|key| ("idempotency key", key.into())));
    rows.extend(record.unique_key.as_ref().map(|key| ("unique key", key.into())));
    rows.push(("enqueued", at(record.enqueued_at)));
    rows.extend(record.requeued.map(|requeue| ("requeued", requeued(requeue, now))));
    let waits_for = record.waits_for.as_ref().filter(|names| !names.is_empty());
    rows.extend(waits_for.map(|names| ("waits for", names.into())));
    rows.extend(record.due_at.map(|due| ("due", at(due))));
    rows.extend(record.finished_at.map(|finished| ("finished", at(finished))));
    rows.extend(record.discarded_at.map(|discarded| ("discarded", at(discarded))));
    rows.extend(record.policy.timeout.map(|timeout| ("timeout", span(timeout).into())));
    rows.extend(
        ttl.map(|ttl| ("expires", at(record.requeued.map_or(record.enqueued_at, |requeue| requeue.at).plus(ttl)))),
    );
    rows.extend(steps.iter().map(|entry| ("step", step(entry))));
    rows.extend(record.progress.as_ref().map(|latest| ("progress", progress(latest, now))));
    rows.extend(record.checkpoint.as_ref().map(|state| ("checkpoint", text(state))));
    rows.extend(record.result.as_ref().map(|result| ("result", text(result))));
    for attempt in &record.attempts {
        let number = attempt.number;
        let ended = instant(attempt.ended_at, now);
        let line = if has_started(attempt) {
            format!("attempt {number} ended {ended} after {}", span(attempt.ended_at.since(attempt.started_at)))
        } else {
            format!("{ended}, while it waited")
        };
        rows.push((if has_started(attempt) { "failed" } else { "ended" }, Cell::styled(line, Style::Error)));
        rows.push(("  error", failure_cell(&attempt.failure)));
    }
    let lines = record.log.iter().map(|line| format!("{} attempt {}: {}", line.at, line.attempt, line.text));
    rows.extend(lines.map(|line| ("log", line.into())));
    out.key_values(&rows)
}

/// Formats a step of a workflow.
fn step(HistoryEvent { name, tasks, ended, error, failed, .. }: &HistoryEvent) -> Cell {
    let state = match (tasks, ended) {
        (1, 0) => "has not ended".to_owned(),
        (1, _) if error.is_none() => "succeeded".to_owned(),
        (1, _) => String::new(),
        _ if error.is_none() => format!("{ended} of {tasks} tasks have ended"),
        _ => format!("{ended} of {tasks} tasks have ended, {failed} without success, such as "),
    };
    let error = error.as_ref().map(|error| format!("{}: {} ({:?})", error.status, error.message, error.id));
    let style = if error.is_some() { Style::Error } else { Style::Plain };
    Cell::styled(format!("{name} {state}{}", error.unwrap_or_default()), style)
}

/// Formats the number of started attempts and the maximum. While the task waits, the record's `attempt` is the next
/// one.
fn attempts(record: &Record) -> String {
    let is_started = match record.status {
        Status::Cancelled => record.attempts.iter().any(|entry| entry.number == record.attempt && has_started(entry)),
        status => !precedes_attempt(status),
    };
    let count = record.attempt.saturating_sub(u32::from(!is_started));
    attempts_of_max(count, record.policy.max_attempts)
}

/// Formats a number of attempts and the maximum, which a workflow does not have.
pub(super) fn attempts_of_max(count: u32, max: u32) -> String {
    attempt_limit(max).map_or_else(|| count.to_string(), |max| format!("{count} of {max}"))
}

/// Returns true when the current attempt of a task has not started.
pub(super) fn precedes_attempt(status: Status) -> bool {
    matches!(status, Status::Delayed | Status::Queued | Status::Waiting | Status::Expired)
}

/// Returns false for the entry of a task that was cancelled while it waited.
fn has_started(attempt: &Attempt) -> bool {
    attempt.failure.kind != ErrorKind::Cancelled || attempt.started_at < attempt.ended_at
}

/// Formats how often the task was requeued, and the number of attempts before that.
fn requeued(requeue: RequeueInfo, now: Timestamp) -> Cell {
    let times = if requeue.times == 1 { "once".to_owned() } else { format!("{} times", requeue.times) };
    let before = if requeue.attempts == 1 { "1 attempt".to_owned() } else { format!("{} attempts", requeue.attempts) };
    format!("{times}, {}; {before} before", instant(requeue.at, now)).into()
}

/// Formats a failure. The kind is omitted for an ordinary error.
fn failure_cell(failure: &Failure) -> Cell {
    match failure.kind {
        ErrorKind::Error => failure.message.as_str().into(),
        _ => failure.into(),
    }
}

fn progress(progress: &Progress, now: Timestamp) -> Cell {
    let message = if progress.message.is_empty() { String::new() } else { format!(" {}", progress.message) };
    format!("{}{message} (attempt {}, {})", progress.done, progress.attempt, ago(progress.at, now)).into()
}

/// Returns the colour of a status.
pub(super) fn style(status: Status) -> Style {
    match status {
        Status::Succeeded => Style::Success,
        Status::Running | Status::Retrying => Style::Warning,
        Status::Failed | Status::DeadLettered | Status::Expired => Style::Error,
        Status::Delayed | Status::Queued | Status::Waiting | Status::Cancelled => Style::Plain,
    }
}
