//! Errors of the HTTP API, as `application/problem+json` (RFC 9457).

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dtq_core::store::{MAX_UNREAD_SIGNALS, OutcomeName, StoreError};
use dtq_core::types::{Status, TaskId, Timestamp};
use dtq_runtime::admin::enqueue_by_name::CallError;
use dtq_runtime::admin::{BulkError, InvalidChanges, RequeueError};
use dtq_runtime::client::{EnqueueError, ScheduleError};
use dtq_runtime::registry::PayloadError;
use dtq_runtime::workflow::SignalError;
use serde::Serialize;
use utoipa::ToSchema;

use crate::text::error_line;
use crate::web::submission::{StoreFailure, SubmitError};

/// When a client should repeat a request that may succeed later, in seconds.
const RETRY_AFTER: u32 = 5;

/// An error response.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub(super) struct HttpError {
    status: StatusCode,
    /// What is wrong, and what to do about it.
    detail: String,
    /// The part of the body that is wrong, as a JSON pointer.
    pointer: Option<String>,
    extensions: Box<Extensions>,
}

/// An error, as in RFC 9457.
#[derive(Serialize, ToSchema)]
pub(super) struct Problem {
    title: &'static str,
    status: u16,
    /// What is wrong, and what to do about it.
    detail: String,
    /// The first invalid field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<FieldError>,
    #[serde(flatten)]
    #[schema(inline)]
    extensions: Extensions,
}

#[derive(Serialize, ToSchema)]
struct FieldError {
    /// A JSON pointer into the body of the request.
    pointer: String,
    detail: String,
}

/// The fields that only some errors have.
#[derive(Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(super) struct Extensions {
    /// The task that owns the idempotency key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<TaskId>,
    /// The task's status, which does not permit the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) task_status: Option<Status>,
    /// Why an action was not applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) outcome: Option<OutcomeName>,
    /// The line of a syntax error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) line: Option<usize>,
    /// The column of a syntax error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) column: Option<usize>,
    /// The size of the oversized body or payload, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) size: Option<usize>,
    /// The limit that was exceeded: a size, a depth, or a number of unread signals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) limit: Option<u64>,
    /// The depth of a full queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) depth: Option<u64>,
    /// How long to wait before retrying the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retry_after_ms: Option<u32>,
    /// Send this token to retry the request safely.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<String>,
    /// True if this request may have stored the task despite the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) may_be_stored: Option<bool>,
    /// Send this as `as_of` to retry the bulk action safely.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) as_of: Option<Timestamp>,
}

impl HttpError {
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self { status, detail: error_line(&detail.into()), pointer: None, extensions: Box::default() }
    }

    /// Sets further fields of the response.
    pub(super) fn with(mut self, set: impl FnOnce(&mut Extensions)) -> Self {
        set(&mut self.extensions);
        self
    }

    /// Names the field of the body that contains the problem. Further calls name the fields around it.
    pub(super) fn at(mut self, field: &str) -> Self {
        let field = error_line(field).replace('~', "~0").replace('/', "~1");
        self.pointer = Some(format!("/{field}{}", self.pointer.unwrap_or_default()));
        self
    }

    /// Returns the body of the response.
    pub(super) fn into_problem(self) -> Problem {
        let field_error = self.pointer.map(|pointer| FieldError { pointer, detail: self.detail.clone() });
        Problem {
            title: self.status.canonical_reason().unwrap_or_default(),
            status: self.status.as_u16(),
            detail: self.detail,
            errors: Vec::from_iter(field_error),
            extensions: *self.extensions,
        }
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

    pub(super) fn task_not_found() -> Self {
        Self::not_found("the task never existed, or its retention period has ended")
    }

    /// `what` has more bytes than the limit.
    pub(super) fn too_large(what: &str, size: usize, limit: usize) -> Self {
        let detail = format!("{what} is larger than {limit} bytes: store large data elsewhere, and send a reference");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, detail).with(|problem| {
            problem.size = Some(size);
            problem.limit = Some(limit as u64);
        })
    }

    pub(super) fn not_allowed() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "this path does not support this HTTP method; see the Allow header")
    }

    /// The state of the task does not fit the request.
    pub(super) fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, detail)
    }

    pub(super) fn unauthorized() -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "send an API key with the header `Authorization: Bearer KEY`")
    }

    pub(super) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, detail)
    }

    /// The same request may succeed later.
    pub(super) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }
}

impl From<BulkError> for HttpError {
    fn from(error: BulkError) -> Self {
        match error {
            BulkError::Store(error) => error.into(),
            error => Self::invalid(format!("status: {error}")).at("status").at("filter"),
        }
    }
}

impl From<StoreError> for HttpError {
    /// The error may contain an address or a path, so only the log gets its text.
    fn from(error: StoreError) -> Self {
        match error {
            error @ StoreError::InvalidCursor(_) => Self::invalid(format!("after: {error}")).at("after"),
            error @ StoreError::ClockBehind(_) => Self::unavailable(error.to_string()),
            error @ StoreError::InvalidGroup { .. } => Self::invalid(error.to_string()).at("group"),
            error @ StoreError::ConflictingLimit(_) => Self::invalid(error.to_string()).at("tasks"),
            StoreError::Name(error) => Self::invalid(error.to_string()),
            error @ StoreError::Refused { .. } => {
                tracing::warn!(error = error.to_string(), "request failed: the store refused it");
                Self::unavailable(
                    "the store is temporarily rejecting requests: it may be full, locked or read-only; run `dtq \
                     doctor` to see why",
                )
            }
            StoreError::PartiallyApplied(error) if matches!(*error, StoreError::Refused { .. }) => {
                tracing::warn!(error = error.to_string(), "request failed, but may have been applied");
                Self::unavailable(
                    "the store may have applied the request, but did not confirm it; see the server log for details",
                )
            }
            error if error.is_transient() => {
                tracing::warn!(error = error.to_string(), "request failed: the store did not respond");
                Self::unavailable("the store is not responding; retry later, and see the server log for details")
            }
            error @ StoreError::Rejected { .. } => {
                tracing::warn!(error = error.to_string(), "request failed: the store rejected it");
                Self::invalid("the store rejected the request; see the server log for details")
            }
            error => {
                tracing::error!(error = error.to_string(), "request failed");
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal error; see the server log for details")
            }
        }
    }
}

impl From<PayloadError> for HttpError {
    fn from(error: PayloadError) -> Self {
        let invalid = Self::invalid(error.to_string());
        match error {
            PayloadError::Unknown { name, .. } | PayloadError::Missing { name } | PayloadError::Type { name, .. } => {
                invalid.at(&name).at("payload")
            }
            _ => invalid.at("payload"),
        }
    }
}

impl From<CallError> for HttpError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::NeedsFunction { option, .. } => Self::invalid(error.to_string()).at(option),
            CallError::InSchedule(_) => Self::invalid(error.to_string()).at("task"),
            CallError::Payload(error) => error.into(),
            CallError::Enqueue(error) => error.into(),
        }
    }
}

impl From<EnqueueError> for HttpError {
    fn from(error: EnqueueError) -> Self {
        let detail = error.to_string();
        match error {
            EnqueueError::Store { cause, .. } => cause.into(),
            EnqueueError::OtherCaller { .. } => Self::conflict(detail),
            EnqueueError::BeingCancelled { id, .. } => Self::conflict(detail).with(|problem| problem.id = Some(id)),
            EnqueueError::QueueFull { queue, depth, limit, .. } => {
                let detail =
                    format!("the queue {queue} has reached its depth limit: try again later, or raise the limit");
                Self::new(StatusCode::TOO_MANY_REQUESTS, detail).with(|problem| {
                    problem.retry_after_ms = Some(RETRY_AFTER * 1000);
                    problem.depth = Some(depth);
                    problem.limit = Some(limit.into());
                })
            }
            EnqueueError::Invalid { option, .. } | EnqueueError::KeyTooLong { option, .. } => {
                Self::invalid(detail).at(option)
            }
            EnqueueError::DelayTooLong { .. } => Self::invalid(detail).at("delay"),
            _ => Self::invalid(detail),
        }
    }
}

impl From<InvalidChanges> for HttpError {
    fn from(error: InvalidChanges) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<RequeueError> for HttpError {
    fn from(error: RequeueError) -> Self {
        match error {
            RequeueError::Store(error) => error.into(),
            RequeueError::TooLarge { size, limit, .. } => Self::too_large("the payload", size, limit).at("payload"),
            error => Self::invalid(error.to_string()).at("payload"),
        }
    }
}

impl From<StoreFailure> for HttpError {
    fn from(StoreFailure { error, may_be_stored }: StoreFailure) -> Self {
        Self::from(error).with(|problem| problem.may_be_stored = Some(may_be_stored))
    }
}

impl From<SubmitError> for HttpError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::KeyReused { field, earlier } => {
                let detail = format!("{field}: this value was already used with a different payload; use a new one");
                Self::invalid(detail).at(field).with(|problem| problem.id = Some(earlier))
            }
            SubmitError::KeyOfFailed { earlier, owes_cleanups } => {
                let remedy = EnqueueError::remedy_for_failed(owes_cleanups);
                let detail = format!("idempotency_key: its task has another payload, and has not succeeded; {remedy}");
                Self::invalid(detail).at("idempotency_key").with(|problem| problem.id = Some(earlier))
            }
            SubmitError::InProgress(id) => {
                let detail = format!("the idempotency key is in use by task {id}, which has not finished");
                Self::conflict(detail).with(|problem| problem.id = Some(id))
            }
            SubmitError::Enqueue(error) => error.into(),
        }
    }
}

impl From<SignalError> for HttpError {
    fn from(error: SignalError) -> Self {
        let detail = error.to_string();
        match error {
            SignalError::Finished { status, .. } => {
                Self::conflict(detail).with(|problem| problem.task_status = Some(status))
            }
            SignalError::NotAWorkflow { .. } => Self::conflict(detail),
            SignalError::NotFound { .. } => Self::task_not_found(),
            SignalError::TooManyUnread { .. } => Self::new(StatusCode::TOO_MANY_REQUESTS, detail).with(|problem| {
                problem.retry_after_ms = Some(RETRY_AFTER * 1000);
                problem.limit = Some(MAX_UNREAD_SIGNALS);
            }),
            SignalError::Invalid { .. } | SignalError::OtherValue { .. } => Self::invalid(detail),
            SignalError::Store(error) => error.into(),
            _ => Self::unavailable(detail),
        }
    }
}

impl From<ScheduleError> for HttpError {
    fn from(error: ScheduleError) -> Self {
        match error {
            ScheduleError::Store(error) => error.into(),
            ScheduleError::Enqueue(error) => error.into(),
            ScheduleError::NotFound(_) => Self::not_found(error.to_string()),
            ScheduleError::Name(_) | ScheduleError::Recurrence(_) | ScheduleError::Range { .. } => {
                Self::invalid(error.to_string())
            }
            _ => Self::conflict(error.to_string()),
        }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let status = self.status();
        let mut response = (status, Json(self.into_problem())).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        match status {
            StatusCode::UNAUTHORIZED => headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
                headers.insert(header::RETRY_AFTER, RETRY_AFTER.into())
            }
            _ => None,
        };
        response
    }
}
