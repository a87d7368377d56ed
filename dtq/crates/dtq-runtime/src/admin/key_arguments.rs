//! The arguments from which a task builds its keys and its group. A stored task keeps its keys and its group, so
//! neither a requeue nor a deployment may change what they are built from.

use std::collections::{BTreeMap, HashMap};

use dtq_core::internal::canonical;
use dtq_core::types::Record;
use serde_json::value::RawValue;

use crate::admin::RequeueError;
use crate::registry::Keys;
use crate::registry::definition::Definition;
use crate::registry::signature::Signature;
use crate::task::keys::{self, ALL_ARGUMENTS};

/// The canonical text of each argument.
type Arguments = HashMap<String, Vec<u8>>;

fn arguments(payload: &[u8]) -> Arguments {
    let values: BTreeMap<String, &RawValue> = serde_json::from_slice(payload).unwrap_or_default();
    values.into_iter().map(|(name, value)| (name, canonical::text(value.get().as_bytes()))).collect()
}

impl Definition {
    /// Returns the first argument in a template whose value differs.
    fn changed_argument<'t>(&'t self, template: &'t str, old: &Arguments, new: &Arguments) -> Option<&'t str> {
        let differs = |argument: &&str| match (old.get(*argument), new.get(*argument)) {
            // The argument may be stored under any of the aliases.
            (None, None) => self.argument_aliases.iter().any(|alias| old.get(alias) != new.get(alias)),
            (old, new) => old != new,
        };
        if template == ALL_ARGUMENTS {
            return self.arguments.iter().map(String::as_str).find(differs);
        }
        keys::names_in(template).find(differs)
    }
}

/// Returns no keys if the program lacks the function, or cannot decode the arguments.
fn build_keys(signature: Option<&Signature>, payload: &[u8]) -> Keys {
    signature.and_then(|signature| signature.keys(payload).ok()).unwrap_or_default()
}

/// Returns an error if new arguments would give a task another key or group.
///
/// A program with the signature computes the keys. Any other program compares the arguments in the templates that a
/// worker has stored. Without either, nothing is known about the keys, and the arguments are accepted.
pub(super) fn check_unchanged(definition: &Definition, task: &Record, payload: &[u8]) -> Result<(), RequeueError> {
    let old = arguments(&task.payload);
    let new = arguments(payload);

    let signature = definition.signature.as_deref();
    let built = build_keys(signature, payload);
    let keeps_idempotency_key =
        task.idempotency_key.is_none() || task.idempotency_key == built.idempotency.map(|new| new.key);
    let keeps_unique_key = task.unique_key.is_none() || task.unique_key == built.unique;
    // The call may have overridden the stored group, so this compares with the group of the old arguments.
    let keeps_group = built.group.is_some() && built.group == build_keys(signature, &task.payload).group;

    for (part, template, is_certainly_unchanged) in [
        ("idempotency key", &definition.idempotency_key, keeps_idempotency_key),
        ("unique key", &definition.unique, keeps_unique_key),
        ("group", &definition.group, keeps_group),
    ] {
        if !is_certainly_unchanged
            && let Some(template) = template
            && let Some(argument) = definition.changed_argument(template, &old, &new)
        {
            return Err(RequeueError::ChangesKey { id: task.id.clone(), part, argument: argument.to_owned() });
        }
    }
    Ok(())
}

/// A key of a stored task that differs from the one that this program builds.
pub struct KeyChange {
    /// Such as `unique key`.
    pub kind: &'static str,
    /// True if the stored key is known to come from a template. Otherwise the caller may have chosen it.
    pub is_certain: bool,
}

impl Signature {
    /// Returns a key that this program would build differently for the arguments of a stored task. `deployed` is the
    /// definition that workers have stored.
    pub fn changed_key(&self, task: &Record, deployed: Option<&Definition>) -> Option<KeyChange> {
        let Keys { idempotency, unique, group } = self.keys(&task.payload).ok()?;
        let [(_, of_idempotency), (_, of_unique), (_, of_group)] =
            deployed.map(Definition::templates).unwrap_or_default();
        let mut parts = vec![
            ("idempotency key", of_idempotency, &task.idempotency_key, idempotency.map(|new| new.key)),
            ("unique key", of_unique, &task.unique_key, unique),
        ];
        if self.def.ordered.is_some() {
            parts.push(("ordered group", of_group, &task.group, group));
        }
        let mut changes = Vec::new();
        if task.order.is_some() && self.def.ordered.is_some() && task.order != self.def.order_name() {
            changes.push(KeyChange { kind: "name of its order", is_certain: true });
        }
        for (kind, template, stored, new) in parts {
            if stored.is_none() || *stored == new {
                continue;
            }
            // If the deployed template or a bare `unique` reproduces the stored key, the caller did not choose that
            // key.
            let is_certain = template
                .into_iter()
                .chain([ALL_ARGUMENTS])
                .any(|template| keys::key_from_payload(template, &task.payload) == *stored);
            if is_certain || new.is_some() {
                changes.push(KeyChange { kind, is_certain });
            }
        }
        changes.into_iter().max_by_key(|change| change.is_certain)
    }
}
