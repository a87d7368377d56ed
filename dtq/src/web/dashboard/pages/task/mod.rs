//! Task: what happened to one task?

mod attempts;
mod json;
mod steps;

use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use maud::{Markup, html};

use super::activity::describe;
use crate::admin::bulk::Action;
use crate::internal::phrases::{count, duration, minute, number, time_of_day};
use crate::internal::times::absolute;
use crate::store::StoreError;
use crate::types::{Record, Status, Timestamp, attempt_limit};
use crate::web::Role;
use crate::web::dashboard::fields::{link, queue_link};
use crate::web::dashboard::findings;
use crate::web::dashboard::forms::Form;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Severity, fact, next, or_notice, sentence};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// Longer JSON is a download.
const SHOWN_BYTES: usize = 16 << 10;

/// Returns the task in the field `id`.
pub(in crate::web::dashboard) async fn requested(visit: &Visit) -> Result<Record, HttpError> {
    visit.client().get(&visit.fields.required("id")?).await?.ok_or_else(HttpError::task_not_found)
}

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let task = requested(&visit).await?;
    let steps = visit.client().history(&task.id).await;
    let actions = manual_actions(&visit, &task).await;
    let main = html! {
        (head(&visit, &task))
        (attempts::table(&visit, &task))
        (or_notice("The steps", steps.map(|steps| steps::section(&steps.events))))
        (or_notice("Manual actions", actions))
        (data(&visit, &task))
    };
    Ok(Page::new(if task.status == Status::DeadLettered { "Failures" } else { "Tasks" }, &task.task, main))
}

/// Returns the payload, the result or the checkpoint as a file.
pub(in crate::web::dashboard) async fn download(visit: &Visit) -> Result<Response, HttpError> {
    visit.access.require(&[Role::Operate])?;
    let task = requested(visit).await?;
    let found = stored_json(&task).find(|(name, _)| *name == visit.fields.text("part"));
    let (name, json) = found.ok_or_else(|| HttpError::not_found("the task has no such data"))?;
    let file = format!("attachment; filename={}.json", name.to_lowercase());
    Ok(([(CONTENT_TYPE, "application/json"), (CONTENT_DISPOSITION, &file)], json.clone()).into_response())
}

fn stored_json(task: &Record) -> impl Iterator<Item = (&'static str, &Bytes)> {
    let parts =
        [("Payload", Some(&task.payload)), ("Result", task.result.as_ref()), ("Checkpoint", task.checkpoint.as_ref())];
    parts.into_iter().filter_map(|(name, json)| Some((name, json?)))
}

fn head(visit: &Visit, task: &Record) -> Markup {
    let (severity, state, detail) = state(task, visit.now());
    let queue = task.id.queue();
    let facts = html! {
        @if let Some(failure) = task.last_failure().filter(|_| task.status != Status::Succeeded) {
            @let label = if task.status == Status::Cancelled { "Reason" } else { "Error" };
            (fact(label, html! { code { (failure.message) } }))
        }
        @if let Some(progress) = &task.progress { (fact("Progress", format!("{} {}", progress.done, progress.message))) }
        (fact("Queue", html! {
            a href=(queue_link(queue)) { (queue) }
            @for finding in visit.findings_of(queue).take(2) { " " (findings::hint(visit, finding)) }
        }))
        (next(buttons(visit, task)))
    };
    sentence(severity, &format!("{} {state}.", task.task), &detail, facts)
}

/// Returns the status in words, and a second sentence.
fn state(task: &Record, now: Timestamp) -> (Severity, String, String) {
    let time = |at: Option<Timestamp>| at.map(|at| minute(at, now) + &time_of_day(at)[5..]).unwrap_or_default();
    let due = time(task.due_at);
    let finished = time(task.finished_at);
    let limit = attempt_limit(task.policy.max_attempts).map(|limit| format!(" of {limit}")).unwrap_or_default();
    let attempts = count(task.total_attempts(), "attempt");
    let plain = |state: &str, detail: &str| (Severity::Plain, state.to_owned(), detail.to_owned());
    match (task.status, task.waits_for.as_deref()) {
        (Status::Delayed, _) => plain("is delayed", &format!("It starts at {due}.")),
        (Status::Waiting, None | Some("")) => plain("is waiting", &format!("It continues at {due}.")),
        (Status::Waiting, Some(waits)) => plain("is waiting", &format!("It waits for {waits}.")),
        (Status::Queued, _) => plain("is queued", "It is ready for a worker."),
        (Status::Running, _) if task.cancel_requested => plain("is running", "Its cancellation was requested."),
        (Status::Running, _) => plain("is running", &format!("This is attempt {}{limit}.", task.attempt)),
        (Status::Retrying, _) => {
            let detail = format!("Attempt {}{limit} starts at {due}.", task.attempt.saturating_add(1));
            (Severity::Warning, "is retrying".into(), detail)
        }
        (Status::Succeeded, _) => plain(&format!("succeeded at {finished}"), &format!("It took {attempts}.")),
        (Status::Failed | Status::DeadLettered, _) => {
            let discarded = if task.discarded_at.is_some() { " Its dead letter was discarded." } else { "" };
            (Severity::Bad, format!("failed permanently at {finished}"), format!("It had {attempts}.{discarded}"))
        }
        (Status::Cancelled, _) => plain(&format!("was cancelled at {finished}"), ""),
        (Status::Expired, _) => plain(&format!("expired at {finished}"), "It did not start within its time to live."),
    }
}

fn buttons(visit: &Visit, task: &Record) -> Markup {
    let form = || Form::new(visit).hidden("id", &task.id);
    html! {
        @if !task.status.is_terminal() {
            @if Action::RunNow.statuses().contains(&task.status) { (form().button("run-now", "Run now")) }
            (form().ask("Cancel", "The task does not start again. If it is running, its cancellation is requested.", &[("cancel", "Cancel task")]))
        } @else if task.status != Status::Succeeded {
            (form().button("requeue", "Requeue"))
            @if task.payload.len() <= SHOWN_BYTES {
                @let payload = html! { label { "Payload" textarea name="payload" rows="8" { (json::indent(&task.payload)) } } };
                @let effect = "The task runs again with these arguments.";
                (form().with(payload).ask("Requeue with another payload", effect, &[("requeue-changed", "Requeue with this payload")]))
            }
            @if task.status == Status::DeadLettered && task.discarded_at.is_none() { (form().button("discard", "Discard")) }
        }
    }
}

/// Returns the recent manual actions that name the task.
async fn manual_actions(visit: &Visit, task: &Record) -> Result<Markup, StoreError> {
    let id = task.id.to_string();
    let mut entries = visit.client().queue(task.id.queue()).audit(None, 200).await?;
    entries.retain(|entry| entry.target == id);
    Ok(html! {
        @if !entries.is_empty() {
            section.section {
                h2 { "Manual actions" }
                div { @for entry in &entries { p { (minute(entry.at, visit.now())) " " (entry.actor.name) " " (describe(entry)) } } }
            }
        }
    })
}

/// Returns the payload with the options beside it, then the result, the checkpoint and the log.
fn data(visit: &Visit, task: &Record) -> Markup {
    html! {
        @for (index, (name, json)) in stored_json(task).enumerate() {
            section.section {
                h2 { (name) }
                @if !visit.is_operator() {
                    p.zero { "Only the operate role sees it." }
                } @else if json.len() > SHOWN_BYTES {
                    @let file = link("download", [("id", task.id.to_string().as_str()), ("part", name)]);
                    p { a href=(file) { "Download " (number(json.len() as u64)) " bytes" } }
                } @else {
                    pre { (json::indent(json)) }
                }
                @if index == 0 { (options(visit, task)) }
            }
        }
        @if visit.is_operator() && !task.log.is_empty() {
            section.section { h2 { "Log" } pre { @for line in &task.log { (time_of_day(line.at)) " " (line.text) "\n" } } }
        }
    }
}

fn options(visit: &Visit, task: &Record) -> Markup {
    // Keys are built from arguments.
    let key = |key: &Option<String>| key.clone().filter(|_| visit.is_operator());
    let options = [
        ("Enqueued", Some(absolute(task.enqueued_at))),
        (
            "Requeued",
            task.requeued
                .map(|requeue| format!("{}, last at {}", count(requeue.times.into(), "time"), absolute(requeue.at))),
        ),
        ("Priority", Some(task.priority.to_string())),
        ("Timeout", task.policy.timeout.map(duration)),
        ("Time to live", task.policy.ttl.map(duration)),
        ("Key", key(&task.idempotency_key)),
        ("Unique key", key(&task.unique_key)),
    ];
    html! {
        dl {
            (fact("Id", html! { code { (task.id) } button.plain.copy type="button" { "Copy" } }))
            @for (name, value) in options { @if let Some(value) = value { (fact(name, value)) } }
        }
    }
}
