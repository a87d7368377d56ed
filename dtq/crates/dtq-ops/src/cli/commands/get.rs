//! The `get` command: shows the records of tasks.

use std::time::Duration;

use clap::{ArgGroup, Args};
use dtq_core::build;
use dtq_core::internal::times::duration;
use dtq_core::types::stored_secrets::redacted_text;
use dtq_core::types::{Attempt, Progress, QueueName, RawJson, Record, RequeueInfo, Status, TaskId, Timestamp};
use dtq_runtime::client::{ResultError, Update};
use dtq_runtime::workflow::{HistoryEvent, HistoryEventState};
use tokio::time::Instant;

use crate::cli::error::{CliError, CliResult, exit};
use crate::cli::output::{Cell, Output, Style, Table, ago, instant, name_cell, note, number_cell, span, text_cell};
use crate::cli::session::Session;
use crate::common::attempts::has_started;
use crate::common::groups::describe_wait;
use crate::common::workflows::{
    RelatedTasks, SHOWN_TASKS, adds_to_history, describe_attempts, describe_inline_attempts, line_text, read_related,
    task_counts,
};
use crate::text::phrases::{count, group_name};
use crate::text::times::absolute;
use crate::views::{HistoryView, RecordView, UpdateView};

/// The default number of history events in the text output.
const SHOWN_EVENTS: usize = 100;

/// The tasks to show.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("which").args(["ids", "key"]).required(true).multiple(true))]
pub(in crate::cli) struct Get {
    /// Task ids, as printed by `enqueue`
    #[arg(value_name = "ID")]
    ids: Vec<TaskId>,

    /// Select the tasks with this idempotency key or unique key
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

    /// Print the status, progress and log of each task live, until it finishes; the exit code is 1 if one does not
    /// succeed
    #[arg(long, short, conflicts_with_all = ["wait", "history"])]
    follow: bool,

    /// Show only the latest N events of a workflow's history [default: 100, and all with --json]
    #[arg(long, value_name = "N")]
    events: Option<usize>,

    /// Export the arguments and the history of a workflow as JSON, for `TestApp::replay`; secrets are redacted
    #[arg(long, conflicts_with = "events")]
    history: bool,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Get {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let mut ids = self.ids.clone();
        if let Some(key) = &self.key {
            ids.extend(session.ids_by_key(key, &self.queue, self.task.as_deref()).await?);
        }

        let mut all_succeeded = true;
        for (index, id) in ids.iter().enumerate() {
            let Some(record) = self.record(session, id.clone()).await? else {
                note(&format!("{id} not found: it never existed, or its retention period has ended"));
                all_succeeded = false;
                continue;
            };
            if (self.wait.is_some() || self.follow) && record.status != Status::Succeeded {
                all_succeeded = false;
            }
            if self.history {
                all_succeeded &= export(session, &record).await?;
                continue;
            }

            let limit = self.events.unwrap_or(if self.json { usize::MAX } else { SHOWN_EVENTS });
            let shown = |history: &_| HistoryView::shown(history, None, limit).collect();
            let history = session.client.history_showing(&record.id, &shown).await?;
            if self.json {
                let history = HistoryView::new(history, None, limit);
                session.out.json(&RecordView::new(&record, history))?;
            } else {
                // Read after the wait, so that all times in the record are in the past.
                let now = session.now().await?;
                if index > 0 {
                    session.out.write("\n")?;
                }
                let wait = if record.status == Status::Queued {
                    let limits = session.client.queue(record.id.queue()).limits().await?;
                    describe_wait(&session.client, &record, &limits, now).await?
                } else {
                    None
                };
                let steps =
                    history.events.iter().rev().take(limit).flat_map(|event| event.task_ids.iter().take(SHOWN_TASKS));
                let ids = steps.chain(&record.blocked_by).collect();
                let related = read_related(&session.client, ids).await;
                show(&mut session.out, &record, &related, history.round, wait, now)?;
                show_history(&mut session.out, &record, &related, &history.events, limit, now)?;
            }
        }
        if all_succeeded { Ok(()) } else { Err(CliError::silent(exit::FAILURE)) }
    }

    /// Returns the record of a task. With `--wait` or `--follow`, continues with the successor of a superseded task.
    async fn record(&self, session: &mut Session, mut id: TaskId) -> CliResult<Option<Record>> {
        let began = Instant::now();
        // This read reports an unreachable store, for which a watcher would wait in silence.
        while let Some(earlier) = session.client.get(&id).await? {
            let record = match self.wait {
                Some(wait) => session.client.get_after(earlier, wait.saturating_sub(began.elapsed())).await?,
                None if self.follow => self.follow(session, earlier.id).await?,
                None => return Ok(Some(earlier)),
            };
            let Some(successor) = record.as_ref().and_then(Record::superseded_by) else { return Ok(record) };
            note(&format!("{id} was superseded by {successor}"));
            id = successor;
        }
        Ok(None)
    }

    /// Prints the updates of a task. Returns its final record, without the log that was just printed.
    async fn follow(&self, session: &mut Session, id: TaskId) -> CliResult<Option<Record>> {
        let mut updates = session.client.watch_record(id, 0);
        while let Some(update) = updates.next().await {
            match (UpdateView::new(&update), &update) {
                (Some(view), _) if self.json => session.out.json(&view)?,
                (Some(view), _) => session.out.line(&describe_update(&view))?,
                (None, Update::Finished(Ok(record))) => {
                    let log = if self.json { record.log.clone() } else { Vec::new() };
                    return Ok(Some(build!(Record { log, ..Record::clone(record) })));
                }
                (None, Update::Finished(Err(ResultError::Store(error)))) => return Err(error.clone().into()),
                (None, _) => {}
            }
        }
        Ok(None)
    }
}

fn describe_update(update: &UpdateView<'_>) -> String {
    match update {
        UpdateView::Status { status, attempt } => format!("[{status}, attempt {attempt}]"),
        UpdateView::Progress(progress) => format!("[{}] {}", progress.done, progress.message),
        UpdateView::Log(line) => format!("{} {}", line.at, line_text(line)),
        UpdateView::Step(step) => format!("[step {} {}]", step.task, step.id),
        UpdateView::Skipped => "[some lines are no longer stored]".to_owned(),
    }
}

/// Prints what a replay of a workflow needs. Returns false if there is no such workflow.
async fn export(session: &mut Session, record: &Record) -> CliResult<bool> {
    let id = &record.id;
    if !record.policy.workflow && session.client.history(id).await?.events.is_empty() {
        note(&format!("{id}: {} is not a workflow, so it has no history", record.task));
        return Ok(false);
    }
    let Some(history) = session.client.export_history(id).await? else {
        note(&format!("{id} not found: its retention period has ended"));
        return Ok(false);
    };
    session.out.json(&RawJson::new(&serde_json::to_vec(&history).map_err(CliError::failure)?))?;
    Ok(true)
}

/// A label and its value.
type Row = (&'static str, Cell);

/// Prints a record. `round` is how often a workflow has continued as new.
fn show(
    out: &mut Output,
    record: &Record,
    related: &RelatedTasks,
    round: u32,
    wait: Option<String>,
    now: Timestamp,
) -> CliResult {
    let text = |bytes: &[u8]| Cell::from(redacted_text(bytes));
    let at = |at: Timestamp| Cell::from(instant(at, now));
    let cancellation = if record.cancel_requested { ", cancellation requested" } else { "" };
    let wait = wait.map(|wait| format!(", {wait}")).unwrap_or_default();
    let mut rows: Vec<Row> = vec![
        ("id", (&record.id).into()),
        ("task", (&record.task).into()),
        ("status", Cell::styled(format!("{}{wait}{cancellation}", record.status), style(record.status))),
        ("attempts", attempts(record).into()),
    ];
    if record.crashes > 0 {
        // `max_crashes` does not apply to a workflow.
        let max = if record.policy.workflow { None } else { Some(record.policy.max_crashes) };
        rows.push(("crashes", Cell::styled(attempts_of_max(record.crashes, max), Style::Error)));
    }
    rows.push(("priority", record.priority.into()));
    rows.push(("arguments", text(&record.payload)));
    if !record.metadata.is_empty() {
        rows.push(("metadata", record.metadata.to_string().into()));
    }
    rows.extend(record.idempotency_key.as_ref().map(|key| ("idempotency key", key.into())));
    rows.extend(record.unique_key.as_ref().map(|key| ("unique key", key.into())));
    rows.extend(record.group.as_ref().map(|group| ("group", group_name(group).into())));
    rows.extend(record.parent.as_ref().map(|parent| ("step of", parent.into())));
    rows.push(("enqueued", at(record.enqueued_at)));
    if round > 0 {
        rows.push(("continued as new", count(round.into(), "time").into()));
    }
    rows.extend(record.requeued.map(|requeue| ("requeued", requeued(requeue, now))));
    let waits_for = record.waits_for.as_ref().filter(|names| !names.is_empty());
    rows.extend(waits_for.map(|names| ("waiting for", names.into())));
    if let Some(first) = record.blocked_by.as_ref().and_then(|id| related.get(id)) {
        rows.push(("blocked by", format!("{} ({})", first.id, describe_attempts(first)).into()));
    }
    rows.extend(record.due_at.map(|due| ("due", at(due))));
    rows.extend(record.started_at.map(|started| ("started", at(started))));
    rows.extend(record.worker.as_ref().map(|worker| ("worker", worker.as_str().into())));
    rows.extend(record.finished_at.map(|finished| ("finished", at(finished))));
    rows.extend(record.discarded_at.map(|discarded| ("discarded", at(discarded))));
    rows.extend(
        record
            .policy
            .timeout
            .map(|timeout| ("timeout", if timeout.is_zero() { "none".to_owned() } else { span(timeout) }.into())),
    );
    rows.extend(expires_at(record).map(|expiry| ("expires", at(expiry))));
    rows.extend(record.progress.as_ref().map(|latest| ("progress", progress(latest, now))));
    rows.extend(record.checkpoint.as_ref().map(|state| ("checkpoint", text(state))));
    rows.extend(record.result.as_ref().map(|result| ("result", text(result))));
    for attempt in &record.attempts {
        rows.extend(attempt_rows(attempt, now));
    }
    for line in &record.log {
        rows.push(("log", format!("{} attempt {}: {}", line.at, line.attempt, line_text(line)).into()));
    }
    out.key_values(&rows)
}

/// Returns the end of a task's time to live, if the task is pending or has expired.
fn expires_at(record: &Record) -> Option<Timestamp> {
    let ttl = record.policy.ttl?;
    if record.due_at.is_none() && !precedes_attempt(record.status) {
        return None;
    }
    Some(record.enqueued_at.plus(ttl))
}

/// Describes an attempt that failed or was cancelled.
fn attempt_rows(attempt: &Attempt, now: Timestamp) -> Vec<Row> {
    let ended = instant(attempt.ended_at, now);
    let line = if has_started(attempt) {
        let duration = span(attempt.ended_at.since(attempt.started_at));
        format!("attempt {} ended {ended} after {duration}", attempt.number)
    } else {
        format!("{ended}, while waiting")
    };

    let mut rows: Vec<Row> = Vec::new();
    if attempt.failure.kind.is_cancellation() {
        rows.push(("cancelled", line.into()));
        let reason = &attempt.failure.message;
        if !reason.is_empty() {
            rows.push(("  reason", reason.into()));
        }
    } else {
        rows.push(("failed", Cell::styled(line, Style::Error)));
        rows.push(("  error", (&attempt.failure).into()));
    }
    rows.extend(attempt.worker.as_ref().map(|worker| ("  worker", worker.as_str().into())));
    rows
}

/// Prints the latest `limit` events of a workflow's history.
fn show_history(
    out: &mut Output,
    record: &Record,
    related: &RelatedTasks,
    events: &[HistoryEvent],
    limit: usize,
    now: Timestamp,
) -> CliResult {
    let pauses = crate::common::workflows::FinishedTimes::of(record, events);
    let earlier = events.len().saturating_sub(limit);
    if earlier == events.len() {
        return Ok(());
    }

    let mut table = Table::default();
    for (number, event) in (1_usize..).zip(events).skip(earlier) {
        let end = event.ended_at.or(record.finished_at).unwrap_or(now);
        let style = match event.state {
            HistoryEventState::Failed | HistoryEventState::InDoubt | HistoryEventState::Skipped => Style::Error,
            HistoryEventState::Open | HistoryEventState::Unread => Style::Warning,
            _ => Style::Plain,
        };
        let (started, duration) = match event.state {
            HistoryEventState::Pending => Default::default(),
            _ => (absolute(event.started_at), span(pauses.active_time(event.started_at, end))),
        };
        let id = event.task.as_ref().map(ToString::to_string).or(event.is_inline.then(|| "inline".into()));
        table.row([
            number_cell("event", number),
            name_cell("kind", event.kind.as_str()),
            name_cell("name", &event.name),
            name_cell("state", Cell::styled(event.state_name(), style)),
            name_cell("started", started),
            number_cell("duration", duration),
            name_cell("id", Cell::optional(id)),
            text_cell("arguments", Cell::optional(event.arguments.as_ref())),
            text_cell("result or error", outcome(event, now)),
        ]);
    }
    out.write("\n")?;
    out.table(&table, "")?;
    let mut details: Vec<Row> = Vec::new();
    for (number, event) in (1_usize..).zip(events).skip(earlier) {
        details.extend(
            describe_inline_attempts(event).map(|text| ("event", format!("{number}, {}: {text}", event.name).into())),
        );
        let tasks = event.task_ids.iter().take(SHOWN_TASKS).filter_map(|id| related.get(id));
        for task in tasks.filter(|task| adds_to_history(task)) {
            details.push(("event", format!("{number}, {} {}: {}", task.task, task.id, describe_attempts(task)).into()));
        }
    }
    if !details.is_empty() {
        out.write("\n")?;
        out.key_values(&details)?;
    }
    if earlier > 0 {
        note(&format!(
            "showing the latest {limit} of {total} events; use --events {total} to show all",
            total = events.len()
        ));
    }
    Ok(())
}

/// Formats the error or the value of an event, or the due time of a timer that has not fired.
fn outcome(event: &HistoryEvent, now: Timestamp) -> String {
    let mut parts = Vec::new();
    if let Some(step) = &event.undoes {
        parts.push(format!("undoes {step}"));
    }
    parts.extend(event.waits_for.as_ref().map(|other| format!("waits for {other}")));
    parts.extend(task_counts(event));
    if let Some(error) = &event.error {
        parts.push(error.message.clone());
    } else if let Some(value) = &event.value
        && value != "null"
    {
        parts.push(value.clone());
    } else if let Some(due) = event.due_at
        && event.state == HistoryEventState::Open
    {
        parts.push(format!("due {}", instant(due, now)));
    }
    parts.join(": ")
}

/// Formats the number of started attempts and the maximum. While the task waits, the record's `attempt` is the next
/// one.
fn attempts(record: &Record) -> String {
    let is_started = match record.status {
        Status::Cancelled => record.attempts.iter().any(|entry| entry.number == record.attempt && has_started(entry)),
        status => is_attempt_started(status, record.policy.workflow),
    };
    let count = if is_started { record.attempt } else { record.attempt.saturating_sub(1) };
    attempts_of_max(count, record.policy.max_attempts)
}

/// Formats a number of attempts and the maximum, which a workflow does not have.
pub(super) fn attempts_of_max(count: u32, max: Option<u32>) -> String {
    max.map_or_else(|| count.to_string(), |max| format!("{count} of {max}"))
}

/// Returns true if the current attempt of a task has started. That of a waiting workflow has, unlike other waiting
/// tasks.
pub(super) fn is_attempt_started(status: Status, is_workflow: bool) -> bool {
    if status == Status::Waiting { is_workflow } else { !precedes_attempt(status) }
}

/// Returns true for the statuses that a task can have before its attempt.
fn precedes_attempt(status: Status) -> bool {
    matches!(status, Status::Delayed | Status::Queued | Status::Waiting | Status::Expired)
}

/// Formats how often the task was requeued, and when it last was.
fn requeued(requeue: RequeueInfo, now: Timestamp) -> Cell {
    let times = if requeue.times == 1 { "once".to_owned() } else { format!("{} times", requeue.times) };
    format!("{times}, {}", instant(requeue.at, now)).into()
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
