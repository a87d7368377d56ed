//! Routes that change one task: cancel, requeue and signal.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde::Deserialize;
use serde_json::json;

use super::body::{self, Body};
use super::calls;
use super::fields::Fields;
use crate::admin::views;
use crate::store::{ActionOutcome, CancelOutcome};
use crate::web::Access;
use crate::web::errors::HttpError;
use crate::web::extract::{OneTask, Part, Reply, Shared};

pub(super) async fn cancel(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneTask>,
    Body(body): Body,
) -> Reply {
    let id = it.id()?;
    let outcome = site.acting(&access).cancel(&id, body.read(Fields::reason)?).await?;
    let status = match outcome {
        CancelOutcome::NotFound => return Err(HttpError::no_task_concurrency()),
        CancelOutcome::Requested => StatusCode::ACCEPTED,
        CancelOutcome::Cancelled | CancelOutcome::AlreadyFinished(_) => StatusCode::OK,
    };
    Ok((status, Json(views::cancellation(&id, outcome))).into_response())
}

pub(super) async fn requeue(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneTask>,
    Body(body): Body,
) -> Reply {
    let id = it.id()?;
    let (reason, payload, even_succeeded) =
        body.read(|it| Ok((it.reason()?, calls::payload(it)?, it.take("even_succeeded")?)))?;
    let record = site.client.get(&id).await?.ok_or_else(HttpError::no_task_concurrency)?;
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
        ActionOutcome::NotFound => return Err(HttpError::no_task_concurrency()),
        ActionOutcome::Unfit(status) => status,
        _ => record.status,
    };
    Err(HttpError::conflict(outcome.to_string()).with("outcome", name).with("task_status", status))
}

#[derive(Deserialize)]
pub(super) struct OneSignal {
    name: String,
}

/// Sends a signal to a workflow. The body is its value.
pub(super) async fn signal(
    State(site): Shared,
    Part(it): Part<OneTask>,
    Part(signal): Part<OneSignal>,
    request: Request,
) -> Reply {
    let (id, value) = (it.id()?, body::json(request, site.client.limits().max_payload).await?);
    let task = site.client.get(&id).await?.ok_or_else(HttpError::no_task_concurrency)?.task;
    if site.definition(&task).await?.is_workflow() == Some(false) {
        return Err(HttpError::conflict(format!("{task} is no workflow, so it receives no signals")));
    }
    match site.client.signal(&id, &signal.name, &value).await? {
        true => Ok((StatusCode::ACCEPTED, Json(json!({ "id": id, "signal": signal.name }))).into_response()),
        false => Err(HttpError::conflict("the workflow is finished: the signal was not sent")),
    }
}
