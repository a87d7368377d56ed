//! A deserializer for what JSON cannot express: an object whose keys are numbers, or occur twice.

use std::cell::RefCell;
use std::fmt::Display;

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Unexpected, Visitor};
use serde_json::{Number, Value};

thread_local! {
    static ERRORS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Returns the errors since the last call. They include those that a type has ignored, as an untagged enum does for
/// each variant that it tries.
pub(crate) fn take_errors() -> Vec<String> {
    ERRORS.take()
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Error(String);

impl serde::de::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        ERRORS.with_borrow_mut(|errors| errors.push(message.to_string()));
        Self(message.to_string())
    }
}

type Result<T> = std::result::Result<T, Error>;

#[derive(Clone)]
pub(crate) enum Input {
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    List(Vec<Input>),
    Object(Vec<(Input, Input)>),
}

impl Input {
    pub(crate) fn of(value: impl Into<Value>) -> Self {
        match value.into() {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(value),
            Value::Number(number) => Self::Number(number),
            Value::String(text) => Self::String(text),
            Value::Array(items) => Self::List(items.into_iter().map(Self::of).collect()),
            Value::Object(entries) => {
                Self::Object(entries.into_iter().map(|(key, value)| (Self::String(key), Self::of(value))).collect())
            }
        }
    }
}

impl IntoDeserializer<'_, Error> for Input {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Input {
    type Error = Error;

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self {
            Self::Null => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(number), _) => visitor.visit_u64(number),
                (_, Some(number)) => visitor.visit_i64(number),
                _ => visitor.visit_f64(number.as_f64().unwrap_or_default()),
            },
            Self::String(text) => visitor.visit_string(text),
            Self::List(items) => visitor.visit_seq(SeqDeserializer::new(items.into_iter())),
            Self::Object(entries) => visitor.visit_map(MapDeserializer::new(entries.into_iter())),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if let Self::Null = self { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let entries = match self {
            Self::String(_) => vec![(self, Self::Null)],
            Self::Object(entries) => entries,
            Self::Number(number) => return Err(no_variant(&number.to_string())),
            _ => return Err(no_variant("this value")),
        };
        visitor.visit_enum(MapAccessDeserializer::new(MapDeserializer::new(entries.into_iter())))
    }
}

/// Returns the error that serde's buffer has for a value that is no enum.
fn no_variant(value: &str) -> Error {
    Error::invalid_type(Unexpected::Other(value), &"string or map")
}
