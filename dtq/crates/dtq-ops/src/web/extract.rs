//! Extractors for the parts of a request. Their errors are problems.

use std::sync::Arc;

use axum::Extension;
use axum::extract::rejection::{ExtensionRejection, PathRejection, QueryRejection};
use axum::extract::{FromRequestParts, Path, Query, State};
use axum::http::request::Parts;
use axum::response::Response;
use dtq_core::types::{ParseTaskIdError, QueueName, ScheduleId, TaskId};
use dtq_runtime::client::ScheduleError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa::IntoParams;

use super::Site;
use super::access::Access;
use super::errors::HttpError;

pub(super) type SiteState = State<Arc<Site>>;
pub(super) type HandlerResult = Result<Response, HttpError>;

/// The site, and the authenticated visitor who calls it.
pub(super) struct Caller(pub(super) Arc<Site>, pub(super) Access);

impl FromRequestParts<Arc<Site>> for Caller {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, ExtensionRejection> {
        let Extension(access) = Extension::from_request_parts(parts, site).await?;
        Ok(Self(Arc::clone(site), access))
    }
}

/// The parameters of a request. Unknown ones are an error, because a misspelled filter would show too much.
pub(super) struct QueryParams<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for QueryParams<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        let read = Query::from_request_parts(parts, state).await;
        read.map(|Query(params)| Self(params)).map_err(|error: QueryRejection| HttpError::invalid(error.body_text()))
    }
}

/// Rejects the query of an action that reads its body. Ignoring a parameter such as `group` would widen the action.
pub(super) fn reject_query(request: &Parts) -> Result<(), HttpError> {
    match form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes()).next() {
        Some((name, _)) => Err(HttpError::invalid(format!("unknown query parameter {name:?}: this route takes none"))),
        None => Ok(()),
    }
}

/// A part of the path. An application may have parameters of its own before it.
pub(super) struct PathParams<T>(pub(super) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathParams<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        let read = Path::from_request_parts(parts, state).await;
        read.map(|Path(part)| Self(part)).map_err(|error: PathRejection| HttpError::invalid(error.body_text()))
    }
}

/// Lets handlers take these structs directly, instead of inside of [`PathParams`].
macro_rules! path_extractors {
    ($($path:ty),+) => {$(
        impl<S: Send + Sync> FromRequestParts<S> for $path {
            type Rejection = HttpError;

            async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
                PathParams::from_request_parts(parts, state).await.map(|PathParams(path)| path)
            }
        }
    )+};
}

path_extractors!(QueuePath, TaskPath, SchedulePath);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct QueuePath {
    #[param(value_type = QueueName)]
    pub(super) queue: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct TaskPath {
    #[param(value_type = TaskId)]
    pub(super) id: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct SchedulePath {
    /// The queue and the name.
    #[param(example = "default:nightly")]
    id: String,
}

impl QueuePath {
    pub(super) fn name(&self) -> Result<QueueName, HttpError> {
        queue_name(&self.queue).map_err(HttpError::invalid)
    }
}

impl TaskPath {
    pub(super) fn id(&self) -> Result<TaskId, HttpError> {
        self.id.parse().map_err(|error: ParseTaskIdError| HttpError::invalid(error.to_string()))
    }
}

impl SchedulePath {
    pub(super) fn id(&self) -> Result<ScheduleId, ScheduleError> {
        Ok(self.id.parse()?)
    }
}

/// Parses a parameter that may be missing.
pub(super) fn parse_param<T>(
    name: &str,
    text: Option<&String>,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, HttpError> {
    text.map(|text| parse(text)).transpose().map_err(|error| HttpError::invalid(format!("{name}: {error}")))
}

pub(super) fn queue_name(text: &str) -> Result<QueueName, String> {
    QueueName::new(text).map_err(|error| error.to_string())
}
