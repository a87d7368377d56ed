//! The route of events: a page of JSON, or a stream of server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;

use super::lists::{chosen, limit, of_list};
use super::waits::{waiting, waits};
use crate::admin::views;
use crate::client::Client;
use crate::store::{EventQuery, StoreError};
use crate::types::{Event, EventCursor};
use crate::web::Site;
use crate::web::extract::{Params, Reply, Shared};

const STREAM: &str = "text/event-stream";

/// After this time, a stream ends. The client connects again, and its access is checked again.
const LIFETIME: Duration = Duration::from_secs(300);

/// How often an idle stream looks for new queues, and writes a line that keeps proxies from closing it.
const IDLE: Duration = Duration::from_secs(5);

/// The pause of a stream that has sent all events. It limits the calls to the store.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventParams {
    queue: Option<String>,
    after: Option<String>,
    wait: Option<String>,
    limit: Option<usize>,
}

pub(super) async fn list(State(site): Shared, headers: HeaderMap, Params(it): Params<EventParams>) -> Reply {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let is_stream = header("accept").is_some_and(|formats| formats.contains(STREAM));
    let given = header("last-event-id").map(str::to_owned).or(it.after);
    let start = if is_stream { EventCursor::end() } else { EventCursor::start() };
    let query = EventQuery {
        queues: chosen(&site.client, it.queue.as_ref()).await?,
        after: given.as_ref().map_or(start, EventCursor::from_text),
        limit: limit(it.limit)?,
        wait: waits(it.wait.as_ref())?,
    };
    let permit = if is_stream || !query.wait.is_zero() { Some(waiting(&site)?) } else { None };
    let mut reader = Reader { client: site.client.clone(), query, has_all_queues: it.queue.is_none(), _permit: permit };
    let first = reader.read().await.map_err(|error| of_list(error, given.as_ref()))?;
    if is_stream {
        // Without the last header, nginx would buffer the events.
        let headers = [("content-type", STREAM), ("cache-control", "no-store"), ("x-accel-buffering", "no")];
        return Ok((headers, follow(&site, reader, first)).into_response());
    }
    let items: Vec<_> = first.events.iter().map(views::event).collect();
    Ok(Json(json!({ "items": items, "next": first.next.as_str(), "gap": first.gap })).into_response())
}

/// Returns the first page and all later ones. A failure of the store ends the stream.
fn follow(site: &Site, mut reader: Reader, first: Page) -> Body {
    reader.query.wait = IDLE;
    let later = stream::unfold((reader, first.events.len()), |(mut reader, sent)| async move {
        if sent < reader.query.limit {
            tokio::time::sleep(PAUSE).await;
        }
        let page = reader.read().await.inspect_err(|error| tracing::warn!(%error, "an event stream failed")).ok()?;
        Some((page.text(), (reader, page.events.len())))
    });
    let end = tokio::time::timeout(LIFETIME, site.shutdown.clone());
    Body::from_stream(stream::iter([first.text()]).chain(later).take_until(end).map(Ok::<_, Infallible>))
}

/// Reads one page after the other.
struct Reader {
    client: Client,
    query: EventQuery,
    has_all_queues: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

struct Page {
    /// True if events before these may have been dropped from the log.
    gap: bool,
    events: Vec<Event>,
    next: EventCursor,
}

impl Reader {
    async fn read(&mut self) -> Result<Page, StoreError> {
        let mut found = self.client.events(self.query.clone()).await?;
        while self.has_all_queues {
            let queues = self.client.queues().await?;
            if queues == self.query.queues {
                break;
            }
            // The page may have passed the first events of a new queue.
            self.query.queues = queues;
            found = self.client.events(EventQuery { wait: Duration::ZERO, ..self.query.clone() }).await?;
        }
        let gap = found.next != self.query.after && self.client.store().has_event_gap(&self.query).await?;
        self.query.after = found.next.with_new_queues();
        Ok(Page { gap, events: found.events, next: self.query.after.clone() })
    }
}

impl Page {
    /// Formats the page as server-sent events. The last one has the position as its id.
    fn text(&self) -> String {
        let gap = if self.gap { "event: gap\ndata: {}\n\n" } else { "" };
        let events: Vec<_> = self.events.iter().map(|event| format!("data: {}\n", views::event(event))).collect();
        format!("{gap}{}id: {}\n\n", events.join("\n"), self.next.as_str())
    }
}
