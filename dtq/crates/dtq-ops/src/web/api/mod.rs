//! The routes under `/api/v1`, and the roles that they need. Their objects are those of `--json`.
//!
//! The attribute `utoipa::path` of a handler defines its path, for the router and for the OpenAPI document. The first
//! paragraph of its doc comment is the summary in the document.

#![allow(unused_qualifications, reason = "the code that utoipa generates has them")]

mod body;
mod bulk;
mod calls;
mod enqueue;
mod events;
mod fields;
mod filters;
mod fleet;
mod listing;
mod lists;
mod openapi;
mod queues;
mod request;
mod schedules;
mod series;
mod task_actions;
mod tasks;

use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::{Extension, Json, Router};
use utoipa::openapi::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Site;
use super::access::{Role, require_role};

type Routes = OpenApiRouter<Arc<Site>>;

pub(super) fn routes() -> Router<Arc<Site>> {
    let for_all = OpenApiRouter::new().routes(routes!(tasks::one)).routes(routes!(document));
    let for_readers = OpenApiRouter::new()
        .routes(routes!(fleet::status))
        .routes(routes!(fleet::definitions))
        .routes(routes!(fleet::workers))
        .routes(routes!(fleet::audit))
        .routes(routes!(queues::list))
        .routes(routes!(queues::one))
        .routes(routes!(series::points))
        .routes(routes!(series::scale))
        .routes(routes!(listing::tasks))
        .routes(routes!(listing::dead_letters))
        .routes(routes!(listing::error_groups))
        .routes(routes!(schedules::list))
        .routes(routes!(schedules::one))
        .routes(routes!(events::list));
    let for_submitters = OpenApiRouter::new()
        .routes(routes!(enqueue::one))
        .routes(routes!(enqueue::batch))
        .routes(routes!(tasks::result))
        .routes(routes!(task_actions::signal));
    let for_operators = OpenApiRouter::new()
        .routes(routes!(task_actions::cancel))
        .routes(routes!(task_actions::run_now))
        .routes(routes!(task_actions::requeue))
        .routes(routes!(task_actions::discard))
        .routes(routes!(task_actions::purge))
        .routes(routes!(task_actions::drop_signals))
        .routes(routes!(bulk::cancel))
        .routes(routes!(bulk::run_now))
        .routes(routes!(bulk::requeue))
        .routes(routes!(bulk::requeue_dead_letters))
        .routes(routes!(bulk::discard))
        .routes(routes!(bulk::purge))
        .routes(routes!(bulk::purge_queue))
        .routes(routes!(queues::pause))
        .routes(routes!(queues::resume))
        .routes(routes!(queues::set_limits))
        .routes(routes!(schedules::add))
        .routes(routes!(schedules::change))
        .routes(routes!(schedules::remove))
        .routes(routes!(schedules::run))
        .routes(routes!(schedules::pause))
        .routes(routes!(schedules::resume))
        // The texts have addresses and errors of the store.
        .routes(routes!(fleet::doctor));

    let (router, document) = OpenApiRouter::with_openapi(openapi::document())
        .merge(restrict(for_all, &Role::ALL))
        .merge(restrict(for_readers, Role::READERS))
        .merge(restrict(for_submitters, &[Role::Submit, Role::Operate]))
        .merge(restrict(for_operators, &[Role::Operate]))
        .split_for_parts();
    router.route_layer(Extension(Arc::new(document)))
}

/// Restricts routes to some roles, in the router and in the document.
fn restrict(mut routes: Routes, roles: &'static [Role]) -> Routes {
    openapi::complete_routes(routes.get_openapi_mut(), roles);
    routes.route_layer(from_fn_with_state(roles, require_role))
}

/// Returns this document.
#[utoipa::path(get, path = "/openapi.json", operation_id = "getOpenApi", responses((status = 200, body = Object)))]
async fn document(Extension(document): Extension<Arc<OpenApi>>) -> impl IntoResponse {
    Json(&*document).into_response()
}
