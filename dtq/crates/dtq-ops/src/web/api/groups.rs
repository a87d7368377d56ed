//! Routes of the groups of a queue.
//!
//! The name of a group is never part of the path, because clients and proxies rewrite names such as `a/b` or `..`
//! there.

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dtq_core::types::QueueName;
use dtq_runtime::Client;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::body::Body;
use super::lists::{self, Page};
use super::queues::LimitFields;
use super::request::{Reason, request_body};
use crate::common::groups;
use crate::views::{GroupOverrideView, GroupPauseOutcomeView};
use crate::web::errors::HttpError;
use crate::web::extract::{Caller, HandlerResult, QueryParams, QueuePath, SiteState};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct OverrideParams {
    /// Lists only this group.
    group: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// The maximum number of groups.
    #[param(minimum = 1, maximum = 500)]
    limit: Option<usize>,
}

/// Lists the groups that are paused or have their own limits, ordered by name.
#[utoipa::path(
    get,
    path = "/queues/{queue}/groups/overrides",
    operation_id = "listGroupOverrides",
    params(QueuePath, OverrideParams),
    responses((status = 200, body = Page<GroupOverrideView>))
)]
pub(super) async fn overrides(
    State(site): SiteState,
    path: QueuePath,
    QueryParams(params): QueryParams<OverrideParams>,
) -> HandlerResult {
    let name = path.name()?;
    let queue = site.client.queue(&name);
    let limit = lists::limit(params.limit)?;
    let (page, next) = match (params.group, params.after) {
        (Some(_), Some(_)) => return Err(HttpError::invalid("send either `group` or `after`")),
        (Some(group), None) => (Vec::from_iter(queue.group(group).overrides().await?), None),
        (None, after) => groups::page(&queue, after.as_deref(), limit).await?,
    };
    let limits = queue.limits().await?;
    let items = page.iter().map(|own| GroupOverrideView::new(&name, own, &limits));
    Ok(Page::new(items).followed_by(next).into_response())
}

/// Pauses a group. The other groups of the queue continue.
#[utoipa::path(
    post,
    path = "/queues/{queue}/groups/pause",
    operation_id = "pauseGroup",
    params(QueuePath),
    request_body = GroupRequest,
    responses((status = 200, body = GroupPauseOutcomeView))
)]
pub(super) async fn pause(Caller(site, access): Caller, path: QueuePath, Body(body): Body) -> HandlerResult {
    set_paused(site.client_for(&access), path.name()?, body.into_request()?, true).await
}

/// Resumes a group. It keeps its own limits.
#[utoipa::path(
    post,
    path = "/queues/{queue}/groups/resume",
    operation_id = "resumeGroup",
    params(QueuePath),
    request_body = GroupRequest,
    responses((status = 200, body = GroupPauseOutcomeView))
)]
pub(super) async fn resume(Caller(site, access): Caller, path: QueuePath, Body(body): Body) -> HandlerResult {
    set_paused(site.client_for(&access), path.name()?, body.into_request()?, false).await
}

async fn set_paused(client: Client, name: QueueName, request: GroupRequest, paused: bool) -> HandlerResult {
    let GroupRequest { group: GroupField { group }, reason } = request;
    let queue = client.queue(&name);
    let handle = queue.group(&group);
    let changed = if paused { handle.pause(reason).await? } else { handle.resume(reason).await? };
    let queued = groups::queued_in(&queue.limits().await?, &group);
    Ok(Json(GroupPauseOutcomeView { queue: name, group, paused, changed, queued }).into_response())
}

/// Changes the given limits of a group. `"none"` removes a limit, and `null` restores the one that the workers declare.
#[utoipa::path(
    patch,
    path = "/queues/{queue}/groups/limits",
    operation_id = "setGroupLimits",
    params(QueuePath),
    request_body(content = GroupLimitsRequest, example = json!({"group": "7", "concurrency": 20})),
    responses((status = 200, body = GroupOverrideView))
)]
pub(super) async fn set_limits(Caller(site, access): Caller, path: QueuePath, Body(body): Body) -> HandlerResult {
    let name = path.name()?;
    let GroupLimitsRequest { group: GroupField { group }, limits, reset: ResetField { reset }, reason } =
        body.into_request()?;
    let changes = limits.into_changes()?;

    let queue = site.client_for(&access).queue(&name);
    groups::set_limits(&queue, &group, changes, reset == Some(true), reason).await?;
    let own = groups::override_of(&queue, &group).await?;
    Ok(Json(GroupOverrideView::new(&name, &own, &queue.limits().await?)).into_response())
}

request_body! {
    struct GroupRequest {
        group: GroupField,
        reason: Reason,
    }
}

request_body! {
    struct GroupLimitsRequest {
        group: GroupField,
        limits: LimitFields,
        reset: ResetField,
        reason: Reason,
    }
}

#[derive(Deserialize, ToSchema)]
struct GroupField {
    /// The group, such as `7` for `group = "{tenant}"`. It need not have any tasks.
    #[schema(min_length = 1)]
    group: String,
}

#[derive(Deserialize, ToSchema)]
struct ResetField {
    /// Removes all of the group's own limits, except those in this request. A paused group stays paused.
    reset: Option<bool>,
}
