//! Asks questions about one part of a type.
//!
//! A [probe](crate::hooks::probe) reaches most parts. A tagged enum or a struct with a flattened field, however, first
//! copies its input into a buffer. To ask about a *buffered* part, this module wraps a value in the JSON that leads
//! there, and reads the error that the whole type returns.

use serde_json::{Map, Value, json};

use crate::hooks::input::Input;
use crate::hooks::probe::{Answer, Question, Segment, StoredType};

/// The most levels without a struct or an enum. Only a recursive newtype or tuple struct has more.
const MAX_ANONYMOUS_DEPTH: usize = 8;

/// The value for a map's key under test. An error that quotes it shows that the key was accepted.
const FILLER: f64 = -77.25;

/// A position within the type of an argument or a result.
#[derive(Clone)]
pub(super) struct Position {
    root: StoredType,
    /// The part of the path that a probe can follow.
    path: Vec<Segment>,
    /// The rest of the path.
    buffered: Vec<Level>,
    anonymous_depth: usize,
}

#[derive(Clone)]
enum Level {
    Inside(Segment),
    /// Derived code also accepts the index of a field in place of its name.
    FieldAt(usize),
    /// The same object, after these entries.
    Beside(Map<String, Value>),
}

impl Position {
    pub(super) fn of(root: StoredType) -> Self {
        Self { root, path: Vec::new(), buffered: Vec::new(), anonymous_depth: 0 }
    }

    /// Returns the position of the value in the `Secret` at this position.
    pub(super) fn inside_secret(&self, content: StoredType) -> Self {
        Self { anonymous_depth: self.anonymous_depth + 1, ..Self::of(content) }
    }

    pub(super) fn inside(&self, segment: Segment) -> Self {
        let is_named = matches!(segment, Segment::Field(_) | Segment::Variant(_));
        let mut inner = Self { anonymous_depth: if is_named { 0 } else { self.anonymous_depth + 1 }, ..self.clone() };
        if self.is_buffered() {
            inner.buffered.push(Level::Inside(segment));
        } else {
            inner.path.push(segment);
        }
        inner
    }

    pub(super) fn field(&self, name: &str) -> Self {
        self.inside(Segment::Field(leak(name)))
    }

    pub(super) fn field_at(&self, index: usize) -> Self {
        self.with(Level::FieldAt(index))
    }

    /// Returns the position of the rest of an object that begins with these entries, such as a tag.
    pub(super) fn beside(&self, entries: impl IntoIterator<Item = (String, Value)>) -> Self {
        self.with(Level::Beside(entries.into_iter().collect()))
    }

    fn with(&self, level: Level) -> Self {
        Self { buffered: [&self.buffered[..], &[level]].concat(), anonymous_depth: 0, ..self.clone() }
    }

    pub(super) fn is_buffered(&self) -> bool {
        !self.buffered.is_empty()
    }

    pub(super) fn is_too_deep(&self) -> bool {
        self.anonymous_depth > MAX_ANONYMOUS_DEPTH
    }

    pub(super) fn last_segment(&self) -> Option<&Segment> {
        match self.buffered.last() {
            Some(Level::Inside(segment)) => Some(segment),
            Some(_) => None,
            None => self.path.last(),
        }
    }

    /// Returns the entries before this position, if it is the rest of an object.
    pub(super) fn earlier_entries(&self) -> Option<&Map<String, Value>> {
        if let Some(Level::Beside(entries)) = self.buffered.last() { Some(entries) } else { None }
    }

    /// Asks the type what it expects. The position must not be buffered.
    pub(super) fn probe(&self) -> Answer {
        self.root.ask(&self.path, Question::Kind)
    }

    /// Offers some JSON to the type at this position.
    pub(super) fn offer(&self, json: impl ToString) -> Answer {
        self.offer_as(json.to_string(), self.is_buffered())
    }

    /// Returns every error that the type at this position has for some JSON, even those that it ignores.
    pub(super) fn all_errors_for(&self, json: &Value) -> Vec<String> {
        let mut errors = self.offer_as(json.to_string(), true).all_errors;
        errors.retain(|error| !concerns_what_follows(error));
        errors
    }

    fn offer_as(&self, mut json: String, is_input: bool) -> Answer {
        let mut path = &self.path[..];
        let mut input = if is_input { self.wrap(&json) } else { None };
        // A variant and an option's content have no decoder of their own, so the enclosing type is asked.
        while let [outer @ .., last @ (Segment::Content | Segment::Variant(_))] = path {
            if let Segment::Variant(name) = last {
                json = format!("{{{}:{json}}}", json!(name));
                input = input.map(|content| Input::Object(vec![(Input::of(*name), content)]));
            }
            path = outer;
        }
        match input {
            Some(input) => self.root.ask(path, Question::AcceptsInput(&input)),
            None if is_input => Answer::default(),
            None => self.root.ask(path, Question::Accepts(&json)),
        }
    }

    /// Wraps a value in the buffered levels. Returns `None` if it cannot stand there.
    ///
    /// The innermost field is given twice. A decoder that accepts the value then reports that duplicate, before it can
    /// miss any other field.
    fn wrap(&self, json: &str) -> Option<Input> {
        let parse = |json: &str| serde_json::from_str::<Value>(json).ok().map(Input::of);
        let mut is_innermost = true;
        let mut field = |key: Input, value| {
            let duplicate = std::mem::take(&mut is_innermost).then(|| (key.clone(), Input::Null));
            Input::Object([(key, value)].into_iter().chain(duplicate).collect())
        };
        let mut input = parse(json)?;
        for level in self.buffered.iter().rev() {
            input = match level {
                Level::FieldAt(index) => field(Input::of(*index), input),
                Level::Inside(Segment::Field(name)) => field(Input::of(*name), input),
                Level::Inside(Segment::Variant(name)) => Input::Object(vec![(Input::of(*name), input)]),
                Level::Inside(Segment::Content) => input,
                Level::Inside(Segment::ItemAfter(earlier)) => {
                    Input::List(earlier.iter().filter_map(|json| parse(json)).chain([input]).collect())
                }
                Level::Inside(Segment::Key) => Input::Object(vec![(input, Input::of(FILLER))]),
                Level::Inside(Segment::ValueOf(key)) => Input::Object(vec![(parse(key)?, input)]),
                Level::Beside(entries) => {
                    let earlier = entries.clone().into_iter().map(|(key, value)| (Input::of(key), Input::of(value)));
                    match input {
                        Input::Object(rest) => Input::Object(earlier.chain(rest).collect()),
                        // A tagged enum also reads a list that begins with the name of the variant.
                        Input::List(rest) => Input::List(earlier.map(|(_, value)| value).chain(rest).collect()),
                        _ => return None,
                    }
                }
            };
        }
        Some(input)
    }

    /// Returns the decoder's error for some JSON. In a buffer, it can also concern the enclosing levels.
    pub(super) fn any_error_for(&self, json: impl ToString) -> Option<String> {
        match self.offer(json).acceptance {
            Some(acceptance) => acceptance.err().map(|error| error.to_string()),
            // The probe did not reach this position, or the type panicked.
            None => Some(String::new()),
        }
    }

    /// Returns why the type at this position rejects some JSON, or `None` if it accepts it.
    pub(super) fn error_for(&self, json: impl ToString) -> Option<String> {
        self.any_error_for(json).filter(|error| !(self.is_buffered() && concerns_what_follows(error)))
    }

    pub(super) fn accepts(&self, json: impl ToString) -> bool {
        self.error_for(json).is_none()
    }

    /// Returns the names in the error for some JSON, if that error begins with `start`.
    pub(super) fn names_in_error(&self, json: impl ToString, start: &str) -> Vec<String> {
        let error = self.any_error_for(json).filter(|error| error.starts_with(start)).unwrap_or_default();
        names_in(&error).map(str::to_owned).collect()
    }
}

/// Serde puts names in backticks.
pub(super) fn names_in(error: &str) -> impl Iterator<Item = &str> {
    error.split('`').skip(1).step_by(2)
}

/// Returns true if the decoder has got past the value that [`Position::wrap`] has wrapped.
fn concerns_what_follows(error: &str) -> bool {
    let lacks_later_items = error.starts_with("invalid length")
        && !error.starts_with("invalid length 0")
        && (error.contains("tuple") || error.contains("an array"));
    lacks_later_items || error.starts_with("duplicate field") || error.contains(&FILLER.to_string())
}

/// Serde's names are static. Only tests get here.
pub(super) fn leak(name: &str) -> &'static str {
    name.to_owned().leak()
}
