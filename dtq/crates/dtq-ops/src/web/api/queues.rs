//! Routes of queues.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dtq_core::types::{Limit, LimitChanges, QueueName, Rate, Status, TaskId, Timestamp};
use dtq_runtime::admin::unavailable::Unavailable;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::body::Body;
use super::fields::Fields;
use super::lists::Page;
use super::request::{Reason, request_body};
use crate::common::queues::list_stats;
use crate::views::{LimitView, LimitsView, PauseOutcomeView, QueueView};
use crate::web::Site;
use crate::web::errors::HttpError;
use crate::web::extract::{Caller, HandlerResult, QueuePath, SiteState};

/// Lists queues with their counts.
#[utoipa::path(get, path = "/queues", operation_id = "listQueues", responses((status = 200, body = Page<QueueView>)))]
pub(super) async fn list(State(site): SiteState) -> HandlerResult {
    let mut unavailable = Unavailable::default();
    let counts = list_stats(&site.client, &[], &mut unavailable).await?;
    let items = counts.iter().map(|(queue, stats)| QueueView::new(queue, stats));
    Ok(Page::new(items).without(&unavailable).into_response())
}

/// A queue with its counts and limits.
#[derive(Serialize, ToSchema)]
struct QueueDetails {
    #[serde(flatten)]
    queue: QueueView,
    limits: LimitsView,
    next_ready: Option<NextTask>,
}

/// The task that is claimed next.
#[derive(Serialize, ToSchema)]
struct NextTask {
    id: TaskId,
    enqueued_at: Timestamp,
}

/// Returns the counts, the limits and the next ready task of a queue.
#[utoipa::path(
    get,
    path = "/queues/{queue}",
    operation_id = "getQueue",
    params(QueuePath),
    responses((status = 200, body = QueueDetails))
)]
pub(super) async fn one(State(site): SiteState, path: QueuePath) -> HandlerResult {
    let name = path.name()?;
    must_exist(&site, &name).await?;

    let queue = site.client.queue(&name);
    let next = queue.tasks().status(Status::Queued).list(1).await?.pop();
    let details = QueueDetails {
        queue: QueueView::new(&name, &queue.stats().await?),
        limits: LimitsView::new(&name, &queue.limits().await?),
        next_ready: next.map(|task| NextTask { id: task.id, enqueued_at: task.enqueued_at }),
    };
    Ok(Json(details).into_response())
}

pub(super) async fn must_exist(site: &Site, name: &QueueName) -> Result<(), HttpError> {
    if site.client.queues_if_available().await?.is_some_and(|all| !all.contains(name)) {
        return Err(HttpError::not_found(format!("no task has ever been enqueued in queue {name}")));
    }
    Ok(())
}

/// Pauses a queue.
#[utoipa::path(
    post,
    path = "/queues/{queue}/pause",
    operation_id = "pauseQueue",
    params(QueuePath),
    request_body = Option<Reason>,
    responses((status = 200, body = PauseOutcomeView))
)]
pub(super) async fn pause(Caller(site, access): Caller, path: QueuePath, Body(body): Body) -> HandlerResult {
    let queue = path.name()?;
    let changed = site.client_for(&access).queue(&queue).pause(body.into_request::<Reason>()?).await?;
    Ok(Json(PauseOutcomeView { queue, paused: true, changed }).into_response())
}

/// Resumes a queue.
#[utoipa::path(
    post,
    path = "/queues/{queue}/resume",
    operation_id = "resumeQueue",
    params(QueuePath),
    request_body = Option<Reason>,
    responses((status = 200, body = PauseOutcomeView))
)]
pub(super) async fn resume(Caller(site, access): Caller, path: QueuePath, Body(body): Body) -> HandlerResult {
    let queue = path.name()?;
    let changed = site.client_for(&access).queue(&queue).resume(body.into_request::<Reason>()?).await?;
    Ok(Json(PauseOutcomeView { queue, paused: false, changed }).into_response())
}

/// Changes the given limits, and returns all limits. `"none"` removes a limit, and `null` restores the one that the
/// workers declare.
#[utoipa::path(
    patch,
    path = "/queues/{queue}/limits",
    operation_id = "setLimits",
    params(QueuePath),
    request_body(
        content = Option<LimitsRequest>,
        example = json!({"rate": "100/m", "tasks": {"charge": {"concurrency": 4}}})
    ),
    responses((status = 200, body = LimitsView))
)]
pub(super) async fn set_limits(Caller(site, access): Caller, path: QueuePath, Body(body): Body) -> HandlerResult {
    let name = path.name()?;
    let LimitsRequest { depth, limits, reason } = body.into_request()?;
    let mut changes = limits.into_changes()?;
    changes.overrides_mut().depth = depth.max_depth;

    let queue = site.client_for(&access).queue(&name);
    if !changes.is_empty() {
        queue.set_limits(changes, reason).await?;
    }
    Ok(Json(LimitsView::new(&name, &queue.limits().await?)).into_response())
}

request_body! {
    struct LimitsRequest {
        depth: DepthField,
        limits: LimitFields,
        reason: Reason,
    }
}

/// The change of a limit: `None` keeps it, and `Some(None)` removes what was set by hand.
type Change<T> = Option<Option<Limit<T>>>;

#[derive(Deserialize, ToSchema)]
struct DepthField {
    #[serde(default, deserialize_with = "count_change")]
    #[schema(value_type = Option<LimitView>)]
    max_depth: Change<u32>,
}

/// The limits that both a queue and a group can have.
#[derive(Deserialize, ToSchema)]
pub(super) struct LimitFields {
    #[serde(default, deserialize_with = "count_change")]
    #[schema(value_type = Option<LimitView>)]
    concurrency: Change<u32>,
    /// The rate limit, such as `100/m`, or `none`.
    #[serde(default, deserialize_with = "rate_change")]
    #[schema(value_type = Option<String>)]
    rate: Change<Rate>,
    /// Limits for individual tasks, keyed by task name.
    #[schema(value_type = Option<BTreeMap<String, TaskLimitFields>>)]
    tasks: Option<BTreeMap<String, Box<RawValue>>>,
}

/// The limits for one task name. `null` restores the limit that the workers declare.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TaskLimitFields {
    #[serde(default, deserialize_with = "count_change")]
    #[schema(value_type = Option<LimitView>)]
    concurrency: Change<u32>,
    /// The rate limit, such as `100/m`, or `none`.
    #[serde(default, deserialize_with = "rate_change")]
    #[schema(value_type = Option<String>)]
    rate: Change<Rate>,
}

impl LimitFields {
    pub(super) fn into_changes(self) -> Result<LimitChanges, HttpError> {
        let mut changes = LimitChanges::new();
        changes.overrides_mut().concurrency = self.concurrency;
        changes.overrides_mut().rate = self.rate;

        for (task, json) in self.tasks.unwrap_or_default() {
            let limits = Fields::from_json(Some(&json)).and_then(Fields::into_request);
            let TaskLimitFields { concurrency, rate } = limits.map_err(|error| error.at(&task).at("tasks"))?;
            changes.overrides_mut().tasks.extend(concurrency.map(|limit| (task.clone(), limit)));
            changes.overrides_mut().rates.extend(rate.map(|rate| (task, rate)));
        }
        Ok(changes)
    }
}

fn count_change<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Change<u32>, D::Error> {
    change(Value::deserialize(deserializer)?, "a whole number", |value| value.as_u64()?.try_into().ok())
}

fn rate_change<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Change<Rate>, D::Error> {
    change(Value::deserialize(deserializer)?, "a rate such as \"100/m\"", |value| value.as_str()?.parse().ok())
}

fn change<T, E: de::Error>(value: Value, expected: &str, parse: fn(&Value) -> Option<T>) -> Result<Change<T>, E> {
    if value.is_null() {
        return Ok(Some(None));
    }
    let is_none = value.as_str().is_some_and(|text| text.eq_ignore_ascii_case("none"));
    let limit = if is_none { Some(Limit::Unlimited) } else { parse(&value).map(Limit::AtMost) };
    let limit = limit.ok_or_else(|| E::custom(format!("expected {expected}, \"none\" or null")))?;
    Ok(Some(Some(limit)))
}
