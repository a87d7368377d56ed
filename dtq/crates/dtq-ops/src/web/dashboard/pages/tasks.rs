//! Tasks: which tasks match a filter?

use std::collections::HashMap;

use dtq_core::build;
use dtq_core::store::CheckedChanges;
use dtq_core::types::{QueueName, Status, TaskSummary};
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::admin::scan::Scan;
use dtq_runtime::admin::{TaskFilter, TaskPage};
use maud::{Markup, html};

use crate::common::overview::QueueState;
use crate::text::phrases::{count, group_name, minute, number, time_of_day};
use crate::web::dashboard::fields::{parse_filter, queue_link, task_link, tasks_link};
use crate::web::dashboard::forms::{Form, change, requeue_or_discard};
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Cell, excerpt, heads, prose, status};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;
use crate::web::visibility::values;

const ROWS: usize = 50;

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
        (filter_form(visit, html! { (buttons(visit, &filter)) (counts(visit, &filter)) }))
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
    let scan = Scan::start(&tasks, None).await?.with_counts(counts).latest_finished_first();
    let mut page = scan.resume(visit.fields.get("after"))?.page(ROWS).await?;
    page.tasks = values::summaries(page.tasks, visit.access.role());
    Ok(page)
}

fn filter_form(visit: &Visit, rest: Markup) -> Markup {
    html! {
        div.filter {
            label for="filter" { "Filter" }
            form action="search" {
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

fn buttons(visit: &Visit, filter: &TaskFilter) -> Markup {
    let on_all = [Action::Cancel, Action::RunNow, Action::Change(CheckedChanges::default()), Action::Requeue];
    let on_selected = [("requeue", "Requeue selected"), ("run-now", "Run selected now"), ("cancel", "Cancel selected")];
    html! {
        div.actions {
            @for action in on_all { (bulk_button(visit, filter, action)) }
            (Form::new(visit).id("selected").ask(
                "Act on selected",
                "Applies to the tasks selected in the list.",
                &on_selected,
            ))
        }
    }
}

/// Returns the button that applies an action to the matching tasks, unless none of them has a suitable status.
fn bulk_button(visit: &Visit, filter: &TaskFilter, action: Action) -> Markup {
    // Cancelled, expired and failed tasks are requeued only if the filter names them.
    let selected = if filter.status.is_empty() { &COUNTED[..] } else { &filter.status };
    let status: Vec<_> = selected.iter().copied().filter(|status| action.statuses().contains(status)).collect();
    let tasks = total(visit, filter, &status);
    if tasks == 0 {
        return html! {};
    }

    let names = filter.queue.iter().map(QueueName::as_str).collect::<Vec<_>>().join(",");
    let names = if names.is_empty() { "all queues" } else { &names };
    let effect = |noun| {
        let which = if has_conditions(filter) { "the matching tasks among " } else { "" };
        format!("Applies to {which}{} in {names}, as of {}.", count(tasks, noun), time_of_day(visit.now()))
    };
    let is_dead_letters = status == [Status::DeadLettered];
    let form = Form::bulk(visit, &build!(TaskFilter { status, ..filter.clone() }).to_string(), tasks, names);
    let (label, effect) = match action {
        Action::Cancel => ("Cancel all", effect("unfinished task")),
        Action::RunNow => ("Run all now", effect("delayed or retrying task")),
        Action::Change(_) => return change(form, "Change all", &effect("backlog task")),
        Action::Requeue if is_dead_letters => return requeue_or_discard(form, "all", &effect("dead letter")),
        _ => (
            "Requeue all",
            format!("Applies to all matching tasks in {names} that had finished by {}.", time_of_day(visit.now())),
        ),
    };
    form.ask(label, &effect, &[(action.name(), label)])
}

/// Returns the numbers of tasks by status. Each is a link that narrows the filter.
fn counts(visit: &Visit, filter: &TaskFilter) -> Markup {
    let link = |status| tasks_link(&build!(TaskFilter { status: vec![status], ..filter.clone() }).to_string());
    html! {
        span { @if filter.queue.is_empty() { "In all queues" } @else { "In these queues" } }
        p {
            @for counted in COUNTED {
                a href=(link(counted)) { (status(counted)) " " (number(total(visit, filter, &[counted]))) }
            }
            @for finished in [Status::Succeeded, Status::Cancelled] { a href=(link(finished)) { (status(finished)) } }
        }
    }
}

pub(super) fn table(visit: &Visit, tasks: &[TaskSummary]) -> Markup {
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
fn footer(visit: &Visit, filter: &TaskFilter, page: &TaskPage) -> Markup {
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
        }
    }
}

fn task_row(visit: &Visit, task: &TaskSummary, has_groups: bool) -> Markup {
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
                @if let Some(key) = task.key() { code.task-key title="Key" { (excerpt(key)) } " " }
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
