//! Tasks: which tasks match a filter?

use maud::{Markup, html};

use crate::internal::phrases::{count, minute, number, time_of_day};
use crate::types::{QueueName, Status, TaskFilter, TaskSummary, attempt_limit};
use crate::web::api::lists::of_list;
use crate::web::dashboard::fields::{parse, queue_link, task_link, tasks_link};
use crate::web::dashboard::filter::{COUNTED, Filter, tasks_with};
use crate::web::dashboard::forms::{Form, requeue_or_discard};
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Cell, excerpt, heads, status, status_word};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

const ROWS: usize = 50;

/// The number of store calls for one page. Each examines up to 1,000 tasks.
const CALLS: usize = 25;

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    matching(&visit).await.or_else(|error| {
        // The visitor can correct the filter on the same page.
        let main = html! { (filter_form(&visit, html! {})) p.more.bad { (error.detail()) } };
        if error.status().is_client_error() { Ok(Page { section: "Tasks", main, ..error.into() }) } else { Err(error) }
    })
}

async fn matching(visit: &Visit) -> Result<Page, HttpError> {
    let filter = Filter::parse(visit.fields.text("filter"), visit.now())?;
    if filter.tasks.text.is_some() && !visit.operates() {
        return Err(HttpError::forbidden("A search in payloads needs the role operate. Use queue:, status: or task:."));
    }
    if let Some(queue) = filter.queues.iter().find(|name| visit.queue(name).is_none()) {
        return Err(HttpError::not_found(format!("there is no readable queue {queue}")));
    }
    let scans = visit.overview().store.product != "SQLite" && filter.statuses.iter().any(|it| !COUNTED.contains(it));
    let found = if scans && visit.fields.get("scan").is_none() {
        let link = visit.link_with("scan", "yes");
        html! { p.more { "The server has no list of finished tasks. " a href=(link) { "Search all keys" } } }
    } else {
        let _alone = if scans { Some(visit.site.reads_much.lock().await) } else { None };
        let (tasks, next) = list(visit, &filter).await?;
        table(visit, &tasks, next)
    };
    let main = html! { (filter_form(visit, html! { (buttons(visit, &filter)) (counts(visit, &filter)) })) (found) };
    // A search runs only when a person asks for it.
    Ok(Page { is_live: !scans && filter.tasks == TaskFilter::default(), ..Page::new("Tasks", "Tasks", main) })
}

/// Lists one status after the other, queue by queue. Also returns the field `after` of the next page: the index of the status,
/// the queue, and the position in its list.
async fn list(visit: &Visit, filter: &Filter) -> Result<(Vec<TaskSummary>, Option<String>), HttpError> {
    let mut after = visit.fields.get("after").unwrap_or("0").splitn(3, ' ');
    let start: (usize, &str) = (parse("after", after.next().unwrap_or_default())?, after.next().unwrap_or_default());
    let position_at_start = after.next().filter(|position| !position.is_empty());
    let (mut tasks, mut calls) = (Vec::new(), 0);
    for (index, &status) in filter.statuses.iter().enumerate() {
        for queue in filter.select(visit.overview()) {
            let reached = (index, queue.name.as_str());
            if reached < start || tasks_with(status, &queue.stats) == 0 {
                continue;
            }
            let list = visit.client().queue(&queue.name).tasks().status(status).matching(filter.tasks.clone());
            let list = if status.is_terminal() { list.newest_first() } else { list };
            let mut position = position_at_start.filter(|_| reached == start).map(str::to_owned);
            loop {
                if tasks.len() >= ROWS || calls == CALLS {
                    return Ok((tasks, Some(format!("{index} {} {}", queue.name, position.unwrap_or_default()))));
                }
                let page = list.page(position.clone(), ROWS - tasks.len()).await;
                let page = page.map_err(|error| of_list(error, position.as_ref()))?;
                tasks.extend(page.tasks);
                (position, calls) = (page.next, calls + 1);
                if position.is_none() {
                    break;
                }
            }
        }
    }
    Ok((tasks, None))
}

fn filter_form(visit: &Visit, rest: Markup) -> Markup {
    html! {
        div.filter {
            label for="filter" { "Filter" }
            form action="search" {
                input #filter name="q" value=(visit.fields.text("filter")) autocomplete="off" autocapitalize="off"
                    placeholder="such as: queue:high status:running task:charge older:1h";
            }
            (rest)
        }
    }
}

fn total(visit: &Visit, filter: &Filter, status: Status) -> u64 {
    filter.select(visit.overview()).iter().map(|queue| tasks_with(status, &queue.stats)).sum()
}

fn buttons(visit: &Visit, filter: &Filter) -> Markup {
    let most = |fits: fn(Status) -> bool| -> u64 {
        filter.statuses.iter().filter(|status| fits(**status)).map(|status| total(visit, filter, *status)).sum()
    };
    let (unfinished, dead) = (most(|status| !status.is_terminal()), most(|status| status == Status::DeadLettered));
    let queues = filter.queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(",");
    let queues = if queues.is_empty() { "all queues" } else { &queues };
    let form = |tasks| Form::bulk(visit, visit.fields.text("filter"), tasks, queues);
    let effect = |tasks, noun| {
        let which = if filter.tasks == TaskFilter::default() { "" } else { "Those that match the filter, of " };
        format!("{which}{} in {queues}, until {}.", count(tasks, noun), time_of_day(visit.now()))
    };
    let on_selected = [("requeue", "Requeue selected"), ("cancel", "Cancel selected")];
    html! {
        div.actions {
            @if unfinished > 0 {
                (form(unfinished).ask("Cancel all", &effect(unfinished, "unfinished task"), &[("cancel", "Cancel all")]))
            }
            @if dead > 0 { (requeue_or_discard(form(dead), "all", &effect(dead, "dead letter"))) }
            (Form::new(visit).id("selected").ask("Selected", "The tasks that are selected in the list.", &on_selected))
        }
    }
}

/// Returns the numbers of tasks by status. Each is a link that narrows the filter.
fn counts(visit: &Visit, filter: &Filter) -> Markup {
    let words = visit.fields.text("filter").split_whitespace().filter(|word| !word.starts_with("status:"));
    let rest: String = words.map(|word| format!("{word} ")).collect();
    let link = |status| tasks_link(&format!("{rest}status:{}", status_word(status)));
    html! {
        span { @if filter.queues.is_empty() { "In all queues" } @else { "In these queues" } }
        p {
            @for it in COUNTED { a href=(link(it)) { (status(it)) " " (number(total(visit, filter, it))) } }
            @for it in [Status::Succeeded, Status::Cancelled] { a href=(link(it)) { (status(it)) } }
        }
    }
}

pub(super) fn table(visit: &Visit, tasks: &[TaskSummary], next: Option<String>) -> Markup {
    html! {
        @if !tasks.is_empty() {
            table.tasks {
                thead { tr { th { "Task" } th { "Status" } th { "Queue" } (heads(&["Attempt", "Age"])) th { "Error or payload" } } }
                tbody { @for task in tasks { (task_row(visit, task)) } }
            }
        }
        p.more {
            @match next.map(|next| visit.link_with("after", &next)) {
                Some(link) if tasks.len() >= ROWS => a href=(link) { "Next " (ROWS) },
                Some(link) => { "Not all tasks were examined. " a href=(link) { "Continue the search" } },
                None if tasks.is_empty() => "No task matches. Succeeded and cancelled tasks are listed only with their status.",
                None => {},
            }
        }
    }
}

fn task_row(visit: &Visit, task: &TaskSummary) -> Markup {
    let has_started = task.attempt > 1 || !matches!(task.status, Status::Queued | Status::Delayed | Status::Expired);
    let limit = attempt_limit(task.max_attempts).map(|limit| format!(" of {limit}")).unwrap_or_default();
    html! {
        tr {
            th {
                @if visit.operates() { input type="checkbox" form="selected" name="id" value=(task.id) aria-label="Select"; }
                a href=(task_link(&task.id)) { (task.task) }
            }
            td.key { (status(task.status)) }
            td { a href=(queue_link(task.id.queue())) { (task.id.queue()) } }
            (Cell::optional(has_started.then(|| format!("{}{limit}", task.attempt))))
            (Cell::age(task.enqueued_at, visit.now()).on_phones("old"))
            td.detail {
                @if let Some(waits) = task.waits_for.as_ref().filter(|waits| !waits.is_empty()) {
                    "waits for " (excerpt(waits))
                } @else if let Some(failure) = task.failure.as_ref().filter(|_| task.status != Status::Succeeded) {
                    code { (excerpt(&failure.message)) }
                } @else {
                    @if let Some(due) = task.due_at { "starts at " (minute(due, visit.now())) " " }
                    @if visit.operates() { code.payload { (task.payload_start) } }
                }
            }
        }
    }
}
