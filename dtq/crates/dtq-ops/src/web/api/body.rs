//! Reads the JSON body of a request.

use std::sync::Arc;

use axum::body::HttpBody;
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use futures_util::StreamExt;
use serde_json::value::RawValue;

use super::fields::Fields;
use crate::web::Site;
use crate::web::errors::HttpError;
use crate::web::extract::reject_query;

/// A body that is a JSON object, `null` or empty. It may exceed the limit of a payload by `EXTRA` bytes.
pub(super) struct Body<const EXTRA: usize = { 64 * 1024 }>(pub(super) Fields);

impl<const EXTRA: usize> FromRequest<Arc<Site>> for Body<EXTRA> {
    type Rejection = HttpError;

    async fn from_request(request: Request, site: &Arc<Site>) -> Result<Self, HttpError> {
        let json = json(request, site.client.limits().max_payload.saturating_add(EXTRA)).await?;
        Fields::from_json(json.as_deref().filter(|json| json.get() != "null")).map(Self)
    }
}

/// Returns the body with all its digits, or `None` if it is empty. The request must not have a query.
pub(super) async fn json(request: Request, limit: usize) -> Result<Option<Box<RawValue>>, HttpError> {
    let (head, body) = request.into_parts();
    reject_query(&head)?;
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk
            .map_err(|_| HttpError::new(StatusCode::BAD_REQUEST, "the body is incomplete: send the request again"))?;
        bytes.extend_from_slice(&chunk);
        if bytes.len() > limit {
            return Err(HttpError::too_large("the body", announced.max(bytes.len()), limit));
        }
    }
    if bytes.is_empty() {
        return Ok(None);
    }
    let format = head.headers.get(CONTENT_TYPE).and_then(|header| header.to_str().ok()?.split(';').next());
    if !format.is_some_and(|format| format.trim().eq_ignore_ascii_case("application/json")) {
        let detail = "send JSON with the header `Content-Type: application/json`";
        return Err(HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    serde_json::from_slice(&bytes).map(Some).map_err(|error| {
        let malformed = HttpError::new(StatusCode::BAD_REQUEST, format!("the body is not valid JSON: {error}"));
        malformed.with(|problem| {
            problem.line = Some(error.line());
            problem.column = Some(error.column());
        })
    })
}
