//! Compares JSON by value. Equal values can have different texts: a `HashMap` writes its entries in any order, and
//! other programs choose their own spacing and escapes.
//!
//! Nothing here parses into `serde_json::Value`, which rounds integers beyond 64 bits. The stored text is never
//! changed.

use std::collections::BTreeMap;
use std::hash::Hasher;

use fnv::FnvHasher;
use serde_json::value::RawValue;

use super::codec::{MAX_DEPTH, json};
use crate::types::{NewTask, PayloadHashes, stored_secrets};

/// Returns the canonical text of a value: no whitespace, sorted fields, and only necessary escapes. Values with the
/// same canonical text can replace each other. Text that is not JSON is returned unchanged.
pub fn text(json: &[u8]) -> Vec<u8> {
    Comparison::Exact.text(json)
}

/// Returns the text that equal calls share: the canonical [`text`] without `null` arguments, and with one spelling of
/// each number. A `null` within an argument counts, because it may be the entry of a map.
pub fn call_text(json: &[u8]) -> Vec<u8> {
    Comparison::SameKey.text(json)
}

/// Returns the text that a [`Fingerprint`] hashes.
pub fn compared_text(json: &[u8]) -> Vec<u8> {
    Comparison::SameCall.text(json)
}

/// Returns a hash of the canonical [`text`].
pub fn text_hash(json: &[u8]) -> u64 {
    let mut hash = FnvHasher::default();
    hash.write(&text(json));
    hash.finish()
}

/// Returns a hash that ignores secrets, and what a [`Fingerprint`] ignores.
pub fn payload_hash(payload: &[u8]) -> u64 {
    let mut fingerprint = Fingerprint::default();
    fingerprint.add(&stored_secrets::redact(payload));
    fingerprint.finish()
}

impl PayloadHashes {
    /// Returns only the [`payload_hash`].
    pub fn of(payload: &[u8]) -> Self {
        Self { own: payload_hash(payload), others: Vec::new() }
    }
}

impl NewTask {
    /// Returns the hashes by which the call is compared with the task that has its key.
    #[doc(hidden)]
    pub fn payload_hashes(&self) -> PayloadHashes {
        self.hashes.clone().unwrap_or_else(|| PayloadHashes::of(&self.payload))
    }
}

/// A hash of values that tells whether a call is repeated. Beyond the canonical [`text`], it ignores fields that are
/// `null`, so that a deployment can add an `Option`, and the spelling of numbers, so that `1` equals `1.0`.
///
/// The function is FNV-1a, because stored hashes must not change with the standard library.
#[derive(Default)]
pub struct Fingerprint(FnvHasher);

impl Fingerprint {
    /// Adds a JSON value.
    pub fn add(&mut self, json: &[u8]) {
        self.0.write(&compared_text(json));
        self.0.write(b"\n");
    }

    /// Returns the hash of the values so far.
    pub fn finish(&self) -> u64 {
        self.0.finish()
    }
}

/// Which differences between two texts are ignored. Each variant ignores more than the one before it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    /// Whitespace, escapes and the order of fields.
    Exact,
    /// Also the spelling of numbers, and `null` fields of the outermost object.
    SameKey,
    /// Also `null` fields at any depth.
    SameCall,
}

impl Comparison {
    fn text(self, json: &[u8]) -> Vec<u8> {
        let mut text = String::with_capacity(json.len());
        let Ok(value) = serde_json::from_slice::<&RawValue>(json) else { return json.to_vec() };
        // The object that contains the arguments adds one level.
        match self.write(value, MAX_DEPTH + 1, &mut text) {
            Some(()) => text.into_bytes(),
            None => json.to_vec(),
        }
    }

    /// Returns `None` if no worker could decode the value. `levels` is the nesting that it may have.
    fn write(self, value: &RawValue, levels: usize, to: &mut String) -> Option<()> {
        let text = value.get();
        match text.bytes().next()? {
            b'{' => {
                let levels = levels.checked_sub(1)?;
                let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
                let are_arguments = levels == MAX_DEPTH;
                let ignores_null = match self {
                    Self::Exact => false,
                    Self::SameKey => are_arguments,
                    Self::SameCall => true,
                };
                let fields = fields.into_iter().filter(|(_, value)| !ignores_null || value.get() != "null");
                to.push('{');
                for (index, (name, value)) in fields.enumerate() {
                    if index > 0 {
                        to.push(',');
                    }
                    to.push_str(&json(&name));
                    to.push(':');
                    self.write(value, levels, to)?;
                }
                to.push('}');
            }
            b'[' => {
                let levels = levels.checked_sub(1)?;
                let items: Vec<&RawValue> = serde_json::from_str(text).ok()?;
                to.push('[');
                for (index, item) in items.into_iter().enumerate() {
                    if index > 0 {
                        to.push(',');
                    }
                    self.write(item, levels, to)?;
                }
                to.push(']');
            }
            b'"' if text.contains('\\') => to.push_str(&json(&serde_json::from_str::<String>(text).ok()?)),
            b'-' | b'0'..=b'9' if self != Self::Exact && text.contains(['.', 'e', 'E']) => {
                to.push_str(&float_text(serde_json::from_str(text).ok()?));
            }
            _ => to.push_str(text),
        }
        Some(())
    }
}

/// Formats a whole number below 2^53 as an integer, because floats are exact up to there. Other numbers get an
/// exponent.
fn float_text(number: f64) -> String {
    let is_integer = number.fract() == 0.0 && number.abs() < 2_f64.powi(53);
    if is_integer { format!("{number}") } else { format!("{number:e}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the canonical texts are equal, and whether the hashes are.
    fn compare(one: &str, other: &str) -> (bool, bool) {
        let (one, other) = (one.as_bytes(), other.as_bytes());
        (text(one) == text(other), payload_hash(one) == payload_hash(other))
    }

    #[test]
    fn order_spacing_and_escapes_never_matter() {
        let written = r#" { "b" : [ 1, { "y": "\u00e9\/", "\u0078": true } ], "a": "\ud83d\ude00\u000a" } "#;
        assert_eq!(text(written.as_bytes()), r#"{"a":"😀\n","b":[1,{"x":true,"y":"é/"}]}"#.as_bytes());
    }

    #[test]
    fn only_the_hash_ignores_null_fields_secrets_and_the_spelling_of_numbers() {
        for (one, other) in [
            (r#"{"a":{"b":null}}"#, r#"{"a":{}}"#),
            ("[1,100,0.5]", "[1.0,1E2,0.50]"),
            (r#"{"a":{"$secret":"k:AA"}}"#, r#"{"a":{"$secret":"k:BB"}}"#),
        ] {
            assert_eq!(compare(one, other), (false, true), "{one}");
        }
    }

    #[test]
    fn other_values_differ() {
        for (one, other) in [
            ("[1,2]", "[2,1]"),
            ("[1,2]", "[12]"),
            ("[null]", "[]"),
            ("[]", "{}"),
            ("[1]", r#"["1"]"#),
            (r#"["a b"]"#, r#"["ab"]"#),
            ("[0.1]", "[0.10000000000000002]"),
            ("[18446744073709551616]", "[18446744073709551617]"),
            (r#"["\ud800"]"#, r#"["\ud801"]"#),
            ("not JSON", "not  JSON"),
        ] {
            assert_eq!(compare(one, other), (false, false), "{one}");
        }
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        assert_eq!(text(deep.as_bytes()), deep.as_bytes());
    }
}
