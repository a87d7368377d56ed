//! The values that a trace offers to a type. Those that it accepts are its *samples*.
//!
//! A decoder reaches the second item of a tuple only after a sample of the first, and a field has a default if the
//! samples of the others are enough. Further samples vary one part at a time, and serve as the examples of keys.

use std::collections::BTreeMap;
use std::hash::Hasher;

use fnv::FnvHasher;
use serde_json::{Map, Value, json};

use super::position::{Position, names_in};

/// Texts for types that validate a string.
const TEXTS: &[&str] = &[
    " Ab ",
    "a",
    "1",
    "01890a5d-ac96-774b-bcce-b302099a8057",
    "01ARZ3NDEKTSV4RRFFQ69G5FAV",
    "2001-02-03T04:05:06Z",
    "2001-02-03T04:05:06",
    "2001-02-03",
    "04:05:06",
    "a@example.org",
    "https://example.org/",
    "192.0.2.1",
    "192.0.2.1:80",
    "::1",
    "1.2.3",
    "1s",
    "AAAA",
    "default:5-1796025140123-7",
];

const MAX_SAMPLES: usize = 32;

/// Not the name of a field or a variant.
pub(super) const UNKNOWN_NAME: &str = "?";

pub(super) fn common_values() -> impl Iterator<Item = Value> {
    let texts = TEXTS.iter().map(|text| json!(text));
    [json!(1), json!(0), json!(2000), json!(true)].into_iter().chain(texts).chain([json!([]), json!({}), Value::Null])
}

/// Tells `serde_json::Value` from an untagged enum that only resembles it.
pub(super) fn accepts_any_json(at: &Position) -> bool {
    let values = || common_values().chain([json!(0.5), json!(1e300), json!(i64::MIN), json!(u64::MAX)]);
    values().all(|value| [json!([value]), json!({ UNKNOWN_NAME: value }), value].into_iter().all(|it| at.accepts(it)))
}

pub(super) fn accepted(at: &Position, candidates: impl IntoIterator<Item = Value>) -> Vec<Value> {
    candidates.into_iter().filter(|candidate| at.accepts(candidate)).take(MAX_SAMPLES).collect()
}

/// The samples of each field of a struct, or of each argument of a task.
#[derive(Clone, Default)]
pub(super) struct FieldSamples(pub(super) BTreeMap<String, Vec<Value>>);

impl FieldSamples {
    pub(super) fn first(&self) -> Map<String, Value> {
        self.0.iter().filter_map(|(name, samples)| Some((name.clone(), samples.first()?.clone()))).collect()
    }

    /// Returns the first samples, and then a copy for each further sample of a field.
    pub(super) fn variations(&self) -> impl Iterator<Item = Map<String, Value>> {
        let further = self
            .0
            .iter()
            .flat_map(|(name, samples)| samples.iter().skip(1).map(|sample| (name.clone(), sample.clone())));
        let copies = further.map(|field| self.first().into_iter().chain([field]).collect());
        std::iter::once(self.first()).chain(copies).take(MAX_SAMPLES)
    }
}

/// Returns a hash of some samples, and of the type's response to many small changes of them. It stands in for rules
/// that no shape describes.
pub(super) fn fingerprint(at: &Position, samples: &[Value]) -> String {
    let mut hasher = FnvHasher::default();
    for mut sample in samples.iter().cloned() {
        sample.sort_all_objects();
        hasher.write(sample.to_string().as_bytes());
        for changed in mutations(&sample) {
            let errors = at.all_errors_for(&changed);
            hasher.write(format!("{} {}", at.accepts(changed), errors.len()).as_bytes());
            // Only names count, because a message may be reworded without any effect on stored values.
            let has_names =
                |error: &&String| error.starts_with("unknown variant") || error.starts_with("missing field");
            errors
                .iter()
                .filter(has_names)
                .flat_map(|error| names_in(error))
                .for_each(|name| hasher.write(name.as_bytes()));
        }
    }
    format!("{:08x}", hasher.finish() >> 32)
}

/// Returns true if a struct rejects a change of its sample that the changed field accepts.
pub(super) fn has_rule_across_fields(at: &Position, sample: &Value) -> bool {
    sample.as_object().into_iter().flatten().any(|(name, value)| {
        let field = at.field(name);
        mutations(value).into_iter().any(|new| field.accepts(&new) && !at.accepts(replaced(sample, name, new)))
    })
}

/// Returns copies of a value in which one part is replaced, added or removed.
fn mutations(value: &Value) -> Vec<Value> {
    let mut all: Vec<_> = common_values().collect();
    match value {
        Value::Null | Value::Bool(_) => {}
        Value::Number(_) => {
            let powers = (8..63).map(|exponent| 1 << exponent).chain((3..19).map(|exponent| 10_i64.pow(exponent)));
            all.extend((0..256).chain(powers).flat_map(|number| [json!(number), json!(-number)]));
            all.extend([json!(0.5), json!(u64::MAX)]);
        }
        Value::String(text) => {
            let first = String::from(text.chars().next().unwrap_or('a'));
            let lengths = (0..256).chain((8..14).map(|exponent| 1 << exponent));
            all.extend(lengths.map(|length| json!(first.repeat(length) + text)));
            all.extend(text.char_indices().map(|(end, _)| json!(text[..end])));
            all.extend((' '..='~').chain(['é']).map(|char| json!(text.replacen(&first, &char.to_string(), 1))));
        }
        Value::Array(items) => {
            all.extend(common_values().map(|item| items.iter().cloned().chain([item]).collect()));
            for (index, item) in items.iter().enumerate() {
                all.extend(mutations(item).into_iter().map(|item| replaced(value, index, item)));
            }
        }
        Value::Object(entries) => {
            all.extend(common_values().map(|entry| replaced(value, UNKNOWN_NAME, entry)));
            for (key, entry) in entries {
                all.push(entries.clone().into_iter().filter(|(other, _)| other != key).collect());
                all.extend(mutations(entry).into_iter().map(|entry| replaced(value, key, entry)));
            }
        }
    }
    all
}

fn replaced(value: &Value, index: impl serde_json::value::Index, part: Value) -> Value {
    let mut copy = value.clone();
    copy[index] = part;
    copy
}
