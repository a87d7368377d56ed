//! Finds the fields in handwritten arguments that their types ignore. Such a field is usually misspelt, and a secret in
//! it would be stored as plain text.
//!
//! Serde does not report these fields, and inside a tagged enum or a flattened struct not even a deserializer sees that
//! they are skipped. So this decodes the arguments, encodes them again, and looks for fields that have disappeared. An
//! alias or an omitted default disappears too. To tell them apart, each such field is tried with a marker as its value:
//! a type that reads the field rejects the marker, or writes something else than before.

use std::collections::BTreeMap;

use dtq_core::types::stored_secrets;
use serde_json::value::RawValue;

use super::signature::Signature;
use crate::secret;

const MARKER: &str = r#"[[["dtq: is this field read?"]]]"#;

/// These limit the trials of one call, because the arguments can come from an untrusted caller.
const MAX_TRIALS: usize = 64;
const MAX_TRIAL_BYTES: usize = 16 << 20;

/// Values that hold no secret, and lose nothing if they are ignored.
const EMPTY: [&str; 4] = ["null", "[]", "{}", r#""""#];

type Fields<'a> = BTreeMap<String, &'a str>;

/// A field that has disappeared. Equal ones most likely belong to the same type, so only one of them is tried.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Missing {
    /// Comes first, so that outer fields are tried first.
    depth: usize,
    name: String,
    /// The fields that its object still has.
    neighbours: Vec<String>,
}

/// Returns an error for an unknown field at any depth, unless it is empty. Uses the key ring of the scope.
pub(crate) fn reject(task: &Signature, payload: &[u8]) -> Result<(), String> {
    let payload = str::from_utf8(payload).map_err(|error| error.to_string())?;
    let encoded = round_trip(task, payload)?;
    let (arguments, encoded_arguments) = (fields(payload), fields(&encoded));
    let mut trials_left = MAX_TRIALS.min(MAX_TRIAL_BYTES / payload.len().max(1));

    // An argument with a stored secret is not handwritten: a requeue has restored it.
    for (argument, written) in arguments.iter().filter(|(_, json)| !stored_secrets::any(json.as_bytes())) {
        let mut missing = BTreeMap::new();
        find_missing(written, counterpart(argument, &arguments, &encoded_arguments), 0, &mut missing);
        for (Missing { name, .. }, value) in missing {
            trials_left = trials_left.checked_sub(1).ok_or_else(|| too_many(argument))?;
            // `value` is a slice of `payload`.
            let start = value.as_ptr().addr() - payload.as_ptr().addr();
            let trial = [&payload[..start], MARKER, &payload[start + value.len()..]].concat();
            // Only the lengths are compared, because a set or a random default differs each time.
            if round_trip(task, &trial).is_ok_and(|trial| trial.len() == encoded.len() && !trial.contains(MARKER)) {
                return Err(format!("the argument `{argument}` has an unknown field {name:?}: correct or remove it"));
            }
        }
    }
    Ok(())
}

fn too_many(argument: &str) -> String {
    format!(
        "the argument `{argument}` has too many fields that are stored under another name or not at all: use no \
         aliases, leave out defaults, and write the keys of maps in their usual form, such as UUIDs in lowercase"
    )
}

/// Decodes and encodes arguments, with their secrets as plain values.
fn round_trip(task: &Signature, payload: &str) -> Result<String, String> {
    let stored = task.reencode(payload.as_bytes())?;
    let revealed = secret::reveal(&stored).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&revealed).into_owned())
}

/// Collects each field that `written` has and `encoded` lacks, with its value.
fn find_missing<'a>(written: &'a str, encoded: Option<&str>, depth: usize, missing: &mut BTreeMap<Missing, &'a str>) {
    if !written.starts_with(['[', '{']) {
        return;
    }
    let encoded_items = encoded.map(items).unwrap_or_default();
    for (index, item) in items(written).into_iter().enumerate() {
        find_missing(item, encoded_items.get(index).copied(), depth + 1, missing);
    }
    let (written, encoded) = (fields(written), encoded.map(fields).unwrap_or_default());
    for (name, value) in written.iter().filter(|(_, value)| !EMPTY.contains(value)) {
        // The call will be refused anyway, and each missing field costs a pass over its object.
        if missing.len() > MAX_TRIALS {
            return;
        }
        if !encoded.contains_key(name) {
            missing.insert(Missing { depth, name: name.clone(), neighbours: encoded.keys().cloned().collect() }, value);
        }
        find_missing(value, counterpart(name, &written, &encoded), depth + 1, missing);
    }
}

/// Returns the encoded value of a field. For an alias, that is the new field whose value is closest in length.
fn counterpart<'a>(name: &str, written: &Fields<'_>, encoded: &Fields<'a>) -> Option<&'a str> {
    encoded.get(name).copied().or_else(|| {
        let new = encoded.iter().filter(|(other, _)| !written.contains_key(*other)).map(|(_, value)| *value);
        new.min_by_key(|value| value.len().abs_diff(written[name].len()))
    })
}

/// Returns the JSON of each field of an object. Any other value has none.
fn fields(json: &str) -> Fields<'_> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
    fields.into_iter().map(|(name, value)| (name, value.get())).collect()
}

/// Returns the JSON of each item of an array. Any other value has none.
fn items(json: &str) -> Vec<&str> {
    serde_json::from_str::<Vec<&RawValue>>(json).unwrap_or_default().into_iter().map(RawValue::get).collect()
}
