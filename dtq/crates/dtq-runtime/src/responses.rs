//! What a web route answers if its enqueue or its signal has failed.

use dtq_core::store::StoreError;
use http::StatusCode;

use crate::client::EnqueueError;
use crate::workflow::SignalError;

/// A status, and a sentence for the route's client. It names no task, key or server, which are the application's own.
type Answer = (StatusCode, &'static str);

const INVALID: Answer = (StatusCode::UNPROCESSABLE_ENTITY, "the request is invalid");
const REUSED_KEY: Answer = (StatusCode::UNPROCESSABLE_ENTITY, "an earlier request had the same key and other values");
const BUSY: Answer = (StatusCode::TOO_MANY_REQUESTS, "too much work is waiting; try again later");
const UNAVAILABLE: Answer = (StatusCode::SERVICE_UNAVAILABLE, "the service is unavailable; try again later");
const INTERNAL: Answer = (StatusCode::INTERNAL_SERVER_ERROR, "internal error");

impl EnqueueError {
    /// Returns the HTTP status for a request whose call has failed with this error.
    ///
    /// It is 422 for other arguments or an invalid call, 409 if the key's task did not succeed, 413 for arguments that
    /// are too large, and 429 for a full queue. It is 503 only if the same request may succeed after an outage, and 500
    /// if the program is at fault.
    pub fn status_code(&self) -> StatusCode {
        self.answer().0
    }

    fn answer(&self) -> Answer {
        match self {
            Self::OtherArguments { .. } => REUSED_KEY,
            Self::NotSucceeded { .. } | Self::BeingCancelled { .. } => {
                (StatusCode::CONFLICT, "an earlier request with the same key has failed or was cancelled")
            }
            Self::OtherCaller { .. } => (StatusCode::CONFLICT, "another caller has used the same key"),
            Self::Invalid { .. } | Self::KeyTooLong { .. } | Self::DelayTooLong { .. } | Self::Name(_) => INVALID,
            Self::PayloadTooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "the request is too large"),
            Self::InvalidCall { cause, .. } => cause.answer(),
            Self::QueueFull { .. } => BUSY,
            Self::Store { cause, .. } => of_store(cause),
            Self::Database(_) | Self::DeadlineExceeded { .. } => UNAVAILABLE,
            Self::InvalidConfig(_) | Self::Unencodable { .. } => INTERNAL,
        }
    }
}

impl SignalError {
    /// Returns the HTTP status for a request whose signal has failed with this error.
    ///
    /// It is 404 for an unknown workflow, 409 for one that has ended, 422 for another value or an invalid signal, and
    /// 429 for too many unread signals. It is 503 only if the same request may succeed after an outage.
    pub fn status_code(&self) -> StatusCode {
        self.answer().0
    }

    fn answer(&self) -> Answer {
        match self {
            Self::NotFound { .. } => (StatusCode::NOT_FOUND, "nothing is waiting for this request"),
            Self::Finished { .. } | Self::NotAWorkflow { .. } => {
                (StatusCode::CONFLICT, "nothing is waiting for this request any more")
            }
            Self::OtherValue { .. } => REUSED_KEY,
            Self::Invalid { .. } => INVALID,
            Self::TooManyUnread { .. } => BUSY,
            Self::Store(cause) => of_store(cause),
            Self::Database(_) => UNAVAILABLE,
        }
    }
}

fn of_store(error: &StoreError) -> Answer {
    match error {
        StoreError::Refused { .. } | StoreError::PartiallyApplied(_) => UNAVAILABLE,
        error if error.is_transient() => UNAVAILABLE,
        _ => INTERNAL,
    }
}

#[cfg(feature = "axum")]
mod axum {
    use axum_core::response::{IntoResponse, Response};
    use http::StatusCode;
    use http::header::{CONTENT_TYPE, RETRY_AFTER};

    use super::{Answer, EnqueueError, SignalError};

    /// Responds with its [status](EnqueueError::status_code) and a problem as in RFC 9457, and logs the error itself.
    impl IntoResponse for EnqueueError {
        fn into_response(self) -> Response {
            respond(self.answer(), &self)
        }
    }

    /// Responds with its [status](SignalError::status_code) and a problem as in RFC 9457, and logs the error itself.
    impl IntoResponse for SignalError {
        fn into_response(self) -> Response {
            respond(self.answer(), &self)
        }
    }

    fn respond((status, detail): Answer, error: &dyn std::error::Error) -> Response {
        if status.is_server_error() {
            tracing::error!(%error, "request failed");
        } else {
            tracing::info!(%error, "request refused");
        }
        let may_succeed = matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS);
        let retry_after = may_succeed.then_some([(RETRY_AFTER, "5")]);
        let problem =
            serde_json::json!({ "title": status.canonical_reason(), "status": status.as_u16(), "detail": detail });
        (status, [(CONTENT_TYPE, "application/problem+json")], retry_after, problem.to_string()).into_response()
    }
}
