//! The fields of a request. An error points to the invalid field, and an unknown field gets a suggestion.
//!
//! Several structs can each read their own fields from one [`Fields`], which acts as a serde deserializer and records
//! the names that they ask for. A field that none of them has asked for is unknown.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Display};

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use dtq_core::internal::suggest;
use dtq_runtime::registry::payload_check::without_position;
use serde::de::{
    self, Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, Visitor,
};
use serde_json::value::{RawValue, to_raw_value};

use crate::web::errors::HttpError;
use crate::web::extract::QueryParams;

/// A request, or a part of one. [`Fields::into_request`] parses it.
pub(super) trait FromFields: Sized {
    fn from_fields(fields: &mut Fields) -> Result<Self, HttpError>;
}

impl<T: DeserializeOwned> FromFields for T {
    fn from_fields(fields: &mut Fields) -> Result<Self, HttpError> {
        T::deserialize(fields)
    }
}

/// The fields of a JSON object. As an extractor, the parameters of the query, which are all texts.
pub(super) struct Fields {
    values: BTreeMap<String, Box<RawValue>>,
    /// The names that the route has asked for.
    known: Vec<&'static str>,
}

impl Fields {
    /// Parses an object. `None` has no fields.
    pub(super) fn from_json(json: Option<&RawValue>) -> Result<Self, HttpError> {
        let entries = serde_json::from_str(json.map_or("{}", RawValue::get));
        let Entries(entries) = entries.map_err(|_| HttpError::invalid("send a JSON object"))?;
        Self::from_entries(entries)
    }

    /// A repeated field is an error, because a proxy that checks requests might read the other value.
    fn from_entries(entries: Vec<(String, Box<RawValue>)>) -> Result<Self, HttpError> {
        let mut values = BTreeMap::new();
        for (name, json) in entries {
            if values.contains_key(&name) {
                return Err(invalid(&name, "send it only once"));
            }
            values.insert(name, json);
        }
        Ok(Self { values, known: Vec::new() })
    }

    /// Parses all fields.
    pub(super) fn into_request<T: FromFields>(self) -> Result<T, HttpError> {
        self.read(T::from_fields)
    }

    /// Takes a field. `null` counts as missing.
    pub(super) fn take<T: DeserializeOwned>(&mut self, name: &'static str) -> Result<Option<T>, HttpError> {
        self.known.push(name);
        let Some(json) = self.values.get(name) else { return Ok(None) };
        serde_json::from_str(json.get()).map_err(|error| undecodable(name, &error))
    }

    /// Sets a field whose value was sent outside of the body.
    pub(super) fn set(&mut self, name: &str, text: &str) -> Result<(), HttpError> {
        self.values.insert(name.to_owned(), to_raw_value(text).map_err(|error| invalid(name, error))?);
        Ok(())
    }

    /// Takes a field, even if it is `null`.
    pub(super) fn take_value(&mut self, name: &'static str) -> Option<serde_json::Value> {
        self.known.push(name);
        // A value that is nested too deeply is as invalid as `null`.
        Some(serde_json::from_str(self.values.get(name)?.get()).unwrap_or_default())
    }

    /// Takes an object and reads all its fields.
    pub(super) fn object<T>(
        &mut self,
        name: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, HttpError>,
    ) -> Result<T, HttpError> {
        let json: Option<Box<RawValue>> = self.take(name)?;
        Self::from_json(json.as_deref()).and_then(|fields| fields.read(read)).map_err(|error| error.at(name))
    }

    /// Reads the remaining fields. A field that `read` does not take is an error, because it may be a misspelled
    /// filter.
    pub(super) fn read<T>(mut self, read: impl FnOnce(&mut Self) -> Result<T, HttpError>) -> Result<T, HttpError> {
        let value = read(&mut self)?;
        let Some(name) = self.values.keys().find(|name| !self.known.contains(&name.as_str())) else { return Ok(value) };
        Err(HttpError::invalid(suggest::unknown_field(name, &self.known)).at(name))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Fields {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        let QueryParams(pairs) = QueryParams::<Vec<(String, String)>>::from_request_parts(parts, state).await?;
        let entry = |(name, text): (String, String)| match to_raw_value(&text) {
            Ok(json) => Ok((name, json)),
            Err(error) => Err(invalid(&name, error)),
        };
        Self::from_entries(pairs.into_iter().map(entry).collect::<Result<_, _>>()?)
    }
}

/// All fields of a JSON object, including repeated ones.
struct Entries(Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(entry) = fields.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

/// Deserializes a struct from the fields that it names, and ignores the other fields.
impl<'de> Deserializer<'de> for &'de mut Fields {
    type Error = HttpError;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _struct_name: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, HttpError> {
        self.known.extend(names);
        let present = names.iter().filter_map(|name| Some((*name, &**self.values.get(*name)?)));
        visitor.visit_map(StructFields(present.collect()))
    }

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, HttpError> {
        Err(de::Error::custom("the type of a request must be a struct"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct
        seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// The remaining fields of a struct.
struct StructFields<'de>(VecDeque<(&'static str, &'de RawValue)>);

impl<'de> MapAccess<'de> for StructFields<'de> {
    type Error = HttpError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, HttpError> {
        self.0.front().map(|(name, _)| seed.deserialize(name.into_deserializer())).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, HttpError> {
        let (name, json) = self.0.pop_front().ok_or_else(|| HttpError::invalid("a value has no field"))?;
        let is_null = json.get() == "null";
        seed.deserialize(json).map_err(|error| if is_null { missing(name) } else { undecodable(name, &error) })
    }
}

impl de::Error for HttpError {
    fn custom<T: Display>(message: T) -> Self {
        Self::invalid(message.to_string())
    }

    fn missing_field(name: &'static str) -> Self {
        missing(name)
    }
}

/// Parses the text of an optional field.
pub(super) fn parse_field<T, E: Display>(
    name: &str,
    text: Option<&str>,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, HttpError> {
    text.map(parse).transpose().map_err(|error| invalid(name, error))
}

fn undecodable(name: &str, error: &serde_json::Error) -> HttpError {
    invalid(name, without_position(&error.to_string()))
}

/// Returns the problem of an invalid field.
pub(super) fn invalid(name: &str, error: impl Display) -> HttpError {
    HttpError::invalid(format!("{name}: {error}")).at(name)
}

fn missing(name: &str) -> HttpError {
    invalid(name, "this field is required")
}
