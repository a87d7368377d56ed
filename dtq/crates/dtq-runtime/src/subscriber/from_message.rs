//! Payload types of subscribers.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use dtq_core::internal::codec;
use dtq_core::internal::decode_errors::without_values;
use dtq_core::types::binary;
use serde::de::DeserializeOwned;

use super::message::Message;

/// A type that a subscriber can take as the payload: [`Json`], [`Fields`], `String`, `Bytes` or `Vec<u8>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the payload of a subscriber",
    label = "not a payload type",
    note = "take `Json<{Self}>` for JSON (the type must be `Deserialize`), or `String`, `dtq::Bytes`, `Vec<u8>`",
    note = "take `Fields` for all fields of a stream entry"
)]
pub trait FromMessage: Sized {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Returns a description of the problem. The message then becomes a dead letter.
    fn from_message(message: &Message) -> Result<Self, String>;
}

/// A subscriber's payload, decoded from JSON. It dereferences to `T`.
///
/// A message that cannot be decoded is not retried. It becomes a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Json<T>(pub T);

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Json<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// A type that [`Json`] can contain. This trait exists for its error message, which explains the problem in
/// terms of messages.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be decoded from a message's JSON: it must be `Deserialize`",
    label = "this type and all its fields must be `Deserialize`, and own their data",
    note = "derive it: `#[derive(serde::Deserialize)]`"
)]
pub trait FromJson: Sized {
    /// Decodes the value from JSON.
    ///
    /// # Errors
    /// Returns the error of the JSON decoder.
    fn from_json(json: &[u8]) -> serde_json::Result<Self>;
}

#[diagnostic::do_not_recommend]
impl<T: DeserializeOwned> FromJson for T {
    fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        // `OutgoingMessage::json` writes secrets in their stored form, so publishers are trusted as the store is.
        codec::decoding_stored(|| serde_json::from_slice(json))
    }
}

impl<T: FromJson> FromMessage for Json<T> {
    fn from_message(message: &Message) -> Result<Self, String> {
        T::from_json(bytes(message)?).map(Self).map_err(|error| without_values(&error.to_string()))
    }
}

impl FromMessage for Bytes {
    fn from_message(message: &Message) -> Result<Self, String> {
        bytes(message).cloned()
    }
}

impl FromMessage for binary::Bytes {
    fn from_message(message: &Message) -> Result<Self, String> {
        Bytes::from_message(message).map(Self)
    }
}

impl FromMessage for Vec<u8> {
    fn from_message(message: &Message) -> Result<Self, String> {
        bytes(message).map(|bytes| bytes.to_vec())
    }
}

impl FromMessage for String {
    fn from_message(message: &Message) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes(message)?).map_err(|error| format!("the payload is not text: {error}"));
        text.map(str::to_owned)
    }
}

/// For a handler that takes no payload.
impl FromMessage for () {
    fn from_message(_: &Message) -> Result<Self, String> {
        Ok(())
    }
}

fn bytes(message: &Message) -> Result<&Bytes, String> {
    message.payload().ok_or_else(|| {
        let names: Vec<_> = message.fields().map(|(name, _)| String::from_utf8_lossy(name).into_owned()).collect();
        format!(
            "the entry has the fields {}, and none of them is the payload: name it with `payload = \"..\"`, or take \
             Fields",
            names.join(", ")
        )
    })
}

/// All fields of a stream entry except the headers, in order. Names may repeat.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fields {
    fields: Vec<(Bytes, Bytes)>,
}

impl Fields {
    /// Returns the first value with this name.
    pub fn get(&self, name: &str) -> Option<&Bytes> {
        self.fields.iter().find(|(key, _)| key == name.as_bytes()).map(|(_, value)| value)
    }

    /// Returns the first value with this name, if it is UTF-8 text.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.get(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// Returns all names and values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.fields.iter().map(|(name, value)| (name, value))
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Returns true if there are no fields.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }
}

impl<N: Into<Bytes>, V: Into<Bytes>> FromIterator<(N, V)> for Fields {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(fields: I) -> Self {
        Self { fields: fields.into_iter().map(|(name, value)| (name.into(), value.into())).collect() }
    }
}

impl FromMessage for Fields {
    fn from_message(message: &Message) -> Result<Self, String> {
        Ok(Self { fields: message.incoming().fields.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_describes_the_problem() {
        let message = Message::detached(&b"{\"a\":"[..]);
        assert!(Json::<serde_json::Value>::from_message(&message).unwrap_err().contains("EOF"));
        assert_eq!(String::from_message(&message).unwrap(), "{\"a\":");
        let binary = Message::detached(&b"\xff"[..]);
        assert!(String::from_message(&binary).unwrap_err().contains("not text"));
        assert_eq!(Vec::from_message(&binary).unwrap(), b"\xff");
    }

    #[test]
    fn fields_are_found_by_name() {
        let fields: Fields = [("a", "1"), ("b", "2"), ("a", "3")].into_iter().collect();
        assert_eq!((fields.text("a"), fields.get("c"), fields.len()), (Some("1"), None, 3));
    }
}
