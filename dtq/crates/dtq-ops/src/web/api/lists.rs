//! Pages of lists.

use axum::Json;
use axum::response::{IntoResponse, Response};
use dtq_core::types::{QueueName, Timestamp};
use dtq_runtime::admin::unavailable::Unavailable;
use serde::Serialize;
use utoipa::ToSchema;

use crate::web::errors::HttpError;
use crate::web::extract::{parse_param, queue_name};

/// The number of items on a page without a `limit`, and the maximum.
const DEFAULT_PAGE_SIZE: usize = 50;
const MAX_PAGE_SIZE: usize = 500;

pub(super) fn limit(given: Option<usize>) -> Result<usize, HttpError> {
    match given.unwrap_or(DEFAULT_PAGE_SIZE) {
        limit @ 1..=MAX_PAGE_SIZE => Ok(limit),
        _ => Err(HttpError::invalid(format!("limit: expected a number from 1 to {MAX_PAGE_SIZE}"))),
    }
}

/// A page of a list.
#[derive(Serialize, ToSchema)]
pub(super) struct Page<T> {
    items: Vec<T>,
    /// Send this as `after` to get the next page; `null` on the last page.
    next: Option<String>,
    /// The store's current time. Send it as `as_of` in a bulk action.
    #[serde(skip_serializing_if = "Option::is_none")]
    now: Option<Timestamp>,
    /// The queues missing from the page because their cluster node is down. `@fleet` means that the list of queues is
    /// unavailable, so others may be missing, too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unavailable: Vec<String>,
}

impl<T> Page<T> {
    /// Creates the only page of a list.
    pub(super) fn new(items: impl IntoIterator<Item = T>) -> Self {
        Self { items: items.into_iter().collect(), next: None, now: None, unavailable: Vec::new() }
    }

    /// Names the queues that the page lacks.
    pub(super) fn without(self, unavailable: &Unavailable) -> Self {
        Self { unavailable: unavailable.names().into_iter().map(str::to_owned).collect(), ..self }
    }

    /// Sets the cursor of the next page.
    pub(super) fn followed_by(self, next: Option<String>) -> Self {
        Self { next, ..self }
    }

    /// Makes this a page of a list that a bulk action can follow.
    pub(super) fn at(self, next: Option<String>, now: Timestamp) -> Self {
        Self { next, now: Some(now), ..self }
    }
}

impl<T: Serialize> IntoResponse for Page<T> {
    fn into_response(self) -> Response {
        Json(self).into_response()
    }
}

/// Parses the `queue` parameter. An empty list selects all queues.
pub(super) fn selected_queues(queue: Option<&String>) -> Result<Vec<QueueName>, HttpError> {
    Ok(Vec::from_iter(parse_param("queue", queue, queue_name)?))
}
