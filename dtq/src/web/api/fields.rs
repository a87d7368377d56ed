//! The fields of a request, read one by one.
//!
//! Several routes share groups of fields, such as a filter or a call. Serde's `flatten` would accept unknown fields, and could
//! not keep the digits of a payload.

use std::collections::BTreeMap;
use std::fmt::Display;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};

use crate::internal::suggest;
use crate::registry::payload_check::without_position;
use crate::web::errors::HttpError;
use crate::web::extract::Params;

/// The fields of a JSON object. As an extractor, the parameters of the query, which are all texts.
pub(super) struct Fields {
    unread: BTreeMap<String, Box<RawValue>>,
    /// The names that the route has asked for.
    known: Vec<&'static str>,
}

impl Fields {
    /// Parses an object. `None` has no fields.
    pub(super) fn of_json(json: Option<&RawValue>) -> Result<Self, HttpError> {
        let unread = serde_json::from_str(json.map_or("{}", RawValue::get));
        Ok(Self { unread: unread.map_err(|_| HttpError::invalid("send a JSON object"))?, known: Vec::new() })
    }

    /// Takes a field whose value `null` has a meaning.
    pub(super) fn nullable<T: DeserializeOwned>(&mut self, name: &'static str) -> Result<Option<Option<T>>, HttpError> {
        self.known.push(name);
        let value = self.unread.remove(name).map(|json| serde_json::from_str(json.get()));
        value.transpose().map_err(|error| invalid(name, without_position(&error.to_string())))
    }

    /// Takes a field. `null` counts as missing.
    pub(super) fn take<T: DeserializeOwned>(&mut self, name: &'static str) -> Result<Option<T>, HttpError> {
        Ok(self.nullable(name)?.flatten())
    }

    /// Takes a text and parses it.
    pub(super) fn parse<T, E: Display>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, HttpError> {
        self.take::<String>(name)?.as_deref().map(parse).transpose().map_err(|error| invalid(name, error))
    }

    /// Takes a text that must be there, and parses it.
    pub(super) fn require<T, E: Display>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<T, HttpError> {
        self.parse(name, parse)?.ok_or_else(|| missing(name))
    }

    /// Takes the reason for the audit log.
    pub(super) fn reason(&mut self) -> Result<String, HttpError> {
        Ok(self.take("reason")?.unwrap_or_default())
    }

    /// Takes an object and reads all its fields.
    pub(super) fn object<T>(
        &mut self,
        name: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, HttpError>,
    ) -> Result<T, HttpError> {
        let json: Option<Box<RawValue>> = self.take(name)?;
        Self::of_json(json.as_deref()).and_then(|fields| fields.read(read)).map_err(|error| error.at(name))
    }

    /// Reads the remaining fields. A field that `read` does not take is an error, because it may be a misspelled filter.
    pub(super) fn read<T>(mut self, read: impl FnOnce(&mut Self) -> Result<T, HttpError>) -> Result<T, HttpError> {
        let value = read(&mut self)?;
        let Some(name) = self.unread.keys().next() else { return Ok(value) };
        let hint = match suggest::nearest(name, &self.known) {
            Some(meant) => format!("did you mean `{meant}`?"),
            None => format!("the fields are {}", suggest::list(&self.known)),
        };
        Err(HttpError::invalid(format!("unknown field `{name}`: {hint}")).at(name))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Fields {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        let Params(pairs) = Params::<Vec<(String, String)>>::from_request_parts(parts, state).await?;
        let mut unread = BTreeMap::new();
        for (name, text) in pairs {
            let json = to_raw_value(&text).map_err(|error| invalid(&name, error))?;
            if unread.insert(name.clone(), json).is_some() {
                return Err(invalid(&name, "send it only once"));
            }
        }
        Ok(Self { unread, known: Vec::new() })
    }
}

/// Returns the problem of an invalid field.
pub(super) fn invalid(name: &str, error: impl Display) -> HttpError {
    HttpError::invalid(format!("{name}: {error}")).at(name)
}

pub(super) fn missing(name: &str) -> HttpError {
    invalid(name, "this field is required")
}
