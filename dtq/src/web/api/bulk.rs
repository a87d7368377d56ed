//! Routes that act on many tasks. Each request does a part of the action, and returns the position of the next part.

use std::time::Duration;

use axum::extract::State;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde_json::json;

use super::body::Body;
use super::fields::{Fields, invalid};
use super::{filters, queues};
use crate::admin::{BulkPart, BulkReport, Tasks};
use crate::client::Queue;
use crate::internal::times::{duration, utc};
use crate::store::{RequeueFrom, StoreError, TaskAction};
use crate::types::QueueName;
use crate::web::errors::HttpError;
use crate::web::extract::{OneQueue, Part, Reply, Shared};
use crate::web::{Access, Site};

/// After this time, a request begins no further page.
const LONGEST_PART: Duration = Duration::from_secs(5);

/// Cancels the tasks that match a filter.
#[utoipa::path(
    post,
    path = "/tasks/cancel",
    operation_id = "cancelTasks",
    request_body = Object,
    responses((status = 200, body = Object))
)]
pub(super) async fn cancel(State(site): Shared, Extension(access): Extension<Access>, Body(mut body): Body) -> Reply {
    let bulk = Bulk::read(&site, &access, body.require("queue", QueueName::new)?, &mut body).await?;
    let filter = |it: &mut Fields| Ok((filters::statuses(it)?, filters::tasks(it, bulk.part.as_of)?));
    let (statuses, filter) = body.read(|it| it.object("filter", filter))?;
    if let Some(status) = statuses.iter().find(|status| status.is_terminal()) {
        return Err(invalid("status", format!("{status} tasks are finished and cannot be cancelled")).at("filter"));
    }
    bulk.cancel(statuses.into_iter().fold(bulk.queue.tasks().matching(filter), Tasks::status)).await
}

/// Cancels the waiting tasks of a queue.
#[utoipa::path(
    post,
    path = "/queues/{queue}/purge",
    operation_id = "purgeQueue",
    params(OneQueue),
    request_body = Option<Object>,
    responses((status = 200, body = Object))
)]
pub(super) async fn purge_queue(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneQueue>,
    Body(mut body): Body,
) -> Reply {
    let bulk = Bulk::read(&site, &access, it.name()?, &mut body).await?;
    let task: Option<String> = body.read(|it| it.take("task"))?;
    bulk.cancel(task.into_iter().fold(bulk.queue.tasks().waiting(), Tasks::task)).await
}

/// Requeues the dead letters that match a filter.
#[utoipa::path(
    post,
    path = "/dead-letters/requeue",
    operation_id = "requeueDeadLetters",
    request_body = Object,
    responses((status = 200, body = Object))
)]
pub(super) async fn requeue(State(site): Shared, Extension(access): Extension<Access>, Body(body): Body) -> Reply {
    dead_letters(&site, &access, body, &TaskAction::Requeue { from: RequeueFrom::DeadLetters, payload: None }).await
}

/// Discards the dead letters that match a filter.
#[utoipa::path(
    post,
    path = "/dead-letters/discard",
    operation_id = "discardDeadLetters",
    request_body = Object,
    responses((status = 200, body = Object))
)]
pub(super) async fn discard(State(site): Shared, Extension(access): Extension<Access>, Body(body): Body) -> Reply {
    dead_letters(&site, &access, body, &TaskAction::Discard).await
}

/// Purges the dead letters that match a filter.
#[utoipa::path(
    post,
    path = "/dead-letters/purge",
    operation_id = "purgeDeadLetters",
    request_body = Object,
    responses((status = 200, body = Object))
)]
pub(super) async fn purge(State(site): Shared, Extension(access): Extension<Access>, Body(body): Body) -> Reply {
    dead_letters(&site, &access, body, &TaskAction::Purge).await
}

async fn dead_letters(site: &Site, access: &Access, mut body: Fields, action: &TaskAction) -> Reply {
    let bulk = Bulk::read(site, access, body.require("queue", QueueName::new)?, &mut body).await?;
    let letters = bulk.queue.dead_letters().matching(body.read(|it| it.object("filter", filters::dead_letters))?);
    bulk.reply(letters.act_part(action, &bulk.reason, bulk.part.clone()).await)
}

/// The fields that all bulk actions have.
struct Bulk {
    queue: Queue,
    reason: String,
    part: BulkPart,
}

impl Bulk {
    async fn read(site: &Site, access: &Access, queue: QueueName, it: &mut Fields) -> Result<Self, HttpError> {
        let (reason, next) = (it.reason()?, it.take("next")?);
        let time = it.parse("time", duration)?.map_or(LONGEST_PART, |time| time.min(LONGEST_PART));
        let as_of = it.parse("as_of", utc)?;
        if as_of.is_none() && next.is_some() {
            return Err(invalid("as_of", "send the `as_of` of the reply that had this `next`"));
        }
        let as_of = site.as_of(as_of).await?;
        queues::must_exist(site, &queue).await?;
        Ok(Self { queue: site.acting(access).queue(queue), reason, part: BulkPart { as_of, next, time } })
    }

    async fn cancel(&self, tasks: Tasks) -> Reply {
        self.reply(tasks.cancel_part(&self.reason, self.part.clone()).await)
    }

    fn reply(&self, acted: Result<(BulkReport, Option<String>), StoreError>) -> Reply {
        let (report, next) = acted.map_err(|error| match error {
            StoreError::Corrupt { detail, .. } if self.part.next.is_some() => invalid("next", detail),
            error => HttpError::from(error).with(|problem| problem.as_of = Some(self.part.as_of)),
        })?;
        let refused: Vec<_> = report.refused.iter().map(|(id, holder)| json!({ "id": id, "holder": holder })).collect();
        let object = json!({
            "done": report.done,
            "requested": report.requested,
            "left_alone": report.left_alone,
            "refused": refused,
            "as_of": self.part.as_of,
            "next": next,
        });
        Ok(Json(object).into_response())
    }
}
