//! The route of events.

use axum::extract::State;
use serde::Deserialize;

use super::lists::{chosen, limit, of_list, page};
use super::waits::{waiting, waits};
use crate::client::objects;
use crate::store::EventQuery;
use crate::types::EventCursor;
use crate::web::extract::{Params, Reply, Shared};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventParams {
    queue: Option<String>,
    after: Option<String>,
    wait: Option<String>,
    limit: Option<usize>,
}

pub(super) async fn list(State(site): Shared, Params(it): Params<EventParams>) -> Reply {
    let queues = chosen(&site.client, it.queue.as_ref()).await?;
    let after = it.after.as_ref().map(EventCursor::from_text).unwrap_or_default();
    let query = EventQuery { queues, after, limit: limit(it.limit)?, wait: waits(it.wait.as_ref())? };
    let _permit = if query.wait.is_zero() { None } else { Some(waiting(&site)?) };
    let found = site.client.events(query).await.map_err(|error| of_list(error, it.after.as_ref()))?;
    let next = found.next.as_str().to_owned();
    Ok(page(&found.events.iter().map(objects::event).collect::<Vec<_>>(), Some(next)))
}
