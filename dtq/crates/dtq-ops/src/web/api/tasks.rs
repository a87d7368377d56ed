//! Routes that read one task.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use dtq_core::store::PRUNED_RESULT;
use dtq_core::types::{RawJson, Record, Status, TaskId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

use super::fields::parse_field;
use crate::views::{HistoryView, RecordView};
use crate::web::errors::HttpError;
use crate::web::extract::{Caller, HandlerResult, QueryParams, TaskPath};
use crate::web::permits::parse_wait;
use crate::web::visibility::values;
use crate::web::{Access, Role, Site, streams};

/// The maximum number of history events in one response.
const MAX_EVENTS: usize = 1000;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct RecordParams {
    /// How long to wait for the task to finish, at most `50s`.
    wait: Option<String>,
    /// Pages through the history: returns the latest 1,000 events whose `number` is less than this one.
    #[param(value_type = Option<usize>)]
    history_before: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct WaitParams {
    /// How long to wait for the task to finish, at most `50s`.
    wait: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct WatchParams {
    /// Continues after the log line with this `position`.
    #[param(value_type = Option<u64>)]
    after: Option<String>,
}

/// A task that has not finished.
#[derive(Serialize, ToSchema)]
struct Unfinished {
    status: Status,
}

/// Returns a task when it is finished, or after the wait.
async fn find(site: &Site, access: &Access, id: &TaskId, wait: Duration) -> Result<Record, HttpError> {
    // The access is checked before the wait, whose length would reveal that the task exists.
    let mut record = site.visible_task(access, id).await?;
    if !wait.is_zero() && !record.status.is_terminal() {
        let _permit = site.wait_permits.try_acquire(access)?;
        record = site.client.get_after(record, wait).await?.ok_or_else(HttpError::task_not_found)?;
    }
    Ok(values::record(record, access.role()))
}

/// Returns a task's record. With `wait`, first waits for the task to finish.
#[utoipa::path(
    get,
    path = "/tasks/{id}",
    operation_id = "getTask",
    params(TaskPath, RecordParams),
    responses((status = 200, body = RecordView))
)]
pub(super) async fn one(
    Caller(site, access): Caller,
    path: TaskPath,
    QueryParams(params): QueryParams<RecordParams>,
) -> HandlerResult {
    let before = parse_field("history_before", params.history_before.as_deref(), str::parse)?;
    let record = find(&site, &access, &path.id()?, parse_wait(params.wait.as_ref())?).await?;
    let with_values = if access.role() == Role::Operate { MAX_EVENTS } else { 0 };
    let shown = |history: &_| HistoryView::shown(history, before, with_values).collect();
    let history = values::history(site.client.history_showing(&record.id, &shown).await?, access.role());
    let view = RecordView::new(&record, HistoryView::new(history, before, MAX_EVENTS));
    Ok(Json(view).into_response())
}

/// Follows a task as a stream of server-sent events.
///
/// The events are `status`, `progress`, `log`, `step` and `skipped`. The last one is `finished`, with the task's
/// record.
#[utoipa::path(
    get,
    path = "/tasks/{id}/watch",
    operation_id = "watchTask",
    params(
        TaskPath,
        WatchParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "Overrides `after`."),
    ),
    responses(
        (status = 200, content(("text/event-stream"))),
        (status = 204, description = "The client has already received the `finished` event."),
    )
)]
pub(super) async fn watch(
    Caller(site, access): Caller,
    headers: HeaderMap,
    path: TaskPath,
    QueryParams(params): QueryParams<WatchParams>,
) -> HandlerResult {
    streams::watch(&site, &access, &path.id()?, streams::resume_at(&headers, params.after)).await
}

/// Returns the result of a task.
#[utoipa::path(
    get,
    path = "/tasks/{id}/result",
    operation_id = "getResult",
    params(TaskPath, WaitParams),
    responses(
        (status = 200, body = Option<RawJson>, description = "The stored JSON."),
        (status = 202, body = Unfinished, description = "The task has not finished."),
        (status = 409, description = "The task finished without succeeding, or its result was pruned."),
    )
)]
pub(super) async fn result(
    Caller(site, access): Caller,
    path: TaskPath,
    QueryParams(params): QueryParams<WaitParams>,
) -> HandlerResult {
    let id = path.id()?;
    let wait = parse_wait(params.wait.as_ref())?;
    let began = Instant::now();
    let mut record = find(&site, &access, &id, wait).await?;
    while let Some(successor) = record.superseded_by() {
        record = find(&site, &access, &successor, wait.saturating_sub(began.elapsed())).await?;
    }
    match record.status {
        Status::Succeeded if record.result.as_deref() == Some(PRUNED_RESULT) => {
            Err(HttpError::conflict("the task has succeeded, but its result was pruned")
                .with(|problem| problem.task_status = Some(Status::Succeeded)))
        }
        Status::Succeeded => Ok(Json(record.result.as_deref().map(RawJson::new)).into_response()),
        status if !status.is_terminal() => Ok((StatusCode::ACCEPTED, Json(Unfinished { status })).into_response()),
        status => {
            let attempt = record.attempts.last().filter(|attempt| !attempt.failure.message.is_empty());
            let failure = attempt.map(|attempt| format!(": {}", attempt.failure)).unwrap_or_default();
            Err(HttpError::conflict(format!("the task has no result, because its status is {status}{failure}"))
                .with(|problem| problem.task_status = Some(status)))
        }
    }
}
