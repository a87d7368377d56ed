//! The routes under `/api/v1`, and the roles that they need. Their objects are those of `--json`.

mod dead_letters;
mod events;
mod fleet;
mod lists;
mod queues;
mod schedules;
mod tasks;
mod waits;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::get;

use super::Site;
use super::access::{Role, only};

pub(super) fn routes() -> Router<Arc<Site>> {
    let of_readers = Router::new()
        .route("/status", get(fleet::status))
        .route("/queues", get(queues::list))
        .route("/queues/{queue}", get(queues::one))
        .route("/tasks", get(tasks::list))
        .route("/dead-letters", get(dead_letters::list))
        .route("/schedules", get(schedules::list))
        .route("/workers", get(fleet::workers))
        .route("/events", get(events::list))
        .route("/audit", get(fleet::audit))
        .route_layer(from_fn_with_state(Role::READERS, only));
    // The texts have addresses and errors of the store.
    let of_operators = Router::new().route("/doctor", get(fleet::doctor));
    let of_operators = of_operators.route_layer(from_fn_with_state(&[Role::Operate][..], only));
    of_readers.merge(of_operators).route("/tasks/{id}", get(tasks::one)).route("/tasks/{id}/result", get(tasks::result))
}
