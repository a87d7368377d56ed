//! Finds the shape of a type with many [probes](crate::hooks::probe).
//!
//! It also builds *samples*, values that the type accepts. A decoder reaches the second item of a tuple only after a
//! sample of the first, and a field has a default if the samples of the others are enough. Further samples vary one
//! part at a time, and serve as the examples of keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::{Map, Value, json};

use super::format::{Container, Field, Fields, IfMissing, OR, Type, Variants, integer_range, is_scalar};
use crate::hooks::probe::{Answer, Kind, Question, Segment, StoredType};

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
const UNKNOWN_NAME: &str = "?";

/// The most levels without a struct or an enum. Only a recursive newtype or tuple struct has more.
const MAX_ANONYMOUS_DEPTH: usize = 8;

/// A position within the type of an argument or a result.
#[derive(Clone)]
pub(super) struct Position {
    root: StoredType,
    path: Vec<Segment>,
    anonymous_depth: usize,
}

impl Position {
    pub(super) fn of(root: StoredType) -> Self {
        Self { root, path: Vec::new(), anonymous_depth: 0 }
    }

    fn inside(&self, segment: Segment) -> Self {
        let is_named = matches!(segment, Segment::Field(_) | Segment::Variant(_));
        let anonymous_depth = if is_named { 0 } else { self.anonymous_depth + 1 };
        Self { root: self.root, path: [&self.path[..], &[segment]].concat(), anonymous_depth }
    }

    fn examine(&self) -> Answer {
        self.root.ask(&self.path, Question::Kind)
    }

    /// Returns why the type at this position rejects some JSON, or `None` if it accepts it.
    fn error_for(&self, json: impl ToString) -> Option<String> {
        let mut path = &self.path[..];
        let mut json = json.to_string();
        // A variant and an option's content have no decoder of their own, so the enclosing type is asked.
        while let [outer @ .., last @ (Segment::Content | Segment::Variant(_))] = path {
            if let Segment::Variant(name) = last {
                json = format!("{{{}:{json}}}", json!(name));
            }
            path = outer;
        }
        match self.root.ask(path, Question::Accepts(&json)).acceptance {
            Some(acceptance) => acceptance.err().map(|error| error.to_string()),
            // The probe did not reach this position, or the type panicked.
            None => Some(String::new()),
        }
    }

    /// Returns the names in the error for some JSON, if that error begins with `start`. Serde puts them in backticks.
    fn names_in_error(&self, json: impl ToString, start: &str) -> Vec<String> {
        let error = self.error_for(json).filter(|error| error.starts_with(start)).unwrap_or_default();
        error.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    fn accepted(&self, candidates: impl IntoIterator<Item = Value>) -> Vec<Value> {
        candidates.into_iter().filter(|candidate| self.error_for(candidate).is_none()).take(MAX_SAMPLES).collect()
    }

    /// Returns at most one sample, for a type whose parts are unknown.
    fn guess(&self) -> Vec<Value> {
        Vec::from_iter(common_values().find(|candidate| self.error_for(candidate).is_none()))
    }

    /// Groups the names that select the same field or variant.
    fn members(&self, names: &[&'static str], segment: fn(&'static str) -> Segment) -> Vec<Vec<&'static str>> {
        let ids: Vec<_> = names.iter().map(|name| (*name, self.inside(segment(name)).examine().member_id)).collect();
        let groups = ids.chunk_by(|(_, one), (_, other)| one.is_some() && one == other);
        groups.map(|group| group.iter().map(|(name, _)| *name).collect()).collect()
    }
}

/// A shape, and the samples that were found.
pub(super) type Traced<T> = (T, Vec<Value>);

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

/// Traces the types of a program.
#[derive(Default)]
pub(super) struct Tracer {
    pub(super) containers: BTreeMap<String, Container>,
    /// What could not be traced, in words.
    pub(super) unchecked: BTreeSet<String>,
    /// The name of each container whose trace has begun, by its identity in Rust.
    names: HashMap<String, String>,
    /// The samples of containers, by the same identity.
    samples: HashMap<String, Vec<Value>>,
}

impl Tracer {
    /// Calls `trace` until it finds no new sample. A recursive type needs its own sample from an earlier pass.
    pub(super) fn run<T>(trace: impl Fn(&mut Self) -> T) -> (T, Self) {
        let mut samples = HashMap::new();
        loop {
            let known = samples.len();
            let mut tracer = Self { samples, ..Self::default() };
            let result = trace(&mut tracer);
            if tracer.samples.len() == known {
                return (result, tracer);
            }
            samples = tracer.samples;
        }
    }

    pub(super) fn trace(&mut self, at: &Position) -> Traced<Type> {
        let Answer { kind, rust_type, built_type, .. } = at.examine();
        let rust_type = rust_type.unwrap_or("unknown");
        if at.anonymous_depth > MAX_ANONYMOUS_DEPTH {
            return self.give_up(at, rust_type);
        }
        let traced = match kind.unwrap_or(Kind::Any) {
            Kind::Scalar(name) => {
                // A newtype around a UUID has the rules of the UUID. A conversion from a string has its own.
                let validator = if is_scalar(&short_name(built_type)) { rust_type } else { built_type };
                Some(scalar(at, name, validator))
            }
            Kind::Option => {
                let (content, samples) = self.trace(&at.inside(Segment::Content));
                Some((Type::Option(content.into()), [samples, vec![Value::Null]].concat()))
            }
            Kind::Sequence => Some(self.sequence(at, rust_type)),
            Kind::Secret(root) => {
                let (content, samples) =
                    self.trace(&Position { root, path: Vec::new(), ..at.inside(Segment::Content) });
                Some((Type::Secret(content.into()), samples))
            }
            Kind::FailedTask(task) => Some((Type::FailedTask(task.into()), Vec::new())),
            Kind::Tuple(length) => Some(self.tuple(at, length, rust_type)),
            Kind::Map => self.map(at),
            Kind::Struct(name, fields) => {
                // For a struct variant, `rust_type` is the name of the variant.
                let name =
                    if name.is_empty() { format!("{}::{rust_type}", short_name(built_type)) } else { name.into() };
                let identity = format!("{built_type} {name} {fields:?}");
                Some(self.container(&name, identity, |tracer| tracer.structure(at, &name, fields)))
            }
            Kind::Enum(name, variants) => Some(
                self.container(name, format!("{built_type} {variants:?}"), |tracer| tracer.enumeration(at, variants)),
            ),
            Kind::Any | Kind::UnitVariant => self.internally_tagged_enum(at, rust_type),
        };
        traced.unwrap_or_else(|| self.give_up(at, rust_type))
    }

    fn give_up(&mut self, at: &Position, rust_type: &str) -> Traced<Type> {
        let name = short_name(rust_type);
        self.unchecked.insert(match at.path.last() {
            Some(Segment::Field(field)) => format!("the type `{name}` of the field `{field}`"),
            _ => format!("the type `{name}`"),
        });
        (Type::Unchecked(name), at.guess())
    }

    fn sequence(&mut self, at: &Position, rust_type: &str) -> Traced<Type> {
        let (item, items) = self.trace(&at.inside(Segment::ItemAfter(Vec::new())));
        let mut r#type = Type::Vec(item.into());
        if at.error_for("[]").is_some() {
            r#type = Type::Validated(short_name(rust_type), r#type.into());
        }
        // A repeated item tells a list from a set.
        (r#type, at.accepted([json!([])].into_iter().chain(items.iter().map(|item| json!([item, item])))))
    }

    fn tuple(&mut self, at: &Position, length: usize, rust_type: &str) -> Traced<Type> {
        let mut items = Vec::new();
        let mut samples = Vec::new();
        for index in 0..length {
            // The decoder cannot get past an earlier item for which no sample was found.
            if samples.len() < index {
                self.unchecked.insert(format!("the later items of `{}`", short_name(rust_type)));
                items.push(Type::Unchecked("item".into()));
                continue;
            }
            let (item, sample) =
                self.trace(&at.inside(Segment::ItemAfter(samples.iter().map(Value::to_string).collect())));
            items.push(item);
            samples.extend(sample.into_iter().next());
        }
        (Type::Tuple(items), at.accepted([samples.into()]))
    }

    /// Returns `None` for a struct with a flattened field, which also asks for a map.
    fn map(&mut self, at: &Position) -> Option<Traced<Type>> {
        let key_position = at.inside(Segment::Key);
        if let Kind::Any = key_position.examine().kind? {
            return None;
        }
        let (key, samples) = self.trace(&key_position);
        let (value, _) = self.trace(&at.inside(Segment::ValueOf(samples.first()?.to_string())));
        Some((Type::Map(key.into(), value.into()), at.accepted([json!({})])))
    }

    /// Traces a struct or an enum when it first occurs. Types with the same name are numbered.
    fn container(
        &mut self,
        name: &str,
        identity: String,
        trace: impl FnOnce(&mut Self) -> Traced<Container>,
    ) -> Traced<Type> {
        if !self.names.contains_key(&identity) {
            let name = self.unused_name(&without_syntax(name));
            self.names.insert(identity.clone(), name.clone());

            let (container, samples) = trace(self);
            self.containers.insert(name, container);
            if !samples.is_empty() {
                self.samples.entry(identity.clone()).or_insert(samples);
            }
        }
        (Type::Container(self.names[&identity].clone()), self.samples.get(&identity).cloned().unwrap_or_default())
    }

    /// Returns the first of `Name`, `Name#2`, `Name#3` and so on that no other type has.
    fn unused_name(&self, name: &str) -> String {
        let mut candidate = name.to_owned();
        let mut number = 1;
        while is_scalar(&candidate) || self.names.values().any(|other| *other == candidate) {
            number += 1;
            candidate = format!("{name}#{number}");
        }
        candidate
    }

    /// Traces the fields of a struct. Then leaves out one field at a time, to find out which of them have defaults.
    fn structure(&mut self, at: &Position, type_name: &str, names: &[&'static str]) -> Traced<Container> {
        let mut members = Vec::new();
        let mut samples = FieldSamples::default();
        for names in at.members(names, Segment::Field) {
            let (r#type, own_samples) = self.trace(&at.inside(Segment::Field(names[0])));
            let name = written_name(at, &names, own_samples.first(), &samples.first());
            let aliases = names.iter().filter(|alias| **alias != name).map(ToString::to_string).collect();
            samples.0.insert(name.clone(), own_samples);
            members.push((name, r#type, aliases));
        }

        let mut fields = Fields::new();
        for (name, r#type, aliases) in members {
            let mut others = samples.first();
            others.remove(&name);
            // The decoder reports the first missing field in the order of their declaration.
            let if_missing = match at.names_in_error(Value::from(others), "missing field").pop() {
                Some(missing) if missing == name => IfMissing::Error,
                Some(earlier) if fields.contains_key(&earlier) && !matches!(r#type, Type::Option(_)) => {
                    self.unchecked.insert(format!("the defaults in `{type_name}`"));
                    IfMissing::Unchecked
                }
                _ => IfMissing::Default,
            };
            fields.insert(name, Field { r#type, aliases, if_missing });
        }

        let deny_unknown_fields = !at.names_in_error(json!({ UNKNOWN_NAME: null }), "unknown field").is_empty();
        (Container::Struct { fields, deny_unknown_fields }, at.accepted(samples.variations().map(Value::from)))
    }

    fn enumeration(&mut self, at: &Position, names: &[&'static str]) -> Traced<Container> {
        let mut variants = Variants::new();
        let mut samples = Vec::new();
        for names in at.members(names, Segment::Variant) {
            let variant = at.inside(Segment::Variant(names[0]));
            if let Some(Kind::UnitVariant) = variant.examine().kind {
                variants.insert(names.join(OR), None);
                samples.push(json!(names[0]));
            } else {
                let (content, contents) = self.trace(&variant);
                variants.insert(names.join(OR), Some(content));
                samples.extend(contents.iter().map(|content| json!({ names[0]: content })));
            }
        }
        (Container::Enum { tag: None, variants }, at.accepted(samples))
    }

    /// Such an enum buffers its input, so only its errors reveal the tag and the variants. Their fields stay hidden.
    fn internally_tagged_enum(&mut self, at: &Position, rust_type: &str) -> Option<Traced<Type>> {
        let tag = at.names_in_error("{}", "missing field").pop()?;
        let quoted = at.names_in_error(json!({ &tag: UNKNOWN_NAME }), "unknown variant");
        let (_unknown, names) = quoted.split_first()?;
        let name = short_name(rust_type);
        self.unchecked.insert(format!("the fields of `{name}`"));

        let variants = names.iter().map(|name| (name.clone(), Some(Type::Unchecked("fields".into())))).collect();
        let sample = at.accepted(names.iter().map(|name| json!({ &tag: name })));
        Some(self.container(&name, format!("{name} {tag} {names:?}"), |_| {
            (Container::Enum { tag: Some(tag), variants }, sample)
        }))
    }
}

/// Tells the name of a field from its aliases. The decoder uses that name when the field is repeated or missing.
fn written_name(at: &Position, names: &[&str], sample: Option<&Value>, earlier: &Map<String, Value>) -> String {
    let reported = match sample {
        Some(sample) => at.names_in_error(format!("{{{0}:{sample},{0}:{sample}}}", json!(names[0])), "duplicate field"),
        None => at.names_in_error(json!(earlier), "missing field"),
    };
    reported.into_iter().find(|name| names.contains(&name.as_str())).unwrap_or_else(|| names[0].to_owned())
}

/// A type counts as validated if it rejects an extreme value of its scalar.
fn scalar(at: &Position, name: &str, validator: &str) -> Traced<Type> {
    // Zero reveals the signed `NonZero` types. The long text reveals limits on the length and on the characters.
    let extremes = match (integer_range(name), name) {
        (Some((least, greatest)), _) => vec![least.to_string(), "0".into(), greatest.to_string()],
        (_, "f32" | "f64") => vec!["-1e38".into(), "1e38".into()],
        (_, "String") => vec![json!("").to_string(), json!(" Any text? é".repeat(200)).to_string()],
        _ => Vec::new(),
    };
    let mut r#type = Type::Scalar(name.into());
    if extremes.iter().any(|json| at.error_for(json).is_some()) {
        r#type = Type::Validated(short_name(validator), r#type.into());
    }
    (r#type, at.guess())
}

fn common_values() -> impl Iterator<Item = Value> {
    let texts = TEXTS.iter().map(|text| json!(text));
    [json!(1), json!(0), json!(2000), json!(true)].into_iter().chain(texts).chain([json!([]), json!({}), Value::Null])
}

/// Returns `Uuid` for `core::option::Option<uuid::Uuid>`. Paths and type parameters differ between versions of a
/// library.
fn short_name(rust_type: &str) -> String {
    let mut names = rust_type.split(['<', '>', ',']).filter_map(|path| path.rsplit("::").next());
    without_syntax(names.find(|name| !["Option", "Box", "Arc", ""].contains(name)).unwrap_or("unknown"))
}

/// Replaces the characters that have a meaning in the text of a [`Type`].
fn without_syntax(name: &str) -> String {
    name.replace(['<', '>', ',', ' '], "_")
}
