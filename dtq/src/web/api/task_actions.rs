//! Routes that change one task: cancel, requeue and signal.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::body::{self, Body};
use super::fields::Fields;
use super::request::Reason;
use crate::admin::views::{self, CancellationView, RawJson};
use crate::store::{ActionOutcome, CancelOutcome};
use crate::types::TaskId;
use crate::web::Access;
use crate::web::errors::HttpError;
use crate::web::extract::{OneTask, Part, Reply, Shared};

/// Cancels a task.
#[utoipa::path(
    post,
    path = "/tasks/{id}/cancel",
    operation_id = "cancelTask",
    params(OneTask),
    request_body = Option<Reason>,
    responses(
        (status = 200, body = CancellationView, description = "The task is finished."),
        (status = 202, body = CancellationView, description = "The task is running. Its cancellation was requested."),
    )
)]
pub(super) async fn cancel(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneTask>,
    Body(body): Body,
) -> Reply {
    let id = it.id()?;
    let outcome = site.acting(&access).cancel(&id, body.read(Fields::reason)?).await?;
    let status = match outcome {
        CancelOutcome::NotFound => return Err(HttpError::task_not_found()),
        CancelOutcome::Requested => StatusCode::ACCEPTED,
        CancelOutcome::Cancelled | CancelOutcome::AlreadyFinished(_) => StatusCode::OK,
    };
    Ok((status, Json(CancellationView::new(&id, outcome))).into_response())
}

/// Requeues a finished task.
#[utoipa::path(
    post,
    path = "/tasks/{id}/requeue",
    operation_id = "requeueTask",
    params(OneTask),
    request_body = Option<Object>,
    responses((status = 200, body = Object), (status = 409, description = "The task cannot be requeued now."))
)]
pub(super) async fn requeue(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneTask>,
    Body(body): Body,
) -> Reply {
    let id = it.id()?;
    let (reason, payload, even_succeeded) = body.read(|it| {
        Ok((
            it.reason()?,
            it.take::<Box<RawValue>>("payload")?.map(|json| json.get().to_owned()),
            it.take("even_succeeded")?,
        ))
    })?;
    let record = site.client.get(&id).await?.ok_or_else(HttpError::task_not_found)?;
    let mut requeue = site.acting(&access).requeue([id.clone()]);
    if let Some(payload) = payload {
        site.check_payload(&record.task, payload.as_bytes()).await?;
        requeue = requeue.arguments(payload);
    }
    if even_succeeded == Some(true) {
        requeue = requeue.even_succeeded();
    }
    let outcome = requeue.send(reason).await?.pop().unwrap_or(ActionOutcome::NotFound);
    let name = views::outcome(&outcome);
    let status = match outcome {
        ActionOutcome::Done => return Ok(Json(json!({ "id": id, "outcome": name })).into_response()),
        ActionOutcome::NotFound => return Err(HttpError::task_not_found()),
        ActionOutcome::Unfit(status) => status,
        _ => record.status,
    };
    Err(HttpError::conflict(outcome.to_string()).with(|problem| {
        problem.outcome = Some(name);
        problem.task_status = Some(status);
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct OneSignal {
    name: String,
}

/// A signal that was stored.
#[derive(Serialize, ToSchema)]
struct SentSignal {
    /// The workflow.
    id: TaskId,
    signal: String,
}

/// Sends a signal to a workflow. The body is its value.
#[utoipa::path(
    post,
    path = "/tasks/{id}/signals/{name}",
    operation_id = "signal",
    params(OneTask, OneSignal),
    request_body = Option<RawJson>,
    responses(
        (status = 202, body = SentSignal, description = "The signal was stored."),
        (status = 409, description = "The task is finished, or is not a workflow."),
    )
)]
pub(super) async fn signal(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(path): Part<OneTask>,
    Part(signal): Part<OneSignal>,
    request: Request,
) -> Reply {
    let id = path.id()?;
    let value = body::json(request, site.client.limits().max_payload).await?;
    let task = site.visible_task(&access, &id).await?.task;
    if site.definition(&task).await?.is_workflow() == Some(false) {
        return Err(HttpError::conflict(format!("{task} is no workflow, so it receives no signals")));
    }

    if !site.client.signal(&id, &signal.name, &value).await? {
        return Err(HttpError::conflict("the workflow is finished: the signal was not sent"));
    }
    Ok((StatusCode::ACCEPTED, Json(SentSignal { id, signal: signal.name })).into_response())
}
