//! Applies an action to all tasks that match a filter, in parts of a few seconds.
//!
//! The server keeps no state. The page after each part has the form for the next one, and the script sends it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use dtq_core::types::Timestamp;
use dtq_runtime::admin::bulk::{Action, BulkAction, skipped_by_reason};
use dtq_runtime::admin::{ActionOutcome, BulkReport, TaskFilter};
use maud::html;

use super::fields::{parse, parse_filter};
use super::layout::Page;
use super::parts::{head, long_fact, prose};
use super::visit::Visit;
use crate::diagnostics::finding::Level;
use crate::text::phrases::number;
use crate::web::errors::HttpError;

/// How long one request works.
const TIME_LIMIT: Duration = Duration::from_secs(2);

pub(super) async fn apply(visit: Visit) -> Result<Response, HttpError> {
    let fields = &visit.fields;
    // Only a form for many tasks asks the visitor to type a word. Other forms have neither field, so both are empty.
    if fields.text("confirm") != fields.text("word") {
        return Err(HttpError::invalid(format!("type “{}” to confirm", fields.text("word"))));
    }
    let action = fields.action(&visit.client())?;
    let mut progress = Progress::so_far(&visit, action)?;
    let (bulk, _) = begin(&visit, parse_filter(fields.text("filter"))?, action).await?;
    let (report, next) = bulk.run_part(fields.text("reason"), fields.get("after"), TIME_LIMIT).await?;
    progress.add(&report);
    Ok(match next {
        Some(next) => progress.continues(&visit, &next),
        None => progress.finished(&visit, "bulk"),
    })
}

/// Returns an action on the tasks that matched a filter at the time in the field `as_of`, and that time.
pub(super) async fn begin(
    visit: &Visit,
    filter: TaskFilter,
    action: Action,
) -> Result<(BulkAction, Timestamp), HttpError> {
    let is_selected = |queue| filter.queue.is_empty() || filter.queue.contains(queue);
    if let Some((queue, _)) = visit.overview().unreadable.iter().find(|(queue, _)| is_selected(queue)) {
        return Err(HttpError::conflict(format!("{queue} cannot be read; nothing was changed")));
    }
    let as_of = visit.site.as_of(Some(Timestamp::from_millis(visit.fields.required("as_of")?))).await?;
    let tasks = visit.client().tasks_matching(filter).with_force(is_forced(visit));
    Ok((BulkAction::begin(tasks, action, Some(as_of)).await?, as_of))
}

/// Returns true if the visitor has seen why a requeue was refused, and has sent it again with force.
pub(super) fn is_forced(visit: &Visit) -> bool {
    visit.fields.text("force") == "true"
}

/// The numbers of tasks that an action has reached.
pub(super) struct Progress {
    action: Action,
    done: u64,
    /// Running tasks and workflows, which end later.
    requested: u64,
    /// The skipped tasks by reason. The form for the next part has a field such as `skipped=3 not found` for each.
    skipped: BTreeMap<String, u64>,
    /// Dead letters that a later call has superseded.
    discarded: u64,
    /// Requeued tasks that had enqueued their `on_failure` task.
    after_on_failure: u64,
    /// The distinct reasons why tasks need force.
    risks: BTreeSet<String>,
    /// Why the first task was refused, if any was.
    refusal: Option<String>,
}

/// Returns the fields of the request, without those that have the state of an action in several parts.
fn request(visit: &Visit) -> impl Iterator<Item = (&str, &str)> {
    visit.fields.iter().filter(|(name, _)| {
        !["after", "done", "requested", "skipped", "discarded", "after_on_failure", "risk", "refusal"].contains(name)
    })
}

impl Progress {
    /// Returns the progress of the earlier parts.
    pub(super) fn so_far(visit: &Visit, action: Action) -> Result<Self, HttpError> {
        let count = |name| visit.fields.optional::<u32>(name).map(|count| u64::from(count.unwrap_or(0)));
        let mut skipped = BTreeMap::new();
        for field in visit.fields.all::<String>("skipped")? {
            let (tasks, reason) = field.split_once(' ').unwrap_or_default();
            skipped.insert(reason.to_owned(), u64::from(parse::<u32>("skipped", tasks)?));
        }
        Ok(Self {
            action,
            done: count("done")?,
            requested: count("requested")?,
            skipped,
            discarded: count("discarded")?,
            after_on_failure: count("after_on_failure")?,
            risks: visit.fields.all::<String>("risk")?.into_iter().collect(),
            refusal: visit.fields.optional("refusal")?,
        })
    }

    pub(super) fn add(&mut self, report: &BulkReport) {
        self.done += report.done;
        self.requested += report.requested;
        self.discarded += report.discarded;
        self.after_on_failure += report.after_on_failure;
        for (tasks, reason) in skipped_by_reason(report) {
            self.skip(tasks, reason);
        }
        for task in &report.refused {
            match &task.outcome {
                ActionOutcome::NeedsForce(risk) => {
                    self.skip(1, "needs force");
                    self.risks.insert(risk.clone());
                    continue;
                }
                ActionOutcome::Unchangeable(reason) => self.skip(1, &reason.to_string()),
                // These reasons can differ for every task, so only the first is shown.
                _ => self.skip(1, "could not continue"),
            }
            self.refusal.get_or_insert_with(|| format!("Task {} was {}.", task.id, task.outcome));
        }
    }

    fn skip(&mut self, tasks: u64, reason: &str) {
        *self.skipped.entry(reason.to_owned()).or_default() += tasks;
    }

    /// Returns the page with the result. `path` is where the request was sent.
    pub(super) fn finished(&self, visit: &Visit, path: &str) -> Response {
        let mut sentences = Vec::new();
        if self.after_on_failure > 0 {
            sentences.push(format!("{} had already enqueued an on_failure task.", number(self.after_on_failure)));
        }
        for (reason, tasks) in &self.skipped {
            sentences.push(format!("{} skipped ({reason}).", number(*tasks)));
        }
        sentences.extend(self.risks.iter().map(|risk| format!("Not requeued: {}.", risk.replace('`', ""))));
        sentences.extend(self.refusal.clone());
        if self.discarded > 0 {
            sentences.push(format!("{} discarded (superseded by a later call).", number(self.discarded)));
        }
        let detail = sentences.join(" ");
        let buttons = html! {
            @if !self.risks.is_empty() {
                form method="post" action=(path) {
                    @for (name, value) in request(visit).chain([("force", "true")]) {
                        input type="hidden" name=(name) value=(value);
                    }
                    button { "Force requeue" }
                }
            }
            a.button.primary href=(visit.here) { "Back" }
        };
        self.page(visit, &detail, buttons)
    }

    /// Returns the page with the form for the next part.
    fn continues(&self, visit: &Visit, cursor: &str) -> Response {
        let counts = [
            ("done", self.done),
            ("requested", self.requested),
            ("discarded", self.discarded),
            ("after_on_failure", self.after_on_failure),
        ];
        let state = counts.into_iter().map(|(name, count)| (name, count.to_string()));
        let state = state.chain(self.risks.iter().map(|risk| ("risk", risk.clone())));
        let state = state.chain(self.skipped.iter().map(|(reason, tasks)| ("skipped", format!("{tasks} {reason}"))));
        let state = state.chain(self.refusal.clone().map(|text| ("refusal", text)));
        let buttons = html! {
            form #next-part method="post" action="bulk" {
                @for (name, value) in request(visit).chain([("after", cursor)]) {
                    input type="hidden" name=(name) value=(value);
                }
                @for (name, value) in state { input type="hidden" name=(name) value=(value); }
                button.primary { "Continue" }
            }
            a.button href=(visit.here) { "Stop" }
        };
        self.page(visit, "More tasks remain. Closing this page stops the action.", buttons)
    }

    fn page(&self, visit: &Visit, detail: &str, buttons: maud::Html) -> Response {
        let done = format!("{} {}", number(self.done), self.action.past_participle());
        let headline = match (self.done, self.requested) {
            (_, 0) => format!("{done}."),
            (0, requested) => format!("Cancellation requested for {}.", number(requested)),
            (_, requested) => format!("{done}, cancellation requested for {}.", number(requested)),
        };
        let facts = html! { @if !detail.is_empty() { (long_fact("Note", prose(detail))) } };
        let page = Page::new("", &headline, head(Level::Ok, &headline, facts, buttons));
        visit.render(Page { is_live: false, ..page }).into_response()
    }
}
