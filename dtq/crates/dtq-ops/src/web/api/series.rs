//! Routes for the load of a queue. A queue that never had a task has zeros, because autoscalers ask before that.

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dtq_core::store::QueueStatus;
use dtq_core::types::SeriesSpan;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::common::autoscaling::desired_slots;
use crate::common::groups::GroupBacklogs;
use crate::views::{ScaleView, SeriesView};
use crate::web::extract::{HandlerResult, QueryParams, QueuePath, SiteState, parse_param};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct SeriesParams {
    /// The default is `1h`.
    #[param(value_type = Option<SeriesSpan>)]
    span: Option<String>,
    /// Counts only attempts of tasks with this name.
    task: Option<String>,
}

/// Returns a queue's attempts and size over time.
#[utoipa::path(
    get,
    path = "/queues/{queue}/series",
    operation_id = "getSeries",
    params(QueuePath, SeriesParams),
    responses((status = 200, body = SeriesView))
)]
pub(super) async fn points(
    State(site): SiteState,
    path: QueuePath,
    QueryParams(params): QueryParams<SeriesParams>,
) -> HandlerResult {
    let queue = site.client.queue(path.name()?);
    let span: SeriesSpan = parse_param("span", params.span.as_ref(), str::parse)?.unwrap_or_default();
    let view = match &params.task {
        Some(task) => SeriesView::new(span, span.of_tasks().interval(), &queue.task_series(task, span).await?),
        None => SeriesView::new(span, span.interval(), &queue.series(span).await?),
    };
    Ok(Json(view).into_response())
}

/// Returns how many slots a queue needs, for autoscalers.
#[utoipa::path(
    get,
    path = "/queues/{queue}/scale",
    operation_id = "getScale",
    params(QueuePath),
    responses((status = 200, body = ScaleView))
)]
pub(super) async fn scale(State(site): SiteState, path: QueuePath) -> HandlerResult {
    let name = path.name()?;
    let queue = site.client.queue(&name);
    let (QueueStatus { stats, next_due, .. }, limits, minutes) =
        tokio::try_join!(site.client.store().queue_status(&name), queue.limits(), queue.series(SeriesSpan::Hour))?;
    let groups = GroupBacklogs::read(&queue, &limits).await?;
    let desired_slots = desired_slots(&stats, next_due, &limits, &groups, &minutes);
    Ok(Json(ScaleView { desired_slots, queued: stats.queued, running: stats.running }).into_response())
}
