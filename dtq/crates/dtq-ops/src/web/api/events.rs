//! The route of events: a page of JSON, or a stream of server-sent events.

use std::time::Duration;

use axum::Json;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use dtq_core::store::StoreError;
use dtq_core::types::{EventCursor, QueueName};
use futures_util::{Stream, StreamExt, stream};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::lists::{limit, selected_queues};
use crate::common::events::EventReader;
use crate::views::EventView;
use crate::web::errors::HttpError;
use crate::web::extract::{Caller, HandlerResult, QueryParams};
use crate::web::permits::{Permit, parse_wait};
use crate::web::visibility::fields;
use crate::web::{Role, streams};

/// The pause of a stream that has sent all events. It limits the calls to the store.
const POLL_DELAY: Duration = Duration::from_millis(100);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct EventParams {
    /// Only this queue. Defaults to all queues.
    #[param(value_type = Option<QueueName>)]
    queue: Option<String>,
    /// The `next` cursor from the previous page.
    after: Option<String>,
    /// How long to wait for the first event: a duration of at most `50s`.
    wait: Option<String>,
    #[param(minimum = 1, maximum = 500, default = 50)]
    limit: Option<usize>,
}

/// Returns a page of events, or a stream of server-sent events.
#[utoipa::path(
    get,
    path = "/events",
    operation_id = "listEvents",
    params(
        EventParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "Overrides `after`."),
    ),
    responses((status = 200, content((EventPage = "application/json"), ("text/event-stream"))))
)]
pub(super) async fn list(
    Caller(site, access): Caller,
    headers: HeaderMap,
    QueryParams(params): QueryParams<EventParams>,
) -> HandlerResult {
    let is_stream = streams::is_requested(&headers);
    let given = streams::resume_at(&headers, params.after);
    let start = if is_stream { EventCursor::end() } else { EventCursor::start() };
    let after = given.as_ref().map_or(start, EventCursor::from_text);
    let queues = selected_queues(params.queue.as_ref())?;
    let limit = limit(params.limit)?;
    let wait = parse_wait(params.wait.as_ref())?;

    let permit = if is_stream || !wait.is_zero() { Some(site.wait_permits.try_acquire(&access)?) } else { None };
    let mut reader = EventReader::new(&site.client, &queues, after, limit).await?;
    let first = EventPage::read(&mut reader, wait).await.map_err(|error| match error {
        // The stores cannot read a cursor that they did not write.
        StoreError::Corrupt { detail, .. } if given.is_some() => HttpError::invalid(format!("after: {detail}")),
        error => error.into(),
    })?;
    if is_stream {
        let events = EventStream { reader, limit, last_page_size: first.items.len(), _permit: permit };
        return Ok(streams::respond(&site, follow(events, &first, access.role())));
    }
    Ok(Json(first).into_response())
}

/// Returns the first page and all later ones. A failure of the store ends the stream.
fn follow(events: EventStream, first: &EventPage, role: Role) -> impl Stream<Item = String> + use<> {
    let later = stream::unfold(events, move |mut events| async move {
        let page =
            events.next_page().await.inspect_err(|error| tracing::warn!(%error, "an event stream failed")).ok()?;
        Some((page.text(role), events))
    });
    stream::iter([first.text(role)]).chain(later)
}

struct EventStream {
    reader: EventReader,
    limit: usize,
    last_page_size: usize,
    _permit: Option<Permit>,
}

impl EventStream {
    async fn next_page(&mut self) -> Result<EventPage, StoreError> {
        if self.last_page_size < self.limit {
            tokio::time::sleep(POLL_DELAY).await;
        }
        let page = EventPage::read(&mut self.reader, streams::KEEP_ALIVE_INTERVAL).await?;
        self.last_page_size = page.items.len();
        Ok(page)
    }
}

/// A page of events.
#[derive(Serialize, ToSchema)]
struct EventPage {
    items: Vec<EventView>,
    /// Send this as `after` to get the next page.
    next: String,
    /// True if events before these may have been dropped from the log.
    gap: bool,
}

impl EventPage {
    async fn read(reader: &mut EventReader, wait: Duration) -> Result<Self, StoreError> {
        let start = reader.cursor().clone();
        let events = reader.next_page(wait).await?;
        Ok(Self {
            items: events.iter().map(EventView::new).collect(),
            next: reader.cursor().as_str().to_owned(),
            gap: reader.has_gap_since(start).await?,
        })
    }

    /// Formats the page as server-sent events. The last one has the position as its id.
    fn text(&self, role: Role) -> String {
        let gap = if self.gap { "event: gap\ndata: {}\n\n" } else { "" };
        let data = |event| format!("data: {}\n", fields::EVENT.json(event, role).unwrap_or_default());
        let events: Vec<_> = self.items.iter().map(data).collect();
        format!("{gap}{}id: {}\n\n", events.join("\n"), self.next)
    }
}
