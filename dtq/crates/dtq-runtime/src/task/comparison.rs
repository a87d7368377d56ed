//! Decides whether two calls of a task are the same call. `add_hashes` in `dtq-postgres` does that for SQL.

use std::borrow::Cow;

use dtq_core::internal::canonical;
use dtq_core::internal::codec::json;
use dtq_core::types::{NewTask, PayloadHashes, stored_secrets};

use super::arguments::{Fields, Payload};
use super::generated::ArgumentType;
use crate::secret::{self, KEY_RING, KeyRing};

/// The arguments of a task that are not simply compared as they are written. Most tasks have none.
#[derive(Debug, Default)]
pub(crate) struct Comparison<'a> {
    /// The name and the JSON of each default.
    pub(crate) defaults: Vec<(&'a str, String)>,
    /// The names and aliases of the arguments with `#[arg(compare = false)]`.
    pub(crate) ignored: Vec<&'a str>,
}

impl ArgumentType {
    /// Returns the JSON of its default, unless that has a secret.
    pub(crate) fn default_json(&self) -> Option<String> {
        let write = self.default?;
        let mut fields = Fields::append_to(Vec::new(), usize::MAX);
        KEY_RING.sync_scope(KeyRing::unencrypted(), || write(&mut fields)).ok()?;
        let object = Some(fields.finish()).filter(|object| !stored_secrets::any(object))?;
        Payload::parse(&object).ok()?.fields().next().map(|(_, value)| value.to_owned())
    }
}

impl Comparison<'_> {
    pub(crate) fn of(types: &'static [ArgumentType]) -> Self {
        let default = |argument: &ArgumentType| Some((*argument.names.first()?, argument.default_json()?));
        let ignored = types.iter().filter(|argument| !argument.is_compared);
        Self {
            defaults: types.iter().filter_map(default).collect(),
            ignored: ignored.flat_map(|argument| argument.names).copied().collect(),
        }
    }

    /// Removes the arguments that have their defaults, so that a version without them can run the task.
    pub(crate) fn without_defaults<'p>(&self, payload: &'p [u8]) -> Cow<'p, [u8]> {
        if self.defaults.is_empty() {
            return payload.into();
        }
        without(payload, |name, value| {
            let is_equal = |default: &str| canonical::text(default.as_bytes()) == canonical::text(value.as_bytes());
            self.defaults.iter().any(|(own, default)| *own == name && is_equal(default))
        })
    }

    /// Adds the missing arguments that have defaults.
    pub(crate) fn with_defaults<'p>(&self, payload: &'p [u8]) -> Cow<'p, [u8]> {
        if self.defaults.is_empty() {
            return payload.into();
        }
        let Ok(given) = Payload::parse(payload) else { return payload.into() };
        let missing = self.defaults.iter().filter(|(name, _)| given.fields().all(|(own, _)| own != *name));
        object(given.fields().chain(missing.map(|(name, value)| (*name, value.as_str())))).into()
    }

    /// Returns the hashes of a call with this payload, or `None` if the store's own hash will do. Uses the key ring of
    /// the scope.
    pub(crate) fn hashes(&self, task: &NewTask, payload: &[u8]) -> Option<PayloadHashes> {
        let is_plain = self.defaults.is_empty() && self.ignored.is_empty() && !stored_secrets::any(payload);
        // The arguments of a call that merges replace those of its task, whatever they are.
        (!is_plain && task.merge_key().is_none()).then(|| self.hashes_of(payload))
    }

    pub(crate) fn hashes_of(&self, payload: &[u8]) -> PayloadHashes {
        let stored = self.without_defaults(payload);
        let mut hashes = secret::hashes(&without(&stored, |name, _| self.ignored.contains(&name)));
        if !self.ignored.is_empty() {
            // The task may be from before the argument was excluded.
            hashes = hashes.or(&secret::hashes(&stored));
        }
        // Stores have hashed defaults and ignored secrets up to the formats of 6c1a6c4b, and keep those hashes.
        hashes.or(&PayloadHashes::of(&self.with_defaults(payload))).or(&PayloadHashes::of(&stored))
    }

    /// Returns the hashes of arguments that were `written` as JSON, and that a typed call would encode as `typed`.
    pub(crate) fn hashes_of_json(&self, written: &[u8], typed: &[u8]) -> PayloadHashes {
        let sorted_bytes = |payload: &[u8]| {
            let mut text = canonical::call_text(&self.without_defaults(payload));
            text.sort_unstable();
            text
        };
        // The typed form has its sets in order. If it differs in more, a default in it may be a random value.
        let (own, other) =
            if sorted_bytes(written) == sorted_bytes(typed) { (typed, written) } else { (written, typed) };
        self.hashes_of(own).or(&self.hashes_of(other))
    }
}

/// Removes fields from an object, given their names and their JSON.
fn without(payload: &[u8], is_removed: impl Fn(&str, &str) -> bool) -> Cow<'_, [u8]> {
    match Payload::parse(payload) {
        Ok(given) if given.fields().any(|(name, value)| is_removed(name, value)) => {
            object(given.fields().filter(|(name, value)| !is_removed(name, value))).into()
        }
        _ => payload.into(),
    }
}

fn object<'a>(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<u8> {
    let fields: Vec<_> = fields.map(|(name, value)| format!("{}:{value}", json(&name))).collect();
    format!("{{{}}}", fields.join(",")).into_bytes()
}
