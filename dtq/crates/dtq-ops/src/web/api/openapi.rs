//! The parts of the OpenAPI document that no handler and no derived schema provides.

use dtq_core::types::Status;
use dtq_core::types::schemas::{integer, one_of};
use serde_json::Value;
use utoipa::openapi::path::{Operation, PathItem};
use utoipa::openapi::schema::{AnyOfBuilder, ObjectBuilder};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{Content, Ref, RefOr, Response, Schema};
use utoipa::{OpenApi, PartialSchema, ToSchema};

use crate::views::{LimitView, StatusCounts};
use crate::web::Role;
use crate::web::errors::Problem;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "dtq",
        version = "1",
        description = "`x-roles` lists the roles that may use a route. Responses may gain fields, but existing fields \
                       are never renamed."
    ),
    servers((
        url = "{prefix}/api/v1",
        variables(("prefix" = (default = "", description = "The path at which the application mounts dtq.")))
    )),
    security(("key" = []), ()),
    components(schemas(Problem))
)]
struct Api;

/// Returns the document without routes.
pub(super) fn document() -> utoipa::openapi::OpenApi {
    let mut document = Api::openapi();
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document.components.get_or_insert_default().add_security_scheme("key", bearer);
    document
}

/// Adds the roles and the error responses to all routes of a document.
pub(super) fn complete_routes(document: &mut utoipa::openapi::OpenApi, roles: &[Role]) {
    let roles: Value = roles.iter().map(|role| role.as_str()).collect();
    for PathItem { get, put, post, delete, patch, .. } in document.paths.paths.values_mut() {
        for operation in [get, put, post, delete, patch].into_iter().flatten() {
            operation.extensions.get_or_insert_default().insert("x-roles".to_owned(), roles.clone());
            // The default tag is the name of the handler's module.
            operation.tags = None;
            complete_responses(operation);
        }
    }
}

fn complete_responses(operation: &mut Operation) {
    let responses = &mut operation.responses.responses;
    responses.insert("4XX".to_owned(), Response::new("The request is invalid, or not permitted.").into());
    responses.insert("503".to_owned(), Response::new("The same request may succeed later.").into());

    for (status, response) in responses {
        let RefOr::T(response) = response else { continue };
        if !status.starts_with('2') {
            let problem = Content::new(Some(Ref::from_schema_name(Problem::name())));
            response.content.insert("application/problem+json".to_owned(), problem.into());
        } else if response.description.is_empty() {
            response.description = "OK".to_owned();
        }
    }
}

impl PartialSchema for LimitView {
    fn schema() -> RefOr<Schema> {
        limit().into()
    }
}

impl ToSchema for LimitView {}

impl PartialSchema for StatusCounts {
    fn schema() -> RefOr<Schema> {
        status_counts().into()
    }
}

impl ToSchema for StatusCounts {}

fn limit() -> Schema {
    let limit = AnyOfBuilder::new().item(integer().maximum(Some(u32::MAX))).item(one_of(["none"]));
    Schema::AnyOf(limit.description(Some("A number, or `none` for no limit.")).build())
}

fn status_counts() -> ObjectBuilder {
    let counts = ObjectBuilder::new().description(Some(
        "Counts of unfinished tasks are current. The others are totals since the queue was created.",
    ));
    Status::ALL
        .iter()
        .fold(counts, |counts, status| counts.property(status.as_str(), integer()).required(status.as_str()))
}
