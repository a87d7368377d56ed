//! Routes that list tasks and dead letters.

use axum::Json;
use axum::response::IntoResponse;
use dtq_core::build;
use dtq_core::types::{TaskSummary, Timestamp};
use dtq_runtime::admin::scan::Scan;
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::admin::{TaskFilter, TaskPage, Tasks};
use dtq_runtime::client::Client;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::fields::{Fields, FromFields, parse_field};
use super::filters::{FilterParams, for_dead_letters};
use super::lists::{Page, limit, selected_queues};
use crate::common::queues::find_by_key;
use crate::common::unknown_tasks::lacks_worker;
use crate::views::TaskView;
use crate::web::errors::HttpError;
use crate::web::extract::{Caller, HandlerResult};
use crate::web::{Access, Role, Site};

/// The parameters that select a page.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Paging {
    /// The `next` cursor from the previous page.
    after: Option<String>,
    #[param(value_type = Option<usize>, minimum = 1, maximum = 500, default = 50)]
    limit: Option<String>,
    /// Lists the newest tasks first within each status and queue.
    #[param(value_type = Option<bool>, default = false)]
    newest_first: Option<String>,
}

/// A page of tasks.
#[derive(Serialize, ToSchema)]
struct TaskList {
    #[serde(flatten)]
    page: Page<TaskView>,
    /// True if the search stopped before the page was full. More tasks may match even if this page is empty.
    incomplete: bool,
}

/// Lists the tasks that match a filter, grouped by status.
#[utoipa::path(
    get,
    path = "/tasks",
    operation_id = "listTasks",
    params(
        FilterParams,
        Paging,
        ("idempotency_key" = Option<String>, Query, description = "Requires the `operate` role. Cannot be combined \
            with any filter except `queue`."),
    ),
    responses((status = 200, body = TaskList))
)]
pub(super) async fn tasks(Caller(site, access): Caller, mut params: Fields) -> HandlerResult {
    if let Some(key) = params.take::<String>("idempotency_key")? {
        // Keys are built from arguments, which a reader could guess.
        access.require(&[Role::Operate])?;
        let now = site.as_of(None).await?;
        let tasks = with_key(&site.client, params.read(|params| params.take("queue"))?, &key).await?;
        let page = build!(TaskPage { tasks, next: None, incomplete: false });
        return reply(&site.client, page, now, &Unavailable::default()).await;
    }

    let paging = Paging::from_fields(&mut params)?;
    let FilterParams(filter) = params.into_request()?;
    page(&site, &access, select(&site, &access, filter).await?, paging).await
}

/// Lists the dead letters that match a filter.
#[utoipa::path(
    get,
    path = "/dead-letters",
    operation_id = "listDeadLetters",
    params(FilterParams, Paging),
    responses((status = 200, body = TaskList))
)]
pub(super) async fn dead_letters(Caller(site, access): Caller, mut params: Fields) -> HandlerResult {
    let paging = Paging::from_fields(&mut params)?;
    let FilterParams(filter) = params.into_request()?;
    page(&site, &access, select(&site, &access, for_dead_letters(filter)?).await?, paging).await
}

/// Returns the matching tasks, if the caller may use this filter.
async fn select(site: &Site, access: &Access, filter: TaskFilter) -> Result<Tasks, HttpError> {
    if filter.reveals_payloads() && access.role() != Role::Operate {
        return Err(HttpError::forbidden(
            "`search` requires the `operate` role, because it reveals payloads: use `error_contains` instead",
        ));
    }
    for queue in &filter.queue {
        super::queues::must_exist(site, queue).await?;
    }
    Ok(site.client.tasks_matching(filter))
}

async fn page(site: &Site, access: &Access, mut tasks: Tasks, paging: Paging) -> HandlerResult {
    let limit = limit(parse_field("limit", paging.limit.as_deref(), str::parse)?)?;
    if parse_field("newest_first", paging.newest_first.as_deref(), str::parse)? == Some(true) {
        tasks = tasks.newest_first();
    }

    let _permit = site.search_permits.try_acquire(access)?;
    // A bulk action with this `as_of` reaches no task that is newer than the listing.
    let now = site.as_of(None).await?;
    let mut unavailable = Unavailable::default();
    let scan = Scan::start(&tasks, Some(&mut unavailable)).await?;
    let page = scan.resume(paging.after.as_deref())?.page(limit).await?;
    reply(&site.client, page, now, &unavailable).await
}

async fn reply(client: &Client, listed: TaskPage, now: Timestamp, unavailable: &Unavailable) -> HandlerResult {
    let workers = client.workers_if_available().await?;
    let items = listed.tasks.iter().map(|task| TaskView::new(task, lacks_worker(&workers, task)));
    let page = Page::new(items).at(listed.next, now).without(unavailable);
    Ok(Json(TaskList { page, incomplete: listed.incomplete }).into_response())
}

/// Returns the tasks with a key, in one queue or in all.
async fn with_key(client: &Client, queue: Option<String>, key: &str) -> Result<Vec<TaskSummary>, HttpError> {
    let mut tasks = Vec::new();
    for id in find_by_key(client, &selected_queues(queue.as_ref())?, key, None).await?.keys().flatten() {
        tasks.extend(client.get(id).await?.as_ref().map(TaskSummary::from));
    }
    Ok(tasks)
}
