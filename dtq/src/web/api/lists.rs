//! Pages of lists, and positions in them.

use axum::Json;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use super::fields::Fields;
use crate::admin::unavailable::Unavailable;
use crate::client::Client;
use crate::store::StoreError;
use crate::types::{QueueName, Timestamp};
use crate::web::errors::HttpError;
use crate::web::extract::{parsed, queue_name};

/// The number of items on a page without a `limit`, and the maximum.
const PAGE: usize = 50;
const MOST: usize = 500;

pub(super) fn limit(given: Option<usize>) -> Result<usize, HttpError> {
    match given.unwrap_or(PAGE) {
        limit @ 1..=MOST => Ok(limit),
        _ => Err(HttpError::invalid(format!("limit: write a number from 1 to {MOST}"))),
    }
}

/// A page of a list.
#[derive(Serialize, ToSchema)]
pub(super) struct Page<T> {
    items: Vec<T>,
    /// The parameter `after` of the next page; `null` on the last page.
    next: Option<String>,
    /// The time of the store, for the `as_of` of a bulk action.
    #[serde(skip_serializing_if = "Option::is_none")]
    now: Option<Timestamp>,
    /// The queues that the page lacks, because their node of a cluster is down. `@fleet` means that the list of queues is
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

/// Returns a page of a list that a bulk action can follow.
pub(super) fn page_at<T: Serialize>(
    items: impl IntoIterator<Item = T>,
    next: Option<String>,
    now: Timestamp,
    unavailable: &Unavailable,
) -> Response {
    Page::new(items).at(next, now).without(unavailable).into_response()
}

/// The parameters that select a page.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// The default is all queues.
    #[param(value_type = Option<QueueName>)]
    queue: Option<String>,
    /// The `next` of the page before.
    after: Option<String>,
    #[param(value_type = Option<usize>, minimum = 1, maximum = 500, default = 50)]
    pub(super) limit: usize,
}

impl Paging {
    pub(super) fn read(it: &mut Fields) -> Result<Self, HttpError> {
        Ok(Self { queue: it.take("queue")?, after: it.take("after")?, limit: limit(it.parse("limit", str::parse)?)? })
    }
}

/// Converts the error of a list. The stores cannot read a position that they did not write.
pub(in crate::web) fn of_list(error: StoreError, after: Option<&String>) -> HttpError {
    match error {
        StoreError::Corrupt { detail, .. } if after.is_some() => HttpError::invalid(format!("after: {detail}")),
        error => error.into(),
    }
}

/// Returns one queue, or all.
pub(super) async fn chosen(client: &Client, queue: Option<&String>) -> Result<Vec<QueueName>, HttpError> {
    match parsed("queue", queue, queue_name)? {
        Some(queue) => Ok(vec![queue]),
        None => Ok(client.queues().await?),
    }
}

/// Like [`chosen`], for a list that continues while a node of a cluster is down.
pub(super) async fn to_list(
    client: &Client,
    queue: Option<&String>,
    unavailable: &mut Unavailable,
) -> Result<Vec<QueueName>, HttpError> {
    if queue.is_some() { chosen(client, queue).await } else { Ok(unavailable.queues(client).await?) }
}

/// A position in the list of one queue, or in the lists of all queues, which follow each other. As text: the queue, a space,
/// and the position in its list.
pub(super) struct Position {
    pub(super) queue: QueueName,
    pub(super) within: Option<String>,
    next_queue: Option<QueueName>,
}

impl Position {
    /// Returns `None` if there is no queue.
    pub(super) async fn find(
        client: &Client,
        paging: &Paging,
        unavailable: &mut Unavailable,
    ) -> Result<Option<Self>, HttpError> {
        let read = |text: &str| {
            let (queue, within) = text.split_once(' ').ok_or("send the `next` of the page before")?;
            Ok((queue_name(queue)?, Some(within.to_owned()).filter(|within| !within.is_empty())))
        };
        let (reached, within) = parsed("after", paging.after.as_ref(), read)?.unzip();
        let mut queues = to_list(client, paging.queue.as_ref(), unavailable).await?;
        queues.sort();
        let mut queues = queues.into_iter().skip_while(|queue| reached.as_ref().is_some_and(|reached| queue < reached));
        let found = queues.next().map(|queue| (queue, queues.next()));
        Ok(found.map(|(queue, next_queue)| Self { queue, within: within.flatten(), next_queue }))
    }

    /// Returns the position after a page. `within`: the next page of the same queue.
    pub(super) fn after(self, within: Option<String>) -> Option<String> {
        let (queue, within) = match within {
            Some(within) => (self.queue, within),
            None => (self.next_queue?, String::new()),
        };
        Some(format!("{queue} {within}"))
    }
}
