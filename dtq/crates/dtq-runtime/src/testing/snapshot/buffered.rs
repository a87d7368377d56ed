//! Traces tagged enums and structs with a flattened field, from the errors that serde's derived code returns.
//!
//! For example, `true` in place of a field gives "expected u32", and a field that occurs twice gives its name. A part
//! with unfamiliar errors is opaque, and needs examples.

use dtq_core::types::stored_secrets::REDACTED;
use serde_json::{Map, Value, json};

use super::format::{Container, Type, Variants, is_scalar};
use super::position::{Position, leak};
use super::samples::{UNKNOWN_NAME, accepted, accepts_any_json};
use super::trace::{Member, Traced, Tracer};
use crate::hooks::probe::{Kind, Segment};

/// No struct has a field with this index.
const UNKNOWN_INDEX: usize = 9999;

type Object = Map<String, Value>;

/// Returns the kind of a buffered type, and its name if an error has one.
pub(super) fn examine(at: &Position) -> (Kind, Option<String>) {
    if at.earlier_entries().is_some() {
        // The content of a tagged variant cannot be `true`. A struct also reads its fields from a list.
        return match at.error_for("[]") {
            Some(error) if !error.starts_with("invalid length") => (kind_for(at, expectation(&error)), name_in(&error)),
            error => (Kind::Struct("", &[]), error.as_deref().and_then(name_in)),
        };
    }
    let answer = at.offer(json!(REDACTED));
    let is_secret = matches!(&answer.acceptance, Some(Err(error)) if error.to_string().starts_with("a secret is"));
    if !is_secret && accepts_any_json(at) {
        return (Kind::Any, Some("Value".into()));
    }
    let error = ["true", "0.5", "[]"].into_iter().find_map(|json| at.error_for(json)).unwrap_or_default();
    let expected = expectation(&error);
    let kind = match (at.last_segment(), answer.last_secret) {
        (Some(Segment::Variant(_)), _) if expected == "unit" => Kind::UnitVariant,
        _ if expected.split(' ').next() == Some("unit") => Kind::Scalar("()"),
        (last, _) if !matches!(last, Some(Segment::Content)) && at.accepts("null") => Kind::Option,
        (_, Some(content)) if is_secret => Kind::Secret(content),
        _ => kind_for(at, expected),
    };
    (kind, name_in(&error))
}

/// Returns `u32` for "invalid type: boolean `true`, expected u32".
fn expectation(error: &str) -> &str {
    error.split_once(", expected ").map_or("", |(_, expected)| expected)
}

fn name_in(error: &str) -> Option<String> {
    let (_, rest) = ["struct variant", "struct", "tagged enum"].iter().find_map(|kind| error.split_once(kind))?;
    rest.split_whitespace().next().map(str::to_owned)
}

fn kind_for(at: &Position, expected: &str) -> Kind {
    match expected.trim_start_matches("a nonzero ") {
        "usize" => Kind::Scalar("u64"),
        "isize" => Kind::Scalar("i64"),
        "a boolean" => Kind::Scalar("bool"),
        "a character" => Kind::Scalar("char"),
        name if is_scalar(name) => Kind::Scalar(leak(name)),
        "a sequence" => Kind::Sequence,
        "a map" => Kind::Map,
        "string or map" => match variants(at, json!(UNKNOWN_NAME)) {
            Some(names) => Kind::Enum("Enum", Vec::from_iter(names.iter().map(|name| leak(name))).leak()),
            None => Kind::Any,
        },
        text if text.starts_with("struct ") => Kind::Struct("", &[]),
        text if text.contains("tuple ") || text.starts_with("an array ") => {
            let error = at.error_for("[]").unwrap_or_default();
            expectation(&error).split(' ').find_map(|word| word.parse().ok()).map_or(Kind::Any, Kind::Tuple)
        }
        // A type such as a UUID describes itself in its own words.
        _ => match ["\"\"", "1", "[]", "{}"].map(|json| reads_type_of(at, json)) {
            [true, false, false, false] => Kind::Scalar("String"),
            [false, true, false, false] => Kind::Scalar("i64"),
            _ => Kind::Any,
        },
    }
}

/// A UUID also reads a list of its bytes, which JSON never has, so an error about the length counts as a refusal.
fn reads_type_of(at: &Position, json: &str) -> bool {
    !at.error_for(json)
        .is_some_and(|error| error.starts_with("invalid type") || (json == "[]" && error.starts_with("invalid length")))
}

/// Returns the variants that the error for an unknown one lists.
fn variants(at: &Position, unknown: Value) -> Option<Vec<String>> {
    at.names_in_error(unknown, "unknown variant").split_first().map(|(_unknown, names)| names.to_vec())
}

/// Returns true if the struct reads this field. It then rejects either its value or its duplicate.
fn exists(field: &Position) -> bool {
    let is_about_struct = |error: &str| {
        ["missing field", "unknown field", "field index", "invalid length"].iter().any(|text| error.contains(text))
    };
    field.any_error_for("null").is_some_and(|error| !is_about_struct(&error))
}

/// Returns the name under which a field is written, given a value that it accepts.
fn name_of(field: &Position, value: &Value) -> Option<String> {
    field.names_in_error(value, "duplicate field").pop()
}

/// Returns the position of a field in an otherwise valid object.
fn field_in(at: &Position, example: &Object, name: &str) -> Position {
    at.beside(example.clone().into_iter().filter(|(other, _)| other != name)).field(name)
}

pub(super) fn is_adjacently_tagged(at: &Position) -> bool {
    at.error_for("true").is_some_and(|error| error.contains("adjacently tagged enum"))
}

impl Tracer<'_> {
    /// Returns `None` if the type is no tagged enum, or does not list its variants.
    pub(super) fn tagged_enum(&mut self, at: &Position, name: &str) -> Option<Traced<Type>> {
        let tag = at.names_in_error("{}", "missing field").pop()?;
        let names = variants(at, json!({ &tag: UNKNOWN_NAME }))?;
        if !is_adjacently_tagged(at) {
            return Some(self.tagged_variants(at, name, &tag, &names, |tracer, at, variant| {
                tracer.trace(at, &format!("{name}::{variant}"))
            }));
        }
        // In JSON, each variant is a struct with one field.
        let content = names.iter().find_map(|own| at.names_in_error(json!({ &tag: own }), "missing field").pop())?;
        Some(self.tagged_variants(at, name, &tag, &names, |tracer, at, variant| {
            tracer.buffered_fields(at, &format!("{name}::{variant}"), &[at.field(&content)])
        }))
    }

    fn tagged_variants(
        &mut self,
        at: &Position,
        name: &str,
        tag: &str,
        names: &[String],
        trace_content: impl Fn(&mut Self, &Position, &str) -> Traced<Type>,
    ) -> Traced<Type> {
        self.buffered_container(at, name, format!("{name} {tag} {names:?}"), |tracer| {
            let mut variants = Variants::new();
            let mut samples = Vec::new();
            for variant in names {
                let entry = (tag.to_owned(), json!(variant));
                let (content, contents) = trace_content(tracer, &at.beside([entry.clone()]), variant);
                variants.insert(variant.clone(), Some(content));
                let objects = contents.iter().filter_map(Value::as_object).cloned();
                samples.extend(objects.map(|object| Value::from_iter(object.into_iter().chain([entry.clone()]))));
            }
            (Container::Enum { tag: Some(tag.into()), variants }, accepted(at, samples))
        })
    }

    /// Traces a struct by the indexes of its fields.
    pub(super) fn buffered_struct(&mut self, at: &Position, name: &str) -> Option<Traced<Type>> {
        if exists(&at.field_at(UNKNOWN_INDEX)) {
            // A handwritten decoder, such as that of `Duration`, knows only names. A strict one lists them.
            let names = at.names_in_error(json!({ UNKNOWN_NAME: null }), "unknown field");
            let fields: Vec<_> = names.get(1..)?.iter().map(|name| at.field(name)).collect();
            return Some(self.buffered_fields(at, name, &fields));
        }
        let fields: Vec<_> = (0..UNKNOWN_INDEX).map(|index| at.field_at(index)).take_while(exists).collect();
        if fields.is_empty() && !at.accepts("[]") {
            return Some(self.flattened_struct(at, name));
        }
        Some(self.buffered_fields(at, name, &fields))
    }

    /// Such a struct knows no indexes and lists no names, so these come from its examples.
    pub(super) fn flattened_struct(&mut self, at: &Position, name: &str) -> Traced<Type> {
        let examples = self.examples_of(at, name);
        let objects: Vec<_> = examples.iter().filter_map(Value::as_object).cloned().collect();
        let Some((tag, names)) = objects.first().and_then(|example| flattened_tag(at, example)) else {
            return self.flattened_fields(at, name, &objects).unwrap_or_else(|| self.opaque(at, name));
        };
        self.tagged_variants(at, name, &tag, &names, |tracer, at, _| tracer.flattened_struct(at, name))
    }

    /// Returns `None` unless each entry of the examples is a field. A flattened map, for one, has none.
    fn flattened_fields(&mut self, at: &Position, name: &str, examples: &[Object]) -> Option<Traced<Type>> {
        let first = examples.first()?;
        let entries: Object = examples.iter().flat_map(Clone::clone).collect();
        let has_only_fields = entries.iter().all(|(key, value)| name_of(&field_in(at, first, key), value).is_some());
        if !has_only_fields || exists(&field_in(at, first, UNKNOWN_NAME)) {
            return None;
        }
        let fields: Vec<_> = entries.keys().map(|key| field_in(at, first, key)).collect();
        Some(self.buffered_fields(at, name, &fields))
    }

    fn buffered_fields(&mut self, at: &Position, name: &str, fields: &[Position]) -> Traced<Type> {
        let errors: Vec<_> = fields.iter().map(|field| field.error_for("true")).collect();
        self.buffered_container(at, name, format!("{name} {errors:?}"), |tracer| {
            let mut members = Vec::new();
            for (index, field) in fields.iter().enumerate() {
                let label = match field.last_segment() {
                    Some(Segment::Field(field)) => format!("{name}.{field}"),
                    _ => format!("{name}.{index}"),
                };
                let (r#type, samples) = tracer.trace(field, &label);
                // Without a sample, the trace is repeated, or the test asks for an example.
                if let Some(name) = samples.first().and_then(|sample| name_of(field, sample)) {
                    members.push(Member { name, aliases: Vec::new(), r#type, samples });
                }
            }
            tracer.find_aliases(at, &mut members);
            Member::into_struct(members, at)
        })
    }

    /// No error lists the aliases, so this tries the names of all known fields. They include a field's former name.
    fn find_aliases(&self, at: &Position, members: &mut [Member]) {
        let after_all = at.beside(Member::samples(members).first());
        for alias in &self.field_names {
            let name = name_of(&after_all.field(alias), &Value::Null).filter(|name| name != alias);
            if let Some(member) = members.iter_mut().find(|member| Some(&member.name) == name.as_ref()) {
                member.aliases.push(alias.clone());
            }
        }
    }
}

/// Returns the tag and the variants of a tagged enum that is flattened into a struct.
fn flattened_tag(at: &Position, example: &Object) -> Option<(String, Vec<String>)> {
    let is_tag = |key: &&String| {
        field_in(at, example, key).error_for("true").is_some_and(|error| expectation(&error) == "variant identifier")
    };
    let tag = example.keys().find(is_tag)?;
    Some((tag.clone(), variants(&field_in(at, example, tag), json!(UNKNOWN_NAME))?))
}
