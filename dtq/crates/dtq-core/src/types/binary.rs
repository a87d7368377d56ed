//! Binary arguments and results.

use std::fmt;
use std::ops::Deref;

use base64::Engine;
use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Binary data as an argument or a result. It is cheap to clone.
///
/// It is stored as a Base64 string (RFC 4648, with padding), so about 750 KiB fit into the default payload limit of 1
/// MiB. A `Vec<u8>` is stored as an array of numbers, which is almost three times as large. This type also reads such
/// an array, so you can change an argument from `Vec<u8>` to `Bytes` while tasks are queued.
///
/// ```
/// let image = dtq::Bytes::from(vec![1, 2, 3]);
/// assert_eq!(serde_json::to_string(&image).unwrap(), r#""AQID""#);
/// assert_eq!(serde_json::from_str::<dtq::Bytes>("[1, 2, 3]").unwrap(), image);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bytes(pub bytes::Bytes);

impl Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Bytes {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<Vec<u8>> for Bytes {
    fn from(data: Vec<u8>) -> Self {
        Self(data.into())
    }
}

impl From<&[u8]> for Bytes {
    fn from(data: &[u8]) -> Self {
        data.to_vec().into()
    }
}

impl From<bytes::Bytes> for Bytes {
    fn from(data: bytes::Bytes) -> Self {
        Self(data)
    }
}

impl From<Bytes> for bytes::Bytes {
    fn from(data: Bytes) -> Self {
        data.0
    }
}

impl From<Bytes> for Vec<u8> {
    fn from(data: Bytes) -> Self {
        data.0.into()
    }
}

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self, &BASE64_STANDARD))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Base64OrArray).map(Self::from)
    }
}

struct Base64OrArray;

impl<'de> Visitor<'de> for Base64OrArray {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a Base64 string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Vec<u8>, E> {
        BASE64_STANDARD.decode(text).map_err(|_| E::invalid_value(de::Unexpected::Other("text"), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, numbers: A) -> Result<Vec<u8>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(numbers))
    }
}
