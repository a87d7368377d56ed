//! Errors of the HTTP API, as `application/problem+json` (RFC 9457).

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::store::StoreError;

/// When a client should repeat a request that the store did not answer, in seconds.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("5");

/// An error response.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Problem {
    status: StatusCode,
    /// What is wrong, and what to do about it.
    detail: String,
}

impl Problem {
    fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self { status, detail: detail.into() }
    }

    pub(super) const fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns what is wrong, and what to do about it.
    pub(super) fn detail(&self) -> &str {
        &self.detail
    }

    /// A parameter is invalid.
    pub(super) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
    }

    pub(super) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    pub(super) fn not_allowed() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "this path does not accept the method")
    }

    /// The state of the task does not fit the request.
    pub(super) fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, detail)
    }

    pub(super) fn unauthorized() -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "send a key with the header `Authorization: Bearer KEY`")
    }

    pub(super) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, detail)
    }

    /// The request is for another host.
    pub(super) fn misdirected() -> Self {
        let detail = "without keys, this server answers only to programs of this machine that call it localhost, and to no proxy";
        Self::new(StatusCode::MISDIRECTED_REQUEST, detail)
    }

    /// The same request may succeed later.
    pub(super) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }
}

impl From<StoreError> for Problem {
    /// The error may contain an address or a path, so that only the log has it.
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Name(error) => Self::invalid(error.to_string()),
            error if error.is_transient() => {
                tracing::warn!(%error, "a request failed, because the store did not answer");
                Self::unavailable("the store does not answer; the log of this server has the reason")
            }
            StoreError::Rejected { detail, .. } => Self::invalid(detail),
            error => {
                tracing::error!(%error, "a request failed");
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, "the log of this server has the reason")
            }
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let (status, detail) = (self.status(), self.detail());
        let body = json!({ "title": status.canonical_reason(), "status": status.as_u16(), "detail": detail });
        let mut response = (status, Json(body)).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        match status {
            StatusCode::UNAUTHORIZED => headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            StatusCode::SERVICE_UNAVAILABLE => headers.insert(header::RETRY_AFTER, RETRY_AFTER),
            _ => None,
        };
        response
    }
}
