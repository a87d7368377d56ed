//! Tasks: which tasks match a filter?

use std::collections::HashMap;

use dtq_core::build;
use dtq_core::store::CheckedChanges;
use dtq_core::types::{Status, TaskSummary};
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::admin::scan::Scan;
use dtq_runtime::admin::{TaskFilter, TaskPage};
use maud::{Html, html};

use super::confirm::statuses_for;
use crate::common::keys::own_key;
use crate::common::overview::QueueState;
use crate::text::phrases::{group_name, minute, number};
use crate::web::dashboard::fields::{parse_filter, queue_link, task_link, tasks_link};
use crate::web::dashboard::forms::Form;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Cell, excerpt, heads, prose, status};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;
use crate::web::visibility::values;

const ROWS: usize = 50;
const FEW_QUEUES: usize = 16;

/// The filter of the page when the visitor has not given one.
const DEFAULT_FILTER: &str = "status:unfinished,dead_lettered";

/// The statuses whose current numbers the store knows.
const COUNTED: [Status; 6] =
    [Status::Running, Status::Retrying, Status::Queued, Status::Delayed, Status::Waiting, Status::DeadLettered];

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    matching(&visit).await.or_else(|error| {
        // The visitor can correct the filter on the same page.
        let main = html! { (filter_form(&visit, html! {})) p.more.bad { (error.detail()) } };
        if error.status().is_client_error() { Ok(Page { section: "Tasks", main, ..error.into() }) } else { Err(error) }
    })
}

fn filter_text(visit: &Visit) -> &str {
    visit.fields.get("filter").unwrap_or(DEFAULT_FILTER)
}

async fn matching(visit: &Visit) -> Result<Page, HttpError> {
    let filter = parse_filter(filter_text(visit))?;
    if filter.reveals_payloads() && !visit.is_operator() {
        let remedy = "Use error_contains: or task: instead.";
        return Err(HttpError::forbidden(format!("Searching payloads requires the operate role. {remedy}")));
    }
    if let Some(queue) = filter.queue.iter().find(|name| visit.queue(name).is_none()) {
        return Err(HttpError::not_found(format!("queue {queue} does not exist or cannot be read")));
    }

    let is_search = has_conditions(&filter);
    let _permit = if is_search { Some(visit.site.search_permits.try_acquire(&visit.access)?) } else { None };
    let page = list(visit, &filter).await?;
    let main = html! {
        (filter_form(visit, html! { (buttons(visit, &filter, &page)) (counts(visit, &filter)) }))
        (table(visit, &page.tasks))
        (footer(visit, &filter, &page))
    };
    // A search runs only when a person asks for it.
    Ok(Page { is_live: !is_search, ..Page::new("Tasks", "Tasks", main) })
}

/// Returns true if the filter selects by more than queue and status.
fn has_conditions(filter: &TaskFilter) -> bool {
    build!(TaskFilter { queue: Vec::new(), status: Vec::new(), ..filter.clone() }) != TaskFilter::default()
}

/// Returns the readable queues that the filter selects.
fn queues<'a>(visit: &'a Visit, filter: &'a TaskFilter) -> impl Iterator<Item = &'a QueueState> {
    visit.overview().queues.iter().filter(|queue| filter.queue.is_empty() || filter.queue.contains(&queue.name))
}

/// Reads a page of tasks.
async fn list(visit: &Visit, filter: &TaskFilter) -> Result<TaskPage, HttpError> {
    let counts: HashMap<_, _> = queues(visit, filter).map(|queue| (queue.name.clone(), queue.stats)).collect();
    if counts.is_empty() {
        return Ok(build!(TaskPage { tasks: Vec::new(), next: None, incomplete: false }));
    }

    let tasks =
        visit.client().tasks_matching(build!(TaskFilter { queue: counts.keys().cloned().collect(), ..filter.clone() }));
    // The counts are a few seconds old, so they could hide a new task. With many queues, they save most calls.
    let counts = if counts.len() > FEW_QUEUES { counts } else { HashMap::new() };
    let scan = Scan::start(&tasks, None).await?.with_counts(counts).latest_finished_first();
    let mut page = scan.resume(visit.fields.get("after"))?.page(ROWS).await?;
    page.tasks = values::summaries(page.tasks, visit.access.role());
    Ok(page)
}

fn filter_form(visit: &Visit, rest: Html) -> Html {
    html! {
        div.filter {
            label for="filter" { "Filter" }
            // The bulk actions send this form too, so they use the text that is visible. Enter uses the first button.
            form #filtering action="search" {
                button hidden { "Search" }
                input type="hidden" name="as_of" value=(visit.now().as_millis());
                input #filter name="q" value=(filter_text(visit)) autocomplete="off" autocapitalize="off"
                    placeholder="For example: queue:high status:running task:charge enqueued_before:1h";
            }
            (rest)
        }
    }
}

/// Returns how many tasks with these statuses the selected queues have at most.
fn total(visit: &Visit, filter: &TaskFilter, statuses: &[Status]) -> u64 {
    queues(visit, filter).flat_map(|queue| statuses.iter().map(|&status| queue.stats.at_most(status))).sum()
}

fn buttons(visit: &Visit, filter: &TaskFilter, page: &TaskPage) -> Html {
    let mut on_all = vec![
        (Action::Cancel, "Cancel all"),
        (Action::RunNow, "Run all now"),
        (Action::Change(CheckedChanges::default()), "Change all"),
        (Action::Requeue, "Requeue all"),
    ];
    if statuses_for(Action::Requeue, filter) == [Status::DeadLettered] {
        on_all.extend([(Action::Discard, "Discard all"), (Action::Purge, "Purge all")]);
    }
    let is_complete = page.next.is_none() && visit.fields.get("after").is_none();
    on_all.retain(|(action, _)| match statuses_for(*action, filter) {
        statuses if is_complete => page.tasks.iter().any(|task| statuses.contains(&task.status)),
        statuses => total(visit, filter, &statuses) > 0,
    });
    let on_selected = [("requeue", "Requeue selected"), ("run-now", "Run selected now"), ("cancel", "Cancel selected")];
    html! {
        div.actions {
            @for (action, label) in on_all.into_iter().filter(|_| visit.is_operator()) {
                button form="filtering" formaction="confirm" name="action" value=(action.name()) { (label) }
            }
            @if !page.tasks.is_empty() {
                (Form::new(visit).id("selected").ask(
                    "Act on selected",
                    "Applies to the tasks selected in the list.",
                    &on_selected,
                ))
            }
        }
    }
}

/// Returns a link for each status, which narrows the filter. It has a number unless the filter has further conditions.
fn counts(visit: &Visit, filter: &TaskFilter) -> Html {
    let link = |status| tasks_link(&build!(TaskFilter { status: vec![status], ..filter.clone() }).to_string());
    html! {
        span {
            @if has_conditions(filter) { "Only" }
            @else if filter.queue.is_empty() { "In all queues" }
            @else { "In these queues" }
        }
        p {
            @for counted in COUNTED {
                a href=(link(counted)) {
                    (status(counted))
                    @if !has_conditions(filter) { " " (number(total(visit, filter, &[counted]))) }
                }
            }
            @for finished in [Status::Succeeded, Status::Cancelled] { a href=(link(finished)) { (status(finished)) } }
        }
    }
}

pub(super) fn table(visit: &Visit, tasks: &[TaskSummary]) -> Html {
    let has_groups = tasks.iter().any(|task| task.group.is_some());
    html! {
        @if !tasks.is_empty() {
            table.tasks {
                thead { tr {
                    th { "Task" } th { "Status" } th { "Queue" }
                    @if has_groups { th.group { "Group" } }
                    (heads(&["Attempt", "Age"])) th { "Key, and error or payload" }
                } }
                tbody { @for task in tasks { (task_row(visit, task, has_groups)) } }
            }
        }
    }
}

/// Returns the link to the next page, or says why there is none.
fn footer(visit: &Visit, filter: &TaskFilter, page: &TaskPage) -> Html {
    html! {
        p.more {
            @match &page.next {
                Some(next) if page.incomplete => {
                    "The search is incomplete, and more tasks may match. "
                    a href=(visit.link_with(&[("after", next)])) { "Continue the search" }
                },
                Some(next) => a href=(visit.link_with(&[("after", next)])) { "Next " (ROWS) },
                None if page.tasks.is_empty() => { "No task matches " code { (filter) } },
                None => {},
            }
            // The search for a group's name may have ended early.
            @if let Some(text) = filter.search.clone().filter(|_| page.tasks.is_empty() && filter.group.is_none()) {
                @let of_group = build!(TaskFilter { search: None, group: Some(text), ..filter.clone() });
                " " a href=(tasks_link(&of_group.to_string())) { "Look for a group with this name" }
            }
        }
    }
}

fn task_row(visit: &Visit, task: &TaskSummary, has_groups: bool) -> Html {
    // A listing does not show whether a cancelled task had started.
    let has_started = task.attempt > 1
        || !matches!(
            task.status,
            Status::Queued | Status::Delayed | Status::Waiting | Status::Expired | Status::Cancelled
        );
    let limit = task.policy.max_attempts.map(|limit| format!(" of {limit}")).unwrap_or_default();
    let attempt = if has_started { Some(format!("{}{limit}", task.attempt)) } else { None };
    let current_failure =
        if matches!(task.status, Status::Succeeded | Status::Waiting) { None } else { task.last_failure.as_ref() };
    html! {
        tr {
            th {
                @if visit.is_operator() {
                    input type="checkbox" form="selected" name="id" value=(task.id) aria-label="Select";
                }
                a href=(task_link(&task.id)) { (task.task) }
            }
            td.key { (status(task.status)) }
            td { a href=(queue_link(task.id.queue())) { (task.id.queue()) } }
            @if has_groups { td.key title=[&task.group] { @if let Some(group) = &task.group { (group_name(group)) } } }
            (Cell::optional(attempt))
            (Cell::age(task.enqueued_at, visit.now()).on_phones("old"))
            td.detail {
                @if let Some(key) = task.key().and_then(own_key) { code.task-key title="Key" { (excerpt(key)) } " " }
                @if task.cancel_requested {
                    "cancellation requested"
                } @else if let Some(waits) = task.waits_for.as_ref().filter(|waits| !waits.is_empty()) {
                    "waiting for " (excerpt(waits))
                } @else if let Some(failure) = current_failure {
                    @if let Some(due) = task.due_at { "due at " (minute(due, visit.now())) " " }
                    (prose(&excerpt(&failure.message)))
                } @else {
                    @if let Some(due) = task.due_at { "starts at " (minute(due, visit.now())) " " }
                    @if !task.payload_preview.is_empty() { code.payload { (task.payload_preview) } }
                }
            }
        }
    }
}
