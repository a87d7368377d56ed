//! The JSON of requests and replies.
//!
//! Text in Postgres cannot contain U+0000, but a key or an error message can. So U+0000 is stored as U+0001 U+0001, and
//! U+0001 as U+0001 U+0002. This keeps the order of texts.

use std::borrow::Cow;
use std::time::Duration;

use dtq_core::types::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const ESCAPES: [(&str, &str); 2] = [(r"\u0000", r"\u0001\u0001"), (r"\u0001", r"\u0001\u0002")];

/// Like `json!({..})`, but leaves out the fields that are `null`. In SQL, only a missing field is NULL.
macro_rules! object {
    ($($fields:tt)*) => { $crate::json::without_nulls(serde_json::json!({ $($fields)* })) };
}
pub(crate) use object;

pub(crate) fn without_nulls(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

/// Returns an object with the fields of both.
pub(crate) fn merge(mut object: Value, other: Value) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut object, other) {
        fields.extend(more);
    }
    object
}

pub(crate) fn encode(value: &Value) -> String {
    replace_escapes(&value.to_string(), ESCAPES).into_owned()
}

pub(crate) fn decode<T: DeserializeOwned>(json: &str) -> serde_json::Result<T> {
    serde_json::from_str(&replace_escapes(json, ESCAPES.map(|(plain, stored)| (stored, plain))))
}

fn replace_escapes<'a>(json: &'a str, pairs: [(&str, &str); 2]) -> Cow<'a, str> {
    if !json.contains(r"\u000") {
        return json.into();
    }
    let mut replaced = String::new();
    let mut rest = json;
    while let Some(start) = rest.find('\\') {
        let (before, escape) = rest.split_at(start);
        // Other escapes are copied. An escaped backslash is copied whole, so that its second half starts no escape.
        let other = if escape.starts_with(r"\\") { r"\\" } else { r"\" };
        let (from, to) = pairs.into_iter().find(|(from, _)| escape.starts_with(from)).unwrap_or((other, other));
        replaced.extend([before, to]);
        rest = &escape[from.len()..];
    }
    (replaced + rest).into()
}

/// Saturates at the largest `bigint`.
pub(crate) fn bigint(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

pub(crate) fn millis(duration: Duration) -> i64 {
    bigint(dtq_core::types::millis(duration))
}

/// An instant in a reply, in milliseconds since the epoch.
#[derive(Clone, Copy, Deserialize)]
pub(crate) struct Time(i64);

impl From<Time> for Timestamp {
    fn from(Time(millis): Time) -> Self {
        Self::from_millis(millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_is_stored_without_a_null_character_and_read_back() {
        for text in ["a\0b", "\x01\x01", "\0\x02", "\x01\0\x02", r"\u0000", "\\\0", "\\u0001\x01", "é\n\0"] {
            let stored = encode(&text.into());
            assert!(!serde_json::from_str::<String>(&stored).unwrap().contains('\0'), "{stored}");
            assert_eq!(decode::<String>(&stored).unwrap(), text);
        }
    }
}
