//! Damages stored text, for fuzz tests.

use fastrand::Rng;
use serde_json::{Map, Value, json};

/// A way to damage a stored text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Damage {
    /// Replaces it with bytes that are not UTF-8.
    InvalidUtf8,
    /// Cuts it off.
    Truncated,
    /// Gives a field of a JSON object a value of another type.
    WrongType,
    /// Removes a field from a JSON object.
    MissingField,
    /// Inverts the bits of one byte.
    FlippedByte,
}

impl Damage {
    /// All ways.
    pub const ALL: [Self; 5] =
        [Self::InvalidUtf8, Self::Truncated, Self::WrongType, Self::MissingField, Self::FlippedByte];

    /// Returns the way with a number. Consecutive seeds go through all of them.
    pub const fn of_seed(seed: u64) -> Self {
        Self::ALL[(seed % Self::ALL.len() as u64) as usize]
    }

    /// Returns the damaged text. A missing field is one of `required`, if the text has any of them.
    pub fn apply(self, text: &[u8], required: &[&str], rng: &mut Rng) -> Vec<u8> {
        let mut object: Map<String, Value> = serde_json::from_slice(text).unwrap_or_default();
        let mut fields: Vec<_> = object.keys().cloned().collect();
        rng.shuffle(&mut fields);
        let wrong = [json!([1.5]), json!(-1.5), json!([[]])][rng.usize(..3)].clone();

        match (self, fields.first()) {
            (Self::Truncated, _) if !text.is_empty() => text[..rng.usize(..text.len())].to_vec(),
            (Self::FlippedByte, _) if !text.is_empty() => {
                let mut flipped = text.to_vec();
                flipped[rng.usize(..text.len())] ^= 0xff;
                flipped
            }
            (Self::WrongType, None) => wrong.to_string().into_bytes(),
            (Self::WrongType, Some(field)) => {
                object.insert(field.clone(), wrong);
                serde_json::to_vec(&object).unwrap()
            }
            (Self::MissingField, None) => b"{}".to_vec(),
            (Self::MissingField, Some(first)) => {
                object.remove(fields.iter().find(|field| required.contains(&field.as_str())).unwrap_or(first));
                serde_json::to_vec(&object).unwrap()
            }
            _ => b"\xff\xfe".to_vec(),
        }
    }
}
