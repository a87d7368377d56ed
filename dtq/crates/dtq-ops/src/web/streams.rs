//! Responses that are streams of server-sent events.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use dtq_core::types::{Record, RecordJson, TaskId};
use dtq_runtime::client::Update;
use futures_util::{Stream, StreamExt, stream};

use super::extract::{HandlerResult, parse_param};
use super::visibility::{FilteredStream, fields, values};
use super::{Access, Role, Site};
use crate::views::UpdateView;

pub(super) const CONTENT_TYPE: &str = "text/event-stream";

/// Without the last header, nginx would buffer the events.
const HEADERS: [(&str, &str); 3] =
    [("content-type", CONTENT_TYPE), ("cache-control", "no-store"), ("x-accel-buffering", "no")];

/// After this time, a stream ends. The client connects again, and its access is checked again.
const MAX_DURATION: Duration = Duration::from_secs(300);

/// How often an idle stream writes a line that keeps proxies from closing the connection.
pub(super) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The id of the last event of a task.
const END: &str = "end";

/// The maximum number of updates in one write.
const UPDATES_PER_WRITE: usize = 256;

/// Returns the response for a stream of formatted events, from which everything that the role may not see is removed.
pub(super) fn respond(site: &Site, texts: impl Stream<Item = String> + Send + 'static) -> Response {
    let end = tokio::time::timeout(MAX_DURATION, site.shutdown.clone());
    let body = Body::from_stream(texts.take_until(end).map(Ok::<_, Infallible>));
    (HEADERS, Extension(FilteredStream), body).into_response()
}

/// Turns a passing failure to open a stream into an empty stream. After any other status than 200, a browser would
/// never connect again.
pub(super) async fn let_browsers_reconnect(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_stream = is_requested(request.headers()) && (path.ends_with("/events") || path.ends_with("/watch"));
    let response = next.run(request).await;
    if !is_stream || response.status() != StatusCode::SERVICE_UNAVAILABLE {
        return response;
    }
    // Without an empty line this is no event, so the browser keeps its last id.
    (HEADERS, ": temporarily unavailable\nretry: 5000\n").into_response()
}

/// Returns true if a request asks for a stream.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    headers.get("accept").and_then(|value| value.to_str().ok()).is_some_and(|formats| formats.contains(CONTENT_TYPE))
}

/// Returns the position at which a stream continues: the one that a browser sends when it reconnects, or else `after`.
pub(super) fn resume_at(headers: &HeaderMap, after: Option<String>) -> Option<String> {
    headers.get("last-event-id").and_then(|id| id.to_str().ok()).map(str::to_owned).or(after)
}

/// Returns the stream of a task's updates.
pub(super) async fn watch(site: &Site, access: &Access, id: &TaskId, after: Option<String>) -> HandlerResult {
    // Only this status keeps a browser from connecting again.
    if after.as_deref() == Some(END) {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let position = |text: &str| text.parse().map_err(|_| "expected the `position` of a log line".to_owned());
    let after = parse_param("after", after.as_ref(), position)?.unwrap_or(0);
    let task = site.visible_task(access, id).await?;
    let permit = site.watch_permits.try_acquire(access)?;
    let role = access.role();
    let updates = site.client.watch_record(task.id, after);
    let events = updates.filter_map(move |update| ready(format_update(&update, role))).ready_chunks(UPDATES_PER_WRITE);
    let texts = stream::unfold((events, permit), async |(mut events, permit)| {
        let text = match tokio::time::timeout(KEEP_ALIVE_INTERVAL, events.next()).await {
            Ok(ready) => ready?.concat(),
            // A line that begins with a colon is a comment.
            Err(_) => ":\n\n".to_owned(),
        };
        Some((text, (events, permit)))
    });
    Ok(respond(site, texts))
}

/// Returns `None` if the role may not see an update. An error ends the stream silently, and the client's next request
/// gets it.
fn format_update(update: &Update<Arc<Record>>, role: Role) -> Option<String> {
    if let Update::Finished(Ok(record)) = update {
        let record = RecordJson::new(&values::record(Record::clone(record), role));
        let visible = if role == Role::Submit { fields::OWN_RECORD } else { fields::RECORD };
        // Pretty-printed arguments may contain line breaks, which would end the event.
        let json = visible.json(&record, role).ok()?.get().replace(['\n', '\r'], " ");
        return Some(format!("event: finished\nid: {END}\ndata: {json}\n\n"));
    }
    let view = UpdateView::new(update)?;
    let head = match view {
        UpdateView::Status { .. } => "event: status".to_owned(),
        _ if role == Role::Read => return None,
        UpdateView::Progress(_) => "event: progress".to_owned(),
        UpdateView::Log(line) => format!("event: log\nid: {}", line.position),
        UpdateView::Step(_) => "event: step".to_owned(),
        UpdateView::Skipped => "event: skipped".to_owned(),
    };
    Some(format!("{head}\ndata: {}\n\n", fields::UPDATE.json(&view, role).ok()?))
}
