//! Routes that read tasks.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::fields::Fields;
use super::filters;
use super::lists::{Page, Paging, Position, chosen, of_list, page_at};
use crate::admin::diagnostics::unknown_tasks::waits_for_worker;
use crate::admin::unavailable::Unavailable;
use crate::admin::views::{RawJson, RecordView, TaskView};
use crate::client::Client;
use crate::store::TaskQuery;
use crate::types::{ListOrder, Record, Status, TaskSummary, Timestamp};
use crate::web::errors::HttpError;
use crate::web::extract::{OneTask, Params, Part, Reply, Shared};
use crate::web::waits::parse_wait;
use crate::web::{Access, Role, Site};

/// Lists tasks.
#[utoipa::path(
    get,
    path = "/tasks",
    operation_id = "listTasks",
    params(Paging),
    responses((status = 200, body = Page<TaskView>))
)]
pub(super) async fn list(State(site): Shared, Extension(access): Extension<Access>, mut params: Fields) -> Reply {
    let client = &site.client;
    let now = client.store().now().await?;
    let mut unavailable = Unavailable::default();
    if let Some(key) = params.take::<String>("idempotency_key")? {
        // Keys are built from arguments, which a reader could guess.
        access.needs(&[Role::Operate])?;
        let tasks = with_key(client, params.read(|it| it.take("queue"))?, &key).await?;
        return listed(client, &tasks, None, now, &unavailable).await;
    }
    let (paging, statuses) = (Paging::read(&mut params)?, filters::statuses(&mut params)?);
    let newest_first = params.parse("newest_first", str::parse)? == Some(true);
    let filter = params.read(|it| filters::tasks(it, now))?;
    if filter.text.is_some() {
        // The filter would reveal payloads.
        access.needs(&[Role::Operate])?;
    }
    // Redis has no list of finished tasks, so that the store looks at all keys.
    let reads_much = statuses.iter().any(|status| status.is_terminal());
    let _alone = if reads_much { Some(site.reads_much.lock().await) } else { None };
    let Some(at) = Position::find(client, &paging, &mut unavailable).await? else {
        return Ok(page_at::<TaskView>([], None, now, &unavailable));
    };
    let order = if newest_first { ListOrder::NewestFirst } else { ListOrder::default() };
    let query =
        TaskQuery { queue: at.queue.clone(), statuses, filter, order, after: at.within.clone(), limit: paging.limit };
    let found = client.store().list(query).await;
    let found = unavailable.skip(client, &at.queue, found).map_err(|error| of_list(error, at.within.as_ref()))?;
    let (tasks, next) = found.map(|page| (page.tasks, page.next)).unwrap_or_default();
    listed(client, &tasks, at.after(next), now, &unavailable).await
}

/// Returns the tasks with an idempotency key, in one queue or in all.
async fn with_key(client: &Client, queue: Option<String>, key: &str) -> Result<Vec<TaskSummary>, HttpError> {
    let mut tasks = Vec::new();
    for queue in chosen(client, queue.as_ref()).await? {
        for id in client.queue(queue).find_by_key(key).await? {
            tasks.extend(client.get(&id).await?.as_ref().map(TaskSummary::from));
        }
    }
    Ok(tasks)
}

async fn listed(
    client: &Client,
    tasks: &[TaskSummary],
    next: Option<String>,
    now: Timestamp,
    unavailable: &Unavailable,
) -> Reply {
    let workers = client.workers_if_available().await?;
    let object = |task| TaskView::new(task, waits_for_worker(&workers, task));
    Ok(page_at(tasks.iter().map(object), next, now, unavailable))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct TaskWait {
    /// How long to wait for the end of the task: a duration of at most `50s`.
    wait: Option<String>,
}

/// A task that has not finished.
#[derive(Serialize, ToSchema)]
struct Unfinished {
    status: Status,
}

/// Returns a task when it is finished, or after the wait.
async fn find(site: &Site, access: &Access, path: &OneTask, params: &TaskWait) -> Result<Record, HttpError> {
    let id = path.id()?;
    let wait = parse_wait(params.wait.as_ref())?;
    // The access is checked before the wait, whose length would reveal that the task exists.
    let record = site.visible_task(access, &id).await?;
    if wait.is_zero() || record.status.is_terminal() {
        return Ok(record);
    }

    let _permit = site.wait_permits.try_acquire(access)?;
    site.client.get_after(&id, wait).await?.ok_or_else(HttpError::task_not_found)
}

/// Returns a task when it has finished, or after `wait`.
#[utoipa::path(
    get,
    path = "/tasks/{id}",
    operation_id = "getTask",
    params(OneTask, TaskWait),
    responses((status = 200, body = RecordView))
)]
pub(super) async fn one(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(path): Part<OneTask>,
    Params(params): Params<TaskWait>,
) -> Reply {
    let record = find(&site, &access, &path, &params).await?;
    let mut view = RecordView::new(&record, site.client.steps(&record.id).await?);
    if access.role() == Role::Read {
        view.redact();
    }
    Ok(Json(view).into_response())
}

/// Returns the result of a task.
#[utoipa::path(
    get,
    path = "/tasks/{id}/result",
    operation_id = "getResult",
    params(OneTask, TaskWait),
    responses(
        (status = 200, body = RawJson, description = "The stored JSON."),
        (status = 202, body = Unfinished, description = "The task has not finished."),
        (status = 409, description = "The task ended without success."),
    )
)]
pub(super) async fn result(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(path): Part<OneTask>,
    Params(params): Params<TaskWait>,
) -> Reply {
    let record = find(&site, &access, &path, &params).await?;
    match record.status {
        Status::Succeeded => Ok(Json(record.result.as_deref().map(RawJson::new)).into_response()),
        status if !status.is_terminal() => Ok((StatusCode::ACCEPTED, Json(Unfinished { status })).into_response()),
        status => {
            let failure = record.attempts.last().map(|attempt| format!(": {}", attempt.failure)).unwrap_or_default();
            Err(HttpError::conflict(format!("the task has the status {status}{failure}"))
                .with(|problem| problem.task_status = Some(status)))
        }
    }
}
