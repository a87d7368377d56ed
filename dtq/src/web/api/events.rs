//! The route of events: a page of JSON, or a stream of server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::lists::{chosen, limit};
use crate::admin::views::EventView;
use crate::client::Client;
use crate::store::{EventQuery, StoreError};
use crate::types::{EventCursor, QueueName};
use crate::web::extract::{Params, Reply, Shared};
use crate::web::waits::{WaitPermit, parse_wait};
use crate::web::{Access, Site};

const STREAM: &str = "text/event-stream";

/// After this time, a stream ends. The client connects again, and its access is checked again.
const LIFETIME: Duration = Duration::from_secs(300);

/// How often an idle stream looks for new queues, and writes a line that keeps proxies from closing params.
const IDLE: Duration = Duration::from_secs(5);

/// The pause of a stream that has sent all events. It limits the calls to the store.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct EventParams {
    /// The default is all queues.
    #[param(value_type = Option<QueueName>)]
    queue: Option<String>,
    /// The `next` of the page before.
    after: Option<String>,
    /// How long to wait for the first event: a duration of at most `50s`.
    wait: Option<String>,
    #[param(minimum = 1, maximum = 500, default = 50)]
    limit: Option<usize>,
}

/// Returns a page of events, or a stream.
#[utoipa::path(
    get,
    path = "/events",
    operation_id = "listEvents",
    params(EventParams, ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "Replaces `after`.")),
    responses((status = 200, content((EventPage = "application/json"), ("text/event-stream"))))
)]
pub(super) async fn list(
    State(site): Shared,
    Extension(access): Extension<Access>,
    headers: HeaderMap,
    Params(params): Params<EventParams>,
) -> Reply {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let is_stream = header("accept").is_some_and(|formats| formats.contains(STREAM));
    let given = header("last-event-id").map(str::to_owned).or(params.after);
    let start = if is_stream { EventCursor::end() } else { EventCursor::start() };
    let query = EventQuery::new(
        chosen(&site.client, params.queue.as_ref()).await?,
        given.as_ref().map_or(start, EventCursor::from_text),
    )
    .limit(limit(params.limit)?)
    .wait(parse_wait(params.wait.as_ref())?);
    let permit = if is_stream || !query.wait.is_zero() { Some(site.wait_permits.try_acquire(&access)?) } else { None };
    let mut reader =
        Reader { client: site.client.clone(), query, has_all_queues: params.queue.is_none(), _permit: permit };
    let first = reader.read().await?;
    if is_stream {
        // Without the last header, nginx would buffer the events.
        let headers = [("content-type", STREAM), ("cache-control", "no-store"), ("x-accel-buffering", "no")];
        return Ok((headers, follow(&site, reader, first)).into_response());
    }
    Ok(Json(first).into_response())
}

/// Returns the first page and all later ones. A failure of the store ends the stream.
fn follow(site: &Site, mut reader: Reader, first: EventPage) -> Body {
    reader.query.wait = IDLE;
    let later = stream::unfold((reader, first.items.len()), |(mut reader, sent)| async move {
        if sent < reader.query.limit {
            tokio::time::sleep(PAUSE).await;
        }
        let page = reader.read().await.inspect_err(|error| tracing::warn!(%error, "an event stream failed")).ok()?;
        Some((page.text(), (reader, page.items.len())))
    });
    let end = tokio::time::timeout(LIFETIME, site.shutdown.clone());
    Body::from_stream(stream::iter([first.text()]).chain(later).take_until(end).map(Ok::<_, Infallible>))
}

/// Reads one page after the other.
struct Reader {
    client: Client,
    query: EventQuery,
    has_all_queues: bool,
    _permit: Option<WaitPermit>,
}

/// A page of events.
#[derive(Serialize, ToSchema)]
struct EventPage {
    items: Vec<EventView>,
    /// The parameter `after` of the next page.
    next: String,
    /// True if events before these may have been dropped from the log.
    gap: bool,
}

impl Reader {
    async fn read(&mut self) -> Result<EventPage, StoreError> {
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
        Ok(EventPage {
            items: found.events.iter().map(EventView::new).collect(),
            next: self.query.after.as_str().to_owned(),
            gap,
        })
    }
}

impl EventPage {
    /// Formats the page as server-sent events. The last one has the position as its id.
    fn text(&self) -> String {
        let gap = if self.gap { "event: gap\ndata: {}\n\n" } else { "" };
        let data = |event| format!("data: {}\n", serde_json::to_string(event).unwrap_or_default());
        let events: Vec<_> = self.items.iter().map(data).collect();
        format!("{gap}{}id: {}\n\n", events.join("\n"), self.next)
    }
}
