//! The routes under `/api/v1`, and the roles that they need. Their objects are those of `--json`.
//!
//! `openapi.json` describes each route. Tests compare it with this file and with the replies.

mod body;
mod bulk;
mod calls;
mod dead_letters;
mod enqueue;
mod events;
mod fields;
mod filters;
mod fleet;
pub(super) mod lists;
mod queues;
mod schedules;
mod series;
mod task_actions;
mod tasks;
mod waits;

use std::sync::Arc;

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::from_fn_with_state;
use axum::routing::{get, patch, post, put};

use super::Site;
use super::access::{Role, only};

pub(super) fn routes() -> Router<Arc<Site>> {
    let of_readers = Router::new()
        .route("/status", get(fleet::status))
        .route("/queues", get(queues::list))
        .route("/queues/{queue}", get(queues::one))
        .route("/queues/{queue}/series", get(series::points))
        .route("/queues/{queue}/scale", get(series::scale))
        .route("/tasks", get(tasks::list))
        .route("/dead-letters", get(dead_letters::list))
        .route("/dead-letters/groups", get(dead_letters::groups))
        .route("/schedules", get(schedules::list))
        .route("/schedules/{id}", get(schedules::one))
        .route("/definitions", get(fleet::definitions))
        .route("/workers", get(fleet::workers))
        .route("/events", get(events::list))
        .route("/audit", get(fleet::audit))
        .route_layer(from_fn_with_state(Role::READERS, only));
    let of_submitters = Router::new()
        .route("/tasks", post(enqueue::one))
        .route("/tasks/batch", post(enqueue::batch))
        .route("/tasks/{id}/result", get(tasks::result))
        .route("/tasks/{id}/signals/{name}", post(task_actions::signal))
        .route_layer(from_fn_with_state(&[Role::Submit, Role::Operate][..], only));
    let of_operators = Router::new()
        .route("/tasks/{id}/cancel", post(task_actions::cancel))
        .route("/tasks/{id}/requeue", post(task_actions::requeue))
        .route("/tasks/cancel", post(bulk::cancel))
        .route("/dead-letters/requeue", post(bulk::requeue))
        .route("/dead-letters/discard", post(bulk::discard))
        .route("/dead-letters/purge", post(bulk::purge))
        .route("/queues/{queue}/purge", post(bulk::purge_queue))
        .route("/queues/{queue}/pause", post(queues::pause))
        .route("/queues/{queue}/resume", post(queues::resume))
        .route("/queues/{queue}/limits", patch(queues::set_limits))
        .route("/schedules", post(schedules::add))
        .route("/schedules/{id}", put(schedules::change).delete(schedules::remove))
        .route("/schedules/{id}/run", post(schedules::run))
        .route("/schedules/{id}/pause", post(schedules::pause))
        .route("/schedules/{id}/resume", post(schedules::resume))
        // The texts have addresses and errors of the store.
        .route("/doctor", get(fleet::doctor))
        .route_layer(from_fn_with_state(&[Role::Operate][..], only));
    let of_all = Router::new()
        .route("/tasks/{id}", get(tasks::one))
        .route("/openapi.json", get(([(CONTENT_TYPE, "application/json")], include_str!("openapi.json"))));
    of_all.merge(of_readers).merge(of_submitters).merge(of_operators)
}
