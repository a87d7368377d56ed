//! Routes that act on many tasks. Each request applies a part of the action, and returns the cursor of the next part.

use std::time::Duration;

use axum::Json;
use axum::response::IntoResponse;
use dtq_core::build;
use dtq_core::internal::times::{duration, rfc3339};
use dtq_core::types::{Status, Timestamp};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::bulk::{Action, BulkAction};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::body::Body;
use super::calls::ChangeOptionFields;
use super::fields::{invalid, parse_field};
use super::filters::{FilterField, for_dead_letters};
use super::queues;
use super::request::request_body;
use crate::views::BulkReportView;
use crate::web::errors::HttpError;
use crate::web::extract::{Caller, HandlerResult, QueuePath};
use crate::web::{Access, Site};

/// After this time, a request begins no further page.
const MAX_TIME_LIMIT: Duration = Duration::from_secs(5);

request_body! {
    struct BulkRequest { filter: FilterField, part: PartFields }
}

request_body! {
    struct BulkRequeueRequest { filter: FilterField, options: ForceField, part: PartFields }
}

request_body! {
    struct BulkChangeRequest { filter: FilterField, options: ChangeOptionFields, part: PartFields }
}

request_body! {
    struct PurgeRequest { name: TaskNameField, part: PartFields }
}

/// The fields that all bulk actions have.
#[derive(Deserialize, ToSchema)]
struct PartFields {
    /// The reason, for the audit log.
    reason: Option<String>,
    /// The action applies to the tasks that matched at this time. Defaults to now. Setting it makes the request safe to
    /// retry.
    #[schema(value_type = Option<Timestamp>)]
    as_of: Option<String>,
    /// The `next` cursor from the previous response.
    after: Option<String>,
    /// How long the request may run. The default and the maximum are `5s`.
    time_limit: Option<String>,
}

#[derive(Deserialize, ToSchema)]
struct TaskNameField {
    /// Only tasks with this name.
    task: Option<String>,
}

#[derive(Deserialize, ToSchema)]
struct ForceField {
    /// Also requeue the tasks that would be in `refused` with the outcome `needs_force`.
    force: Option<bool>,
}

/// The result of one part of a bulk action.
#[derive(Serialize, ToSchema)]
struct BulkReply {
    #[serde(flatten)]
    report: BulkReportView,
    /// Send this as `as_of` in the next request.
    as_of: Timestamp,
    /// Send this as `after` in the next request; `null` if the action is complete.
    next: Option<String>,
}

/// Cancels the unfinished tasks that match a filter.
#[utoipa::path(
    post,
    path = "/tasks/cancel",
    operation_id = "cancelTasks",
    request_body = BulkRequest,
    responses((status = 200, body = BulkReply))
)]
pub(super) async fn cancel(Caller(site, access): Caller, Body(body): Body) -> HandlerResult {
    on_tasks(&site, &access, Action::Cancel, body.into_request()?).await
}

/// Queues the delayed and retrying tasks that match a filter now.
#[utoipa::path(
    post,
    path = "/tasks/run-now",
    operation_id = "runTasksNow",
    request_body = BulkRequest,
    responses((status = 200, body = BulkReply))
)]
pub(super) async fn run_now(Caller(site, access): Caller, Body(body): Body) -> HandlerResult {
    on_tasks(&site, &access, Action::RunNow, body.into_request()?).await
}

/// Changes the priority, due time or other options of the tasks that match a filter and are waiting to run.
/// `ttl` and `retention` only extend, and `dead_letter` can only be turned on.
#[utoipa::path(
    post,
    path = "/tasks/change",
    operation_id = "changeTasks",
    request_body = BulkChangeRequest,
    responses((status = 200, body = BulkReply))
)]
pub(super) async fn change(Caller(site, access): Caller, Body(body): Body) -> HandlerResult {
    let BulkChangeRequest { filter, options, part } = body.into_request()?;
    apply(&site, &access, Action::Change(options.overrides.to_changes(&site.client)?), filter.0, None, part).await
}

/// Requeues the finished tasks that match a filter. The filter must include a status.
#[utoipa::path(
    post,
    path = "/tasks/requeue",
    operation_id = "requeueTasks",
    request_body = BulkRequeueRequest,
    responses((status = 200, body = BulkReply))
)]
pub(super) async fn requeue(Caller(site, access): Caller, Body(body): Body) -> HandlerResult {
    let BulkRequeueRequest { filter, options, part } = body.into_request()?;
    apply(&site, &access, Action::Requeue, filter.0, options.force, part).await
}

/// Requeues the dead letters that match a filter.
#[utoipa::path(
    post,
    path = "/dead-letters/requeue",
    operation_id = "requeueDeadLetters",
    request_body = BulkRequeueRequest,
    responses((status = 200, body = BulkReply))
)]
pub(super) async fn requeue_dead_letters(Caller(site, access): Caller, Body(body): Body) -> HandlerResult {
    let BulkRequeueRequest { filter, options, part } = body.into_request()?;
    apply(&site, &access, Action::Requeue, only_dead_letters(filter)?, options.force, part).await
}

/// Discards the dead letters that match a filter.
#[utoipa::path(
    post,
    path = "/dead-letters/discard",
    operation_id = "discardDeadLetters",
    request_body = BulkRequest,
    responses((status = 200, body = BulkReply))
)]
pub(super) async fn discard(Caller(site, access): Caller, Body(body): Body) -> HandlerResult {
    on_dead_letters(&site, &access, Action::Discard, body.into_request()?).await
}

/// Deletes the dead letters that match a filter, and their records.
#[utoipa::path(
    post,
    path = "/dead-letters/purge",
    operation_id = "purgeDeadLetters",
    request_body = BulkRequest,
    responses((status = 200, body = BulkReply))
)]
pub(super) async fn purge(Caller(site, access): Caller, Body(body): Body) -> HandlerResult {
    on_dead_letters(&site, &access, Action::Purge, body.into_request()?).await
}

/// Cancels the backlog of a queue, and deletes its records.
#[utoipa::path(
    post,
    path = "/queues/{queue}/purge",
    operation_id = "purgeQueue",
    params(QueuePath),
    request_body = Option<PurgeRequest>,
    responses((status = 200, body = BulkReply))
)]
pub(super) async fn purge_queue(Caller(site, access): Caller, path: QueuePath, Body(body): Body) -> HandlerResult {
    let PurgeRequest { name, part } = body.into_request()?;
    let filter = build!(TaskFilter {
        queue: vec![path.name()?],
        status: Status::BACKLOG.to_vec(),
        task: name.task,
        ..TaskFilter::default()
    });
    apply(&site, &access, Action::PurgeBacklog, filter, None, part).await
}

async fn on_tasks(site: &Site, access: &Access, action: Action, request: BulkRequest) -> HandlerResult {
    apply(site, access, action, request.filter.0, None, request.part).await
}

async fn on_dead_letters(site: &Site, access: &Access, action: Action, request: BulkRequest) -> HandlerResult {
    apply(site, access, action, only_dead_letters(request.filter)?, None, request.part).await
}

fn only_dead_letters(filter: FilterField) -> Result<TaskFilter, HttpError> {
    for_dead_letters(filter.0).map_err(|error| error.at("filter"))
}

/// Applies one part of a bulk action.
async fn apply(
    site: &Site,
    access: &Access,
    action: Action,
    filter: TaskFilter,
    force: Option<bool>,
    part: PartFields,
) -> HandlerResult {
    let time_limit = parse_field("time_limit", part.time_limit.as_deref(), duration)?;
    let time_limit = time_limit.map_or(MAX_TIME_LIMIT, |limit| limit.min(MAX_TIME_LIMIT));
    let as_of = parse_field("as_of", part.as_of.as_deref(), rfc3339)?;
    if as_of.is_none() && part.after.is_some() {
        return Err(invalid("as_of", "send the `as_of` from the previous response together with `after`"));
    }
    for queue in &filter.queue {
        queues::must_exist(site, queue).await?;
    }

    let as_of = site.as_of(as_of).await?;
    let tasks = site.client_for(access).tasks_matching(filter).with_force(force == Some(true));
    let bulk = BulkAction::begin(tasks, action, Some(as_of)).await?;
    let applied = bulk.run_part(&part.reason.unwrap_or_default(), part.after.as_deref(), time_limit).await;
    let (report, next) = applied.map_err(|error| HttpError::from(error).with(|problem| problem.as_of = Some(as_of)))?;
    Ok(Json(BulkReply { report: report.into(), as_of, next }).into_response())
}
