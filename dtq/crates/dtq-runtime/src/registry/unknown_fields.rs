//! Finds the fields in handwritten arguments that their types ignore. Such a field is usually misspelt, and a secret in
//! it would be stored as plain text.
//!
//! Serde does not report these fields, and inside a tagged enum or a flattened struct not even a deserializer sees that
//! they are skipped. So this decodes the arguments, encodes them again, and looks for fields that have disappeared. An
//! alias or an omitted default disappears too. To tell them apart, each such field is tried with a marker as its value:
//! a type that reads the field either rejects the marker or writes it back.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use dtq_core::types::stored_secrets;
use fnv::FnvBuildHasher;
use serde_json::value::RawValue;

use super::signature::Signature;
use crate::secret;

const MARKER: &str = r#"[[["dtq: is this field read?"]]]"#;

/// The number of bytes that all trials together may decode, because the arguments can come from an untrusted caller.
const MAX_TRIAL_BYTES: usize = 16 << 20;

const TOO_MANY: &str = "too many fields are not written as they are stored: use no aliases, and leave out defaults";

/// The place of a field, without the positions in arrays. Each is tried once, and outer fields come first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Path {
    depth: usize,
    hash_of_names: u64,
}

impl Path {
    fn join(self, name: &str) -> Self {
        Self { depth: self.depth + 1, hash_of_names: FnvBuildHasher::default().hash_one((self.hash_of_names, name)) }
    }
}

/// Returns an error for an unknown field at any depth, unless it is `null`. Uses the key ring of the scope.
pub(crate) fn reject(task: &Signature, payload: &[u8]) -> Result<(), String> {
    let payload = str::from_utf8(payload).map_err(|error| error.to_string())?;
    let encoded = round_trip(task, payload)?;
    let encoded = fields(&encoded);
    let mut trials_left = MAX_TRIAL_BYTES / payload.len().max(1);

    // An argument with a stored secret is not handwritten: a requeue has restored it.
    for (argument, written) in fields(payload).into_iter().filter(|(_, json)| !stored_secrets::any(json.as_bytes())) {
        let mut missing = BTreeMap::new();
        find_missing(written, encoded.get(&argument).copied(), Path::default(), &mut missing);
        for (field, value) in missing.into_values() {
            trials_left = trials_left.checked_sub(1).ok_or(TOO_MANY)?;
            // `value` is a slice of `payload`.
            let start = value.as_ptr().addr() - payload.as_ptr().addr();
            let trial = [&payload[..start], MARKER, &payload[start + value.len()..]].concat();
            if round_trip(task, &trial).is_ok_and(|encoded| !encoded.contains(MARKER)) {
                return Err(format!("the argument `{argument}` has an unknown field {field:?}: correct or remove it"));
            }
        }
    }
    Ok(())
}

/// Decodes and encodes arguments, with their secrets as plain values.
fn round_trip(task: &Signature, payload: &str) -> Result<String, String> {
    let stored = task.reencode(payload.as_bytes())?;
    let revealed = secret::reveal(&stored).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&revealed).into_owned())
}

/// Collects the name and the value of each field that `written` has and `encoded` lacks.
fn find_missing<'a>(
    written: &'a str,
    encoded: Option<&str>,
    path: Path,
    missing: &mut BTreeMap<Path, (String, &'a str)>,
) {
    if !written.starts_with(['[', '{']) {
        return;
    }
    let encoded_items = encoded.map(items).unwrap_or_default();
    for (index, item) in items(written).into_iter().enumerate() {
        find_missing(item, encoded_items.get(index).copied(), path, missing);
    }
    let encoded_fields = encoded.map(fields).unwrap_or_default();
    for (name, value) in fields(written) {
        let encoded = encoded_fields.get(&name).copied();
        let path = path.join(&name);
        if encoded.is_none() && value != "null" {
            missing.insert(path, (name, value));
        }
        find_missing(value, encoded, path, missing);
    }
}

/// Returns the JSON of each field of an object. Any other value has none.
fn fields(json: &str) -> BTreeMap<String, &str> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
    fields.into_iter().map(|(name, value)| (name, value.get())).collect()
}

/// Returns the JSON of each item of an array. Any other value has none.
fn items(json: &str) -> Vec<&str> {
    serde_json::from_str::<Vec<&RawValue>>(json).unwrap_or_default().into_iter().map(RawValue::get).collect()
}
