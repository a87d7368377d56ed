//! What the `read` and `submit` roles see. Everything is hidden from them unless it is listed here.
//!
//! `fields.rs` lists the fields of the API's responses. `values.rs` has the rules that depend on a value, and those of
//! the dashboard.

pub(super) mod fields;
pub(super) mod values;

use std::collections::BTreeMap;

use axum::Extension;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::middleware::Next;
use axum::response::Response;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::errors::HttpError;
use super::{Access, Role};

/// The visible parts of a JSON value, or of each item of an array. A hidden value becomes `null`, and a hidden array
/// becomes empty.
#[derive(Clone, Copy)]
pub(super) enum Visible {
    Nothing,
    /// Any value that is not an object.
    Scalar,
    /// Some fields of an object: the names of scalars, separated by spaces, and the other fields with their own lists.
    Fields(&'static [&'static str], &'static [(&'static str, Self)]),
    /// Any JSON, such as a payload.
    Everything,
}

impl Visible {
    /// Returns the JSON of a view, as a role sees it.
    pub(super) fn json(self, view: &impl Serialize, role: Role) -> serde_json::Result<Box<RawValue>> {
        let json = to_raw_value(view)?;
        if role == Role::Operate { Ok(json) } else { self.filter(&json) }
    }

    /// Works on the text, so that the numbers in a payload keep their digits.
    fn filter(self, json: &RawValue) -> serde_json::Result<Box<RawValue>> {
        let text = json.get();
        match self {
            Self::Everything => Ok(json.to_owned()),
            Self::Nothing if text.starts_with('[') => RawValue::from_string("[]".to_owned()),
            Self::Scalar | Self::Fields(..) if text.starts_with('[') => {
                let items: Vec<&RawValue> = serde_json::from_str(text)?;
                to_raw_value(&items.into_iter().map(|item| self.filter(item)).collect::<Result<Vec<_>, _>>()?)
            }
            Self::Scalar if !text.starts_with('{') => Ok(json.to_owned()),
            Self::Fields(..) if text.starts_with('{') => {
                let mut object: BTreeMap<String, Box<RawValue>> = serde_json::from_str(text)?;
                for (name, value) in &mut object {
                    *value = self.field(name).filter(value)?;
                }
                to_raw_value(&object)
            }
            _ => Ok(RawValue::NULL.to_owned()),
        }
    }

    fn field(self, name: &str) -> Self {
        let Self::Fields(scalars, others) = self else { return Self::Nothing };
        if scalars.iter().flat_map(|names| names.split(' ')).any(|listed| listed == name) {
            return Self::Scalar;
        }
        others.iter().find(|(listed, _)| *listed == name).map_or(Self::Nothing, |(_, visible)| *visible)
    }
}

/// What each role sees of the responses of one route.
#[derive(Clone, Copy)]
pub(super) struct AllowLists {
    pub(super) read: Visible,
    pub(super) submit: Visible,
}

/// Marks a response as a stream whose handler passes each item through [`Visible::json`].
#[derive(Clone)]
pub(super) struct FilteredStream;

/// Removes from a response what is not listed for the visitor's role.
pub(super) async fn filter_response(
    State(lists): State<AllowLists>,
    Extension(access): Extension<Access>,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    let response = next.run(request).await;
    let visible = match access.role() {
        Role::Operate => Visible::Everything,
        Role::Read | Role::Submit if !response.status().is_success() => fields::PROBLEM,
        Role::Read => lists.read,
        Role::Submit => lists.submit,
    };
    if matches!(visible, Visible::Everything) || response.extensions().get::<FilteredStream>().is_some() {
        return Ok(response);
    }

    let (mut head, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(internal_error)?;
    if body.is_empty() {
        return Ok(Response::from_parts(head, Body::empty()));
    }
    let json = serde_json::from_slice(&body).and_then(|json| visible.filter(json)).map_err(internal_error)?;
    head.headers.remove(CONTENT_LENGTH);
    Ok(Response::from_parts(head, json.to_string().into()))
}

fn internal_error(error: impl std::fmt::Display) -> HttpError {
    tracing::error!(%error, "request failed: its response could not be filtered");
    HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal error; see the server log for details")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_fields_keep_their_values() {
        let visible = Visible::Fields(&["a b"], &[("c", Visible::Fields(&["a"], &[])), ("d", Visible::Everything)]);
        let json = r#"{"a":[1],"b":{"new":1},"c":[{"a":1,"new":1}],"d":{"z":1.10,"a":1},"e":[1],"f":"new"}"#;
        assert_eq!(
            visible.filter(serde_json::from_str(json).unwrap()).unwrap().get(),
            r#"{"a":[1],"b":null,"c":[{"a":1,"new":null}],"d":{"z":1.10,"a":1},"e":[],"f":null}"#
        );
    }
}
