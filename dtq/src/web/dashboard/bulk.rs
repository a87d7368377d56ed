//! Applies an action to all tasks that match a filter, in parts of a few seconds.
//!
//! The server keeps no state. The page after each part has the form for the next one, and the script sends it.

use std::time::{Duration, Instant};

use axum::response::{IntoResponse, Response};
use maud::html;

use super::filter::Filter;
use super::layout::Page;
use super::parts::{Tone, next, sentence};
use super::visit::Visit;
use crate::admin::{BulkPart, BulkReport, Tasks};
use crate::client::Queue;
use crate::internal::phrases::number;
use crate::store::{RequeueFrom, TaskAction};
use crate::types::{DeadLetterFilter, QueueName, Status, Timestamp};
use crate::web::errors::HttpError;

/// How long one request works.
const PART: Duration = Duration::from_secs(2);

pub(super) async fn apply(visit: Visit) -> Result<Response, HttpError> {
    let (fields, began) = (&visit.fields, Instant::now());
    if fields.text("confirm") != fields.text("word") {
        return Err(HttpError::invalid(format!("type “{}” to confirm; nothing was changed", fields.text("word"))));
    }
    let as_of = visit.site.as_of(Some(Timestamp::from_millis(fields.required("as_of")?))).await?;
    let filter = Filter::parse(fields.text("filter"), as_of)?;
    if let Some((queue, _)) = visit.overview().unreadable.iter().find(|(queue, _)| filter.has_queue(queue)) {
        return Err(HttpError::conflict(format!("{queue} cannot be read; nothing was changed")));
    }
    let so_far = |name| fields.optional::<u32>(name).map(|count| u64::from(count.unwrap_or(0)));
    let mut progress = Progress { done: so_far("done")?, unchanged: so_far("unchanged")? };
    let reached = fields.text("queue");
    for state in filter.select(visit.overview()) {
        let name = &state.name;
        if name.as_str() < reached {
            continue;
        }
        let Some(time) = PART.checked_sub(began.elapsed()) else { return Ok(progress.continues(&visit, name, "")) };
        let next = fields.get("next").filter(|next| name.as_str() == reached && !next.is_empty()).map(str::to_owned);
        let (report, next) = act(&visit, &filter, visit.client().queue(name), BulkPart { as_of, next, time }).await?;
        progress.done += report.done + report.requested;
        progress.unchanged += report.left_alone + report.refused.len() as u64;
        if let Some(next) = next {
            return Ok(progress.continues(&visit, name, &next));
        }
    }
    Ok(progress.finished(&visit))
}

/// Applies a part of the action to one queue. Returns the position of the next part.
async fn act(
    visit: &Visit,
    filter: &Filter,
    queue: Queue,
    part: BulkPart,
) -> Result<(BulkReport, Option<String>), HttpError> {
    let (fields, reason) = (&visit.fields, visit.fields.text("reason"));
    let tasks = filter.statuses.iter().copied().fold(queue.tasks(), Tasks::status).matching(filter.tasks.clone());
    let action = match (fields.text("action"), filter.statuses.contains(&Status::DeadLettered)) {
        ("cancel", _) => return Ok(tasks.cancel_part(reason, part).await?),
        ("requeue", true) => TaskAction::Requeue { from: RequeueFrom::DeadLetters, payload: None },
        ("discard", true) => TaskAction::Discard,
        (other, _) => return Err(HttpError::invalid(format!("{other:?} is no action for these tasks"))),
    };
    // A row of the page Failures selects dead letters by their error.
    let Some(pattern) = fields.get("pattern") else {
        return Ok(tasks.act_on_dead_letters(&action, reason, part).await?);
    };
    let (task, kind) = (filter.tasks.task.clone(), fields.optional("kind")?);
    let same_error = DeadLetterFilter { task, kind, pattern: Some(pattern.to_owned()), ..DeadLetterFilter::default() };
    Ok(queue.dead_letters().matching(same_error).act_part(&action, reason, part).await?)
}

/// The numbers of tasks that an action has reached.
pub(super) struct Progress {
    pub(super) done: u64,
    pub(super) unchanged: u64,
}

impl Progress {
    /// Returns the page with the result.
    pub(super) fn finished(&self, visit: &Visit) -> Response {
        let detail = match self.unchanged {
            0 => String::new(),
            tasks => format!("{} had another status, or a unique key that is in use.", number(tasks)),
        };
        self.page(visit, &detail, html! { a.button.primary href=(visit.here) { "Back" } })
    }

    /// Returns the page with the form for the next part.
    fn continues(&self, visit: &Visit, queue: &QueueName, position: &str) -> Response {
        let (done, unchanged) = (self.done.to_string(), self.unchanged.to_string());
        let state = [("queue", queue.as_str()), ("next", position), ("done", &done), ("unchanged", &unchanged)];
        let request = visit.fields.iter().filter(|(name, _)| state.iter().all(|(other, _)| other != name));
        let buttons = html! {
            form #next-part method="post" action="bulk" {
                @for (name, value) in request.chain(state) { input type="hidden" name=(name) value=(value); }
                button.primary { "Continue" }
            }
            a.button href=(visit.here) { "Stop" }
        };
        self.page(visit, "More tasks follow. Closing this page stops the action.", buttons)
    }

    fn page(&self, visit: &Visit, detail: &str, buttons: maud::Markup) -> Response {
        let verb = match visit.fields.text("action") {
            "cancel" => "cancelled",
            "discard" => "discarded",
            _ => "requeued",
        };
        let headline = format!("{} {verb}.", number(self.done));
        let page = Page::new("", &headline, sentence(Tone::Plain, &headline, detail, next(buttons)));
        visit.render(Page { is_live: false, ..page }).into_response()
    }
}
