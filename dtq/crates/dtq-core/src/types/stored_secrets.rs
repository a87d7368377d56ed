//! Finds the [secrets] in stored JSON. This needs neither their types nor their keys.
//!
//! A secret is stored as `{"$secret":"<key id>:<data>"}`, where the data is Base64. The key id is empty if the data is
//! not encrypted. No JSON string can imitate this form, because its quotes would be escaped. Serde merges the field
//! into the enclosing object if the secret is flattened, or is the content of an internally tagged enum.
//!
//! [secrets]: https://docs.rs/dtq/latest/dtq/struct.Secret.html

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// The only field of a stored secret.
pub const FIELD: &str = "$secret";

/// What is shown instead of a secret.
pub const REDACTED: &str = "[redacted]";

/// `serde_json::Value` parses the string in a field with this name as JSON, so that string could hide a secret.
const RAW_VALUE_FIELD: &str = "$serde_json::private::RawValue";

const OPENING: &[u8] = br#""$secret":""#;

/// Returns the position of the first secret's field.
fn find(json: &[u8]) -> Option<usize> {
    // Fast path for the many texts without a dollar sign.
    if !json.contains(&b'$') {
        return None;
    }
    let is_field = |window: &[u8]| matches!(window, [b'{' | b',', field @ ..] if field == OPENING);
    json.windows(1 + OPENING.len()).position(is_field).map(|separator| separator + 1)
}

/// Returns true if the JSON contains a secret.
pub fn any(json: &[u8]) -> bool {
    find(json).is_some()
}

/// Returns an error if JSON from outside has the field of a stored secret. It could name any key, or skip the
/// encryption.
///
/// JSON that a decoder might read differently is an error too: text that cannot be parsed in full, and duplicate
/// fields.
pub fn reject(json: &[u8]) -> Result<(), String> {
    serde_json::from_slice(json).map(|Plain| ()).map_err(|error| error.to_string())
}

/// Any JSON value whose objects have neither reserved nor duplicate fields.
struct Plain;

impl<'de> Deserialize<'de> for Plain {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for Plain {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        let mut names = HashSet::new();
        while let Some(name) = fields.next_key::<String>()? {
            if name == FIELD || name == RAW_VALUE_FIELD {
                let message = format!("the field name `{name}` is reserved: give the plain value of a secret");
                return Err(de::Error::custom(message));
            }
            if !names.insert(name) {
                return Err(de::Error::custom("an object has the same field twice"));
            }
            fields.next_value::<Self>()?;
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }
}

/// Replaces each secret with the JSON that `replacement` returns for the text in its field. The last secret may be
/// truncated.
pub fn replace(json: &[u8], mut replacement: impl FnMut(&str) -> String) -> Cow<'_, [u8]> {
    let mut replaced = Vec::new();
    let mut rest = json;
    while let Some(start) = find(rest) {
        let before = &rest[..start];
        let after_opening = &rest[start + OPENING.len()..];
        let length = after_opening.iter().position(|byte| b"\"\\".contains(byte)).unwrap_or(after_opening.len());
        let (text, after_text) = after_opening.split_at(length);
        let mut value = || replacement(&String::from_utf8_lossy(text));

        // `after_text` begins with the closing quote or a backslash, or is empty if the JSON is truncated.
        rest = match (before, after_text) {
            // This is the application's own data, because Base64 has no backslash.
            (_, [b'\\', ..]) => {
                replaced.extend_from_slice(&rest[..start + OPENING.len()]);
                after_opening
            }
            // The secret is the only field of its object, so the whole object is replaced, including its closing `"}`.
            ([outside @ .., b'{'], [] | [_] | [_, b'}', ..]) => {
                replaced.extend([outside, value().as_bytes()].concat());
                after_text.get(2..).unwrap_or_default()
            }
            // The object has other fields, so only the string is replaced.
            _ => {
                replaced.extend([before, format!("\"{FIELD}\":{}", value()).as_bytes()].concat());
                after_text.get(1..).unwrap_or_default()
            }
        };
    }

    if replaced.is_empty() {
        return Cow::Borrowed(json);
    }
    replaced.extend_from_slice(rest);
    Cow::Owned(replaced)
}

/// Replaces each secret with the JSON string `"[redacted]"`.
pub fn redact(json: &[u8]) -> Cow<'_, [u8]> {
    replace(json, |_| format!("\"{REDACTED}\""))
}

/// Like [`redact`], and returns text.
pub fn redacted_text(json: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(&redact(json.as_ref())).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_at_any_depth() {
        let json = r#"{"a":{"$secret":":MQ=="},"b":[1,{"c":{"$secret":"k1:AAAA"}}],"d":"$"}"#;
        assert_eq!(redacted_text(json), r#"{"a":"[redacted]","b":[1,{"c":"[redacted]"}],"d":"$"}"#);
    }

    #[test]
    fn a_secret_that_serde_has_merged_into_an_object_is_redacted() {
        let json = r#"[{"type":"a","$secret":":MQ=="},{"$secret":":MQ==","b":1}]"#;
        assert_eq!(redacted_text(json), r#"[{"type":"a","$secret":"[redacted]"},{"$secret":"[redacted]","b":1}]"#);
    }

    #[test]
    fn the_stored_form_is_rejected_in_any_spelling() {
        assert!(reject(br#"[{ "\u0024secret" : "k:AA" }]"#).is_err());
        assert!(reject(br#"{"a":{ "$secret":"k:AA"},"a":1}"#).is_err());
        assert!(reject(br#"{"$serde_json::private::RawValue":"{\"$secret\":\"k:AA\"}"}"#).is_err());
        assert_eq!(reject(br#"{"a":"$secret","b":[{"a":-1},{"a":0.5},null,true,1]}"#), Ok(()));
    }

    #[test]
    fn json_that_cannot_be_checked_is_rejected() {
        let deep = "[".repeat(200) + &"]".repeat(200);
        for json in ["1e999", r#""\ud800""#, r#"{"a":1,"\u0061":2}"#, "{", "1 2", &deep] {
            assert!(reject(json.as_bytes()).is_err(), "{json}");
        }
    }

    #[test]
    fn a_truncated_text_shows_no_part_of_a_secret() {
        let json = r#"{"a":{"$secret":":XXXXXXXX"}}"#;
        for length in 0..=json.len() {
            assert!(!redacted_text(&json[..length]).contains('X'), "{length}");
        }
    }

    #[test]
    fn data_that_resembles_a_secret_is_unchanged() {
        for json in [r#"{"a":"{\"$secret\":\"x\"}"}"#, r#"{"a\"$secret":"x"}"#, r#"{"$secret":"x\"}"}"#] {
            assert_eq!(redacted_text(json), json);
        }
    }
}
