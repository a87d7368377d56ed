//! Finds the fields in arguments that their types ignore. Such a field is misspelt or comes from another version, and
//! the task must not run as if it were not there.
//!
//! Serde does not report these fields, and inside a tagged enum or a flattened struct not even a deserializer sees that
//! they are skipped. So this decodes the arguments, encodes them again, and looks for fields that have disappeared. An
//! alias or an omitted default disappears too. To tell them apart, each such field is tried with a marker as its value:
//! a type that reads the field rejects the marker, or writes something else than before.

use std::collections::BTreeMap;

use dtq_core::types::{cut, stored_secrets};
use serde_json::value::RawValue;

use super::arguments::MAX_NAME;
use super::definition::TaskDef;
use super::erased::{Arguments, Decoder};
use crate::secret::{self, KEY_RING, KeyRing, decoding};

const MARKER: &str = r#"[[["dtq: is this field read?"]]]"#;

/// These limit the trials of one call, because the arguments can come from an untrusted caller.
const MAX_TRIALS: usize = 64;
const MAX_TRIAL_BYTES: usize = 16 << 20;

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

/// Returns an error for an unknown field inside an argument, at any depth, unless it is `null` or declared as removed.
/// `decode` has made `decoded` from `payload`. Uses the key ring of the scope.
pub(super) fn reject(def: &TaskDef, payload: &[u8], decoded: &dyn Arguments, decode: Decoder) -> Result<(), String> {
    let has_objects = payload.get(1..).is_some_and(|rest| rest.contains(&b'{'));
    // A `FailedTask` is the only argument of its task, and has checked those in it by the definition of their own.
    if !has_objects || matches!(def.argument_types, [only] if only.mentions("FailedTask")) {
        return Ok(());
    }
    // The real secrets were decoded, so this fails only for the application's own data that looks like one.
    let Ok(revealed) = secret::reveal(payload) else { return Ok(()) };
    // A type that cannot write what it has read gives nothing to compare.
    let Some(encoded) = plain_text(decoded).filter(|encoded| encoded.as_bytes() != &*revealed) else { return Ok(()) };
    let may_name_fields = !stored_secrets::any(payload);
    let payload = str::from_utf8(&revealed).map_err(|error| error.to_string())?;
    // This is one of the trials below, which starts no further ones.
    if payload.contains(MARKER) {
        return Ok(());
    }
    let (arguments, encoded_arguments) = (fields(payload), fields(&encoded));
    let mut trials_left = MAX_TRIALS.min(MAX_TRIAL_BYTES / payload.len().max(1));

    for (argument, written) in arguments.iter().filter(|(name, _)| !def.removed.contains(&name.as_str())) {
        let mut missing = BTreeMap::new();
        find_missing(written, counterpart(argument, &arguments, &encoded_arguments), def.removed, 0, &mut missing);
        for (Missing { name, .. }, value) in missing {
            trials_left = trials_left.checked_sub(1).ok_or_else(|| too_many(argument))?;
            // `value` is a slice of `payload`.
            let start = value.as_ptr().addr() - payload.as_ptr().addr();
            let trial = [&payload[..start], MARKER, &payload[start + value.len()..]].concat();
            let trial = decoding::isolated(|| Ok(decode(trial.as_bytes()).ok().and_then(|read| plain_text(&*read))));
            // Only the lengths are compared, because a set or a random default differs each time.
            if trial.ok().flatten().is_some_and(|trial| trial.len() == encoded.len() && !trial.contains(MARKER)) {
                let name = if may_name_fields { format!(" {:?}", cut(name, MAX_NAME)) } else { String::new() };
                return Err(format!("the argument `{argument}` has an unknown field{name}"));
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

/// Encodes arguments, with their secrets as plain values.
fn plain_text(arguments: &dyn Arguments) -> Option<String> {
    KEY_RING.sync_scope(KeyRing::unencrypted(), || {
        String::from_utf8(secret::reveal(&arguments.encode_with_defaults().ok()?).ok()?.into_owned()).ok()
    })
}

/// Collects each field that `written` has and `encoded` lacks, with its value.
fn find_missing<'a>(
    written: &'a str,
    encoded: Option<&str>,
    removed: &[&str],
    depth: usize,
    missing: &mut BTreeMap<Missing, &'a str>,
) {
    if !written.starts_with(['[', '{']) {
        return;
    }
    let encoded_items = encoded.map(items).unwrap_or_default();
    for (index, item) in items(written).into_iter().enumerate() {
        find_missing(item, encoded_items.get(index).copied(), removed, depth + 1, missing);
    }
    let (written, encoded) = (fields(written), encoded.map(fields).unwrap_or_default());
    for (name, value) in written.iter().filter(|(_, value)| **value != "null") {
        // The call will be refused anyway, and each missing field costs a pass over its object.
        if missing.len() > MAX_TRIALS {
            return;
        }
        if !encoded.contains_key(name) {
            if removed.contains(&name.as_str()) {
                continue;
            }
            missing.insert(Missing { depth, name: name.clone(), neighbours: encoded.keys().cloned().collect() }, value);
        }
        find_missing(value, counterpart(name, &written, &encoded), removed, depth + 1, missing);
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
