//! Reads the reply of an operation.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use crate::store::{Result, StoreError};
use crate::types::Timestamp;

/// The reply of an operation.
#[derive(Debug)]
pub struct Reply {
    /// The name of the call, for errors.
    pub label: &'static str,
    /// The address of the store, for errors.
    pub address: String,
    /// The JSON value.
    pub body: Value,
    /// Payloads and other binary data.
    pub attachments: Vec<Bytes>,
}

impl Reply {
    /// Returns the JSON value.
    pub fn fields(&self) -> Fields<'_> {
        Fields { value: &self.body, attachments: &self.attachments }
    }

    /// Converts the reply. If `convert` returns `None`, the error says that `what` cannot be read.
    pub fn read<'a, T>(&'a self, what: impl Display, convert: impl FnOnce(Fields<'a>) -> Option<T>) -> Result<T> {
        convert(self.fields()).ok_or_else(|| self.unreadable(&what))
    }

    fn unreadable(&self, what: &dyn Display) -> StoreError {
        StoreError::corrupt(self.label, self.address.clone(), format!("{what} cannot be read"))
    }
}

/// A JSON value in a reply, usually an object. Its methods return `None` if a field is missing or has another type.
#[derive(Clone, Copy)]
pub struct Fields<'a> {
    value: &'a Value,
    attachments: &'a [Bytes],
}

impl<'a> Fields<'a> {
    /// Wraps a value that has no attachments.
    pub fn new(value: &'a Value) -> Self {
        Self { value, attachments: &[] }
    }

    /// Converts the value itself.
    pub fn parse<T: Deserialize<'a>>(self) -> Option<T> {
        T::deserialize(self.value).ok()
    }

    /// Returns true if the value itself is `true`.
    pub fn is_true(self) -> bool {
        *self.value == true
    }

    /// Returns the items of the value itself. Anything but an array has none.
    pub fn items(self) -> impl Iterator<Item = Self> + use<'a> {
        self.value.as_array().map(Vec::as_slice).unwrap_or_default().iter().map(move |value| Self { value, ..self })
    }

    /// Returns a field, which is `null` if it is missing.
    pub fn field(self, name: &str) -> Self {
        Self { value: &self.value[name], ..self }
    }

    /// Converts a field.
    pub fn get<T: Deserialize<'a>>(self, name: &str) -> Option<T> {
        self.field(name).parse()
    }

    /// Returns a field that is a text.
    pub fn text(self, name: &str) -> Option<&'a str> {
        self.value[name].as_str()
    }

    /// Returns true if a field is `true`.
    pub fn flag(self, name: &str) -> bool {
        self.field(name).is_true()
    }

    /// Returns a field that is an instant.
    pub fn time(self, name: &str) -> Option<Timestamp> {
        self.get(name).map(Timestamp::from_millis)
    }

    /// Returns a field that is a duration.
    pub fn duration(self, name: &str) -> Option<Duration> {
        self.get(name).map(Duration::from_millis)
    }

    /// Returns the attachment whose position a field has.
    pub fn attachment(self, name: &str) -> Option<Bytes> {
        self.attachments.get(self.get::<usize>(name)?.checked_sub(1)?).cloned()
    }

    /// Returns a field that is an object.
    pub fn object(self, name: &str) -> Option<Self> {
        Some(self.field(name)).filter(|field| field.value.is_object())
    }

    /// Returns the items of a field that is a list.
    pub fn list(self, name: &str) -> impl Iterator<Item = Self> + use<'a> {
        self.field(name).items()
    }

    /// Returns the texts in a field that is a list.
    pub fn texts(self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.list(name).filter_map(|item| item.value.as_str())
    }
}
