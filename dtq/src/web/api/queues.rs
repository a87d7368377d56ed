//! Routes of queues.

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;

use super::lists::page;
use crate::client::objects;
use crate::web::extract::{OneQueue, Part, Reply, Shared, queue_name};
use crate::web::problem::Problem;

pub(super) async fn list(State(site): Shared) -> Reply {
    let mut items = Vec::new();
    for queue in site.client.queues().await? {
        items.push(objects::queue(&queue, &site.client.queue(&queue).stats().await?));
    }
    Ok(page(&items, None))
}

pub(super) async fn one(State(site): Shared, Part(it): Part<OneQueue>) -> Reply {
    let name = queue_name(&it.queue).map_err(Problem::invalid)?;
    if !site.client.queues().await?.contains(&name) {
        return Err(Problem::not_found(format!("no task was ever enqueued in the queue {name}")));
    }
    let queue = site.client.queue(&name);
    let mut object = objects::queue(&name, &queue.stats().await?);
    object["limits"] = objects::limits(&name, &queue.limits().await?);
    Ok(Json(object).into_response())
}
