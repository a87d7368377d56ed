//! Task: what happened to one task?

mod attempts;
mod history;
mod json;

use std::borrow::Cow;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use dtq_core::build;
use dtq_core::internal::sorted_distinct;
use dtq_core::store::{ActionOutcome, StoreError, UNREAD_SIGNAL};
use dtq_core::types::stored_secrets::redact;
use dtq_core::types::{ErrorKind, Metadata, Record, Status, Timestamp};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::workflow::{HistoryEvent, HistoryEventKind, HistoryEventState, WorkflowHistory};
use futures_util::StreamExt;
use maud::{Html, html};

use super::activity::describe;
use crate::common::groups::describe_wait;
use crate::common::workflows::{RelatedTasks, describe_attempts, line_text, read_related};
use crate::diagnostics::finding::{Fact, Kind, Level};
use crate::text::phrases::{count, duration, minute, number, time_of_day};
use crate::text::times::absolute;
use crate::web::dashboard::fields::{link, queue_link, task_link, tasks_link};
use crate::web::dashboard::findings;
use crate::web::dashboard::forms::{Field, Form, change};
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{fact, head, long_fact, message, or_notice, status};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;
use crate::web::visibility::values;
use crate::web::{Role, streams};

/// Longer JSON is a download.
const SHOWN_BYTES: usize = 16 << 10;

/// The number of signal names that the form suggests.
const MAX_SUGGESTIONS: usize = 20;

/// Returns the task in the field `id`, as the visitor sees it.
pub(in crate::web::dashboard) async fn requested(visit: &Visit) -> Result<Record, HttpError> {
    let task = visit.client().get(&visit.fields.required("id")?).await?.ok_or_else(HttpError::task_not_found)?;
    Ok(values::record(task, visit.access.role()))
}

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let task = requested(&visit).await?;
    let shown = |all: &_| history::with_own_rows(all, history::selected(&visit, all).unwrap_or_default());
    let (history, unreadable) = match visit.client().history_showing(&task.id, &shown).await {
        Ok(history) => (values::history(history, visit.access.role()), html! {}),
        Err(error) => (WorkflowHistory::default(), or_notice("The history", Err(error))),
    };
    let events = history::selected(&visit, &history)?;
    let mut ids = history::shown_tasks(&visit, &history, events.clone());
    ids.extend(task.parent.iter().chain(&task.blocked_by));
    let related = read_related(&visit.client(), ids).await.into_iter();
    let related: RelatedTasks = related.map(|(id, task)| (id, values::record(task, visit.access.role()))).collect();
    let actions = manual_actions(&visit, &task).await;
    let wait = match visit.queue(task.id.queue()) {
        Some(queue) => describe_wait(&visit.client(), &task, &queue.limits, visit.now()).await?,
        None => None,
    };
    let is_failed_workflow =
        !history.events.is_empty() && task.status.is_terminal() && task.status != Status::Succeeded;
    let refusal = if is_failed_workflow { visit.client().requeue_refusal(&task.id).await.ok().flatten() } else { None };
    // Pressing the button leads to the risks, and offers force.
    let can_requeue = matches!(refusal, None | Some(ActionOutcome::NeedsForce(_)));
    let main = html! {
        (summary(&visit, &task, &related, &history, wait, buttons(&visit, &task, &history, can_requeue)))
        (unreadable)
        @if !task.status.is_terminal() { template data-unfinished {} }
        (history::waterfall(&visit, &task, &related, &history, events))
        // The attempts of a workflow say something only if they have failed.
        @if history.events.is_empty() || task.status == Status::Retrying || task.attempts.len() > 1 {
            (attempts::table(&visit, &task))
        }
        (or_notice("Manual actions", actions))
        (data(&visit, &task))
    };
    Ok(Page::new(if task.status == Status::DeadLettered { "Failures" } else { "Tasks" }, &task.task, main))
}

/// Returns the stream of updates for the page's script. Unlike the API, this route accepts a session, and the stream
/// ends with that.
pub(in crate::web::dashboard) async fn watch(headers: HeaderMap, visit: Visit) -> Result<Response, HttpError> {
    let Visit { site, access, fields, .. } = visit;
    let response = streams::watch(&site, &access, &fields.required("id")?, streams::resume_at(&headers, None)).await?;
    let session_end = async move { site.session_end(&headers).await };
    Ok(response.map(|body| Body::from_stream(body.into_data_stream().take_until(session_end))))
}

/// Returns the payload, the result or the checkpoint as a file.
pub(in crate::web::dashboard) async fn download(visit: &Visit) -> Result<Response, HttpError> {
    visit.access.require(&[Role::Operate])?;
    let task = requested(visit).await?;
    let found = stored_json(&task).find(|(name, _)| *name == visit.fields.text("part"));
    let (name, json) = found.ok_or_else(|| HttpError::not_found("the task has no such data"))?;
    let file = format!("attachment; filename={}.json", name.to_lowercase());
    Ok(([(CONTENT_TYPE, "application/json"), (CONTENT_DISPOSITION, &file)], json.into_owned()).into_response())
}

/// Returns the payload, the result and the checkpoint, with their secrets redacted.
fn stored_json(task: &Record) -> impl Iterator<Item = (&'static str, Cow<'_, [u8]>)> {
    let parts =
        [("Payload", Some(&task.payload)), ("Result", task.result.as_ref()), ("Checkpoint", task.checkpoint.as_ref())];
    parts.into_iter().filter_map(|(name, json)| Some((name, redact(json?))))
}

fn summary(
    visit: &Visit,
    task: &Record,
    related: &RelatedTasks,
    history: &WorkflowHistory,
    wait: Option<String>,
    buttons: Html,
) -> Html {
    let queue = task.id.queue();
    let current_failure =
        if matches!(task.status, Status::Succeeded | Status::Waiting) { None } else { task.last_failure() };
    let facts = html! {
        @if let Some(failure) = current_failure {
            @let label = if task.status == Status::Cancelled { "Reason" } else { "Error" };
            (long_fact(label, message(&failure.message)))
        }
        @for (label, value) in status_facts(task, wait, visit.now()) { (fact(label, value)) }
        @if !task.status.is_terminal() { (undoing(history)) }
        @if let Some(crashes) = describe_crashes(task) { (fact("Crashes", crashes)) }
        @if let Some(progress) = &task.progress {
            (fact("Progress", html! { span #progress { (progress.done) " " (progress.message) } }))
        }
        @if let Some(first) = task.blocked_by.as_ref().and_then(|id| related.get(id)) {
            (fact("Blocked by", html! { a href=(task_link(&first.id)) { (first.id) } " " (describe_attempts(first)) }))
        }
        @if let Some(id) = &task.parent {
            @let parent = related.get(id);
            (fact("Step of", html! {
                a href=(task_link(id)) { @if let Some(parent) = parent { (parent.task) } @else { (id) } }
                @if let Some(parent) = parent { " " (status(parent.status)) }
            }))
        }
        @if history.round > 0 { (fact("Continued as new", count(history.round.into(), "time"))) }
        (fact("Queue", html! {
            a href=(queue_link(queue)) { (queue) }
            // Another saga's cleanup would look like this task's own.
            @let trouble = visit.troubles_of(queue).find(|finding| finding.kind != Kind::UnfinishedSaga);
            @if let Some(finding) = trouble { " " (findings::hint(finding)) }
        }))
    };
    let (level, state) = describe_status(task);
    head(level, &format!("{} {state}.", task.task), facts, buttons)
}

/// Says why an unfinished workflow is being undone, and which of its cleanups has failed.
fn undoing(history: &WorkflowHistory) -> Html {
    let cancellation = history.events.iter().rfind(|event| event.kind == HistoryEventKind::Cancellation);
    let reason = cancellation.map(|event| &event.name).filter(|reason| history.has_compensated && !reason.is_empty());
    let failed =
        history.events.iter().find(|event| is_unfinished_cleanup(event) && event.state == HistoryEventState::Failed);
    html! {
        @if let Some(reason) = reason { (fact("Reason", reason)) }
        @if let Some(HistoryEvent { name, error: Some(error), .. }) = failed {
            (long_fact("Failed", html! {
                (name) ": " (message(&error.message))
            }))
            (long_fact("Remedy", "You can repeat it once the other steps have ended."))
        }
    }
}

/// Says how many attempts were lost with their worker, if any were. A requeue resets the count.
fn describe_crashes(task: &Record) -> Option<String> {
    if task.crashes == 0 {
        return None;
    }
    let mut text = format!("{} lost with a worker.", count(task.crashes.into(), "attempt"));
    if !task.policy.workflow {
        text += &format!(" The limit is {}.", task.policy.max_crashes);
    }
    Some(text)
}

/// Returns the words after the task's name, such as `is queued`. A failure is red only if it is sure to need a person.
fn describe_status(task: &Record) -> (Level, &'static str) {
    match (task.status, task.last_failure().map(|failure| failure.kind)) {
        (Status::Retrying, Some(ErrorKind::Blocked)) => (Level::Problem, "is blocked"),
        (Status::DeadLettered, Some(ErrorKind::Cleanup)) => (Level::Problem, "could not clean up"),
        (Status::Failed | Status::DeadLettered, Some(ErrorKind::Undone)) => (Level::Ok, "was undone"),
        (Status::Failed | Status::DeadLettered, _) => (Level::Warning, "failed permanently"),
        _ if task.cancel_requested => (Level::Ok, "is being cancelled"),
        (Status::Retrying, _) => (Level::Warning, "is retrying"),
        (Status::Delayed, _) => (Level::Ok, "is delayed"),
        (Status::Waiting, _) => (Level::Ok, "is waiting"),
        (Status::Queued, _) => (Level::Ok, "is queued"),
        (Status::Running, _) => (Level::Ok, "is running"),
        (Status::Succeeded, _) => (Level::Ok, "succeeded"),
        (Status::Cancelled, _) => (Level::Ok, "was cancelled"),
        (Status::Expired, _) => (Level::Ok, "expired before it could start"),
    }
}

/// `wait` says what keeps a queued task from starting.
fn status_facts(task: &Record, wait: Option<String>, now: Timestamp) -> impl Iterator<Item = Fact> {
    // Appends the seconds: `02:41:07`, or `14 Dec 02:41:07`.
    let time = |at: Timestamp| minute(at, now) + &time_of_day(at)[5..];
    let limit = task.policy.max_attempts.map(|limit| format!(" of {limit}")).unwrap_or_default();
    let attempt = match task.status {
        Status::Running => Some(task.attempt),
        Status::Retrying => Some(task.attempt.saturating_add(1)),
        _ => None,
    };
    // Otherwise the headline says so.
    let is_cancelled_while_blocked = task.cancel_requested && describe_status(task).0 == Level::Problem;
    let facts = [
        ("Waits for", task.waits_for.clone().filter(|awaited| !awaited.is_empty())),
        ("Waits because", wait),
        ("Attempt", attempt.map(|number| format!("{number}{limit}"))),
        ("Due", task.due_at.map(time)),
        ("Cancellation", is_cancelled_while_blocked.then(|| "requested".to_owned())),
        ("Finished", task.finished_at.map(time)),
        ("Discarded", task.discarded_at.map(time)),
    ];
    facts.into_iter().filter_map(|(label, value)| Some((label, value?)))
}

fn buttons(visit: &Visit, task: &Record, history: &WorkflowHistory, can_requeue: bool) -> Html {
    if !task.status.is_terminal() {
        buttons_for_unfinished(visit, task, history)
    } else if task.status == Status::Succeeded {
        html! {}
    } else {
        buttons_for_unsuccessful(visit, task, history, can_requeue)
    }
}

fn buttons_for_unfinished(visit: &Visit, task: &Record, history: &WorkflowHistory) -> Html {
    let form = || Form::new(visit).hidden("id", &task.id);
    let has_history = !history.events.is_empty();
    // The caller of a declared task does not know whether it is a workflow, so the policy may not say so.
    let is_workflow = task.policy.workflow || has_history;
    html! {
        @if Action::RunNow.statuses().contains(&task.status) { (form().button("run-now", "Run now")) }
        @if task.status != Status::Running && !has_history {
            (change(form(), "Change", "The task keeps its id. If it is queued, it goes to the end of its priority."))
        }
        @if is_workflow {
            @if !history.has_compensated { (signal_form(form(), task, history)) }
            @if history.events.iter().any(
                |event| event.kind == HistoryEventKind::Signal && event.state == HistoryEventState::Skipped
            ) {
                @let effect = "No later version of the workflow will receive the signals that it could not read.";
                (form().ask("Drop unreadable signals", effect, &[("drop-signals", "Drop signals")]))
            }
            @if history.has_passed_pivot {
                @let effect =
                    "It has passed its pivot, so only force stops it. Nothing is undone, and no final step runs.";
                (form().ask("Cancel", effect, &[("force-cancel", "Force cancellation")]))
            } @else {
                @let effect = "Its steps are cancelled, and its compensations run. \
                               A forced cancellation neither compensates nor waits for the steps.";
                (form().ask("Cancel", effect, &[("cancel", "Cancel workflow"), ("force-cancel", "Force cancellation")]))
            }
        } @else {
            (form().ask(
                "Cancel",
                "The task will not start again. If it is running, its cancellation is requested.",
                &[("cancel", "Cancel task")],
            ))
        }
    }
}

fn buttons_for_unsuccessful(visit: &Visit, task: &Record, history: &WorkflowHistory, can_requeue: bool) -> Html {
    let form = || Form::new(visit).hidden("id", &task.id);
    let is_workflow = task.policy.workflow || !history.events.is_empty();
    let is_dead_letter = task.status == Status::DeadLettered && task.discarded_at.is_none();
    let ended_with =
        |kind| task.status == Status::DeadLettered && task.last_failure().is_some_and(|failure| failure.kind == kind);
    let (has_cleanup_error, is_undone) = (ended_with(ErrorKind::Cleanup), ended_with(ErrorKind::Undone));
    if task.task == UNREAD_SIGNAL {
        return html! { @if is_dead_letter { (form().button("discard", "Discard")) } };
    }
    if let Some(parent) = &task.parent
        && !has_cleanup_error
    {
        // A requeue of the workflow repeats the step. A step that runs by itself returns its result to nobody.
        return html! { a.button.primary href=(task_link(parent)) { "Open workflow" } };
    }
    // The operator must first resolve such a step.
    let is_stopped_by_step_in_doubt =
        has_cleanup_error && history.steps().any(|step| step.state == HistoryEventState::InDoubt);
    html! {
        @if can_requeue && !has_cleanup_error { (form().button("requeue", "Requeue")) }
        @if has_cleanup_error {
            (form().button("requeue", "Continue"))
            @let effect = "Do this only if its failed compensations and final steps are no longer needed, and its \
                           steps in doubt have left no effect. The remaining compensations then run.";
            (form().ask("I have done it by hand", effect, &[("skip-failed", "Skip failed steps")]))
        }
        @if task.payload.len() <= SHOWN_BYTES && !has_cleanup_error && !is_undone {
            @let payload = Field::new("Payload", "payload").rows(8).value(json::indent(&redact(&task.payload)));
            @let effect = "The task runs again from the beginning, with these arguments.";
            (form().with(payload).ask("Edit and requeue", effect, &[("requeue-changed", "Requeue with this payload")]))
        }
        @if is_workflow && !is_stopped_by_step_in_doubt {
            @let effect = "The workflow discards its history and runs from the beginning. Steps that have succeeded \
                           run again, unless they still own a key.";
            (form().ask("Restart", effect, &[("restart", "Restart workflow")]))
            @if is_dead_letter && !is_undone {
                @let effect = "The workflow runs its pending compensations, and ends as cancelled.";
                @if !history.has_passed_pivot {
                    (form().ask("Give up", effect, &[("compensate", "Cancel and compensate")]))
                }
                @if !task.last_failure().is_some_and(|failure| failure.kind.ends_saga()) {
                    (signal_form(form(), task, history))
                }
            }
        }
        @if is_dead_letter && task.group.is_some() {
            @let effect = "If this dead letter holds an ordered group, the later tasks of the group run without it.";
            (form().ask("Discard", effect, &[("discard", "Discard dead letter")]))
        } @else if is_dead_letter {
            (form().button("discard", "Discard"))
        }
    }
}

fn is_unfinished_cleanup(event: &HistoryEvent) -> bool {
    matches!(event.kind, HistoryEventKind::Compensation | HistoryEventKind::Finally)
        && !matches!(event.state, HistoryEventState::Done | HistoryEventState::Skipped)
}

/// Returns the form that sends a signal. It suggests the signals that the workflow waits for.
fn signal_form(form: Form<'_>, task: &Record, history: &WorkflowHistory) -> Html {
    let waits = history.events.iter().filter(|event| event.kind == HistoryEventKind::Signal);
    let waits = waits.filter(|event| event.state == HistoryEventState::Open);
    let awaited = sorted_distinct(waits.map(|event| &event.name).take(MAX_SUGGESTIONS));
    // With a default among several, a hasty visitor could approve what they meant to reject.
    let only = if let [name] = &awaited[..] { name.as_str() } else { "" };
    let name = Field::new("Signal", "signal").value(only).required().suggesting(awaited.into_iter().cloned().collect());
    let effect = if task.status.is_terminal() {
        "The workflow receives the signal once it is requeued."
    } else {
        "The workflow keeps the signal until it waits for one with this name."
    };
    form.with(name).with(Field::new("Value as JSON", "value").rows(3).placeholder("null")).dialog(
        "Send signal",
        effect,
        &[("signal", "Send")],
    )
}

/// Returns the manual actions that name the task, among the latest 200 of its queue. The audit log cannot be read by
/// task.
async fn manual_actions(visit: &Visit, task: &Record) -> Result<Html, StoreError> {
    let mut entries = visit.client().queue(task.id.queue()).audit(None, 200).await?;
    entries.retain(|entry| entry.task_id().as_ref() == Some(&task.id));
    Ok(html! {
        @if !entries.is_empty() {
            section.section {
                h2 { "Recent manual actions" }
                div {
                    @for entry in &entries {
                        p { (minute(entry.at, visit.now())) " " (entry.actor.name) " " (describe(entry)) }
                    }
                }
            }
        }
    })
}

/// Returns the payload with the options beside it, then the result, the checkpoint and the log.
fn data(visit: &Visit, task: &Record) -> Html {
    html! {
        @for (index, (name, json)) in stored_json(task).enumerate() {
            section.section {
                h2 { (name) }
                @if !visit.is_operator() {
                    p.zero { "Only the operate role can see this." }
                } @else if json.len() > SHOWN_BYTES {
                    @let file = link("download", [("id", task.id.to_string().as_str()), ("part", name)]);
                    p { a href=(file) { "Download " (number(json.len() as u64)) " bytes" } }
                } @else {
                    pre { (json::indent(&json)) }
                }
                @if index == 0 { (options(task)) }
            }
        }
        // A record has only the latest lines. The script replaces them with the whole log, and follows it.
        section #log .section hidden[task.log.is_empty()]
            data-watch=(link("watch", [("id", task.id.to_string().as_str())])) {
            h2 { "Log" }
            pre { @for line in &task.log { (time_of_day(line.at)) " " (line_text(line)) "\n" } }
        }
    }
}

/// Returns a link to the tasks that have this pair of metadata.
fn same_pair_link(key: &str, value: &str) -> Html {
    let filter = build!(TaskFilter { meta: Metadata::from_iter([(key, value)]), ..TaskFilter::default() });
    html! { a href=(tasks_link(&filter.to_string())) { code { (key) "=" (value) } } }
}

/// Returns a link to the tasks of the same group that are unfinished or dead letters.
fn same_group_link(task: &Record, group: &str) -> Html {
    let filter = build!(TaskFilter {
        queue: vec![task.id.queue().clone()],
        status: [Status::DeadLettered].into_iter().chain(Status::UNFINISHED).collect(),
        task: Some(task.task.clone()),
        group: Some(group.to_owned()),
        ..TaskFilter::default()
    });
    html! { a href=(tasks_link(&filter.to_string())) { code { (group) } } }
}

fn options(task: &Record) -> Html {
    let options = [
        ("Enqueued", Some(absolute(task.enqueued_at))),
        (
            "Requeued",
            task.requeued
                .map(|requeue| format!("{}, last at {}", count(requeue.times.into(), "time"), absolute(requeue.at))),
        ),
        ("Priority", Some(task.priority.to_string())),
        (
            "Timeout",
            task.policy.timeout.map(|timeout| if timeout.is_zero() { "none".to_owned() } else { duration(timeout) }),
        ),
        ("Time to live", task.policy.ttl.map(duration)),
        ("Idempotency key", task.idempotency_key.clone()),
        ("Unique key", task.unique_key.clone()),
    ];
    html! {
        dl {
            (fact("Id", html! { code { (task.id) } button.plain.copy type="button" { "Copy" } }))
            @for (name, value) in options { @if let Some(value) = value { (fact(name, value)) } }
            @if let Some(group) = &task.group { (fact("Group", same_group_link(task, group))) }
            @if !task.metadata.is_empty() {
                (fact("Metadata", html! {
                    @for (key, value) in task.metadata.iter() { (same_pair_link(key, value)) " " }
                }))
            }
        }
    }
}
