//! Takes the snapshot of this program's tasks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::format::{Field, Fields, IfMissing, Key, KeyKind, Snapshot, TaskShape, Type};
use super::trace::{FieldSamples, Position, Tracer};
use crate::registry::definition::to_strings;
use crate::registry::signature::Signature;
use crate::task::keys::{ALL_ARGUMENTS, names_in};

pub(super) struct Program {
    pub(super) snapshot: Snapshot,
    /// What the snapshot lacks, in words.
    pub(super) unchecked: BTreeSet<String>,
    pub(super) sample_calls: BTreeMap<String, SampleCall>,
}

impl Program {
    pub(super) fn of(signatures: &[Signature]) -> Self {
        let ((tasks, sample_calls), tracer) = Tracer::run(|tracer| {
            let mut tasks = BTreeMap::new();
            let mut calls = BTreeMap::new();
            for signature in signatures {
                let (task, call) = trace_task(*signature, tracer);
                tasks.insert(signature.def.name.to_owned(), task);
                calls.insert(signature.def.name.to_owned(), call);
            }
            (tasks, calls)
        });
        Self { snapshot: Snapshot { tasks, types: tracer.containers }, unchecked: tracer.unchecked, sample_calls }
    }
}

/// Builds the keys of a task.
pub(super) struct SampleCall {
    signature: Signature,
    samples: FieldSamples,
}

impl SampleCall {
    /// Returns the key for some arguments, or `None` if the task rejects them. The others get their defaults, or else
    /// samples.
    pub(super) fn key(&self, kind: KeyKind, arguments: Map<String, Value>) -> Option<String> {
        let keys_for = |arguments| self.signature.keys(Value::Object(arguments).to_string().as_bytes());
        let keys = keys_for(arguments.clone())
            .or_else(|_| keys_for(self.samples.first().into_iter().chain(arguments).collect()))
            .ok()?;
        match kind {
            KeyKind::IdempotencyKey => keys.idempotency.map(|idempotency| idempotency.key),
            KeyKind::UniqueMerging | KeyKind::UniqueSkipping => keys.unique,
            KeyKind::Group => keys.group,
        }
    }
}

fn trace_task(signature: Signature, tracer: &mut Tracer) -> (TaskShape, SampleCall) {
    let def = signature.def;
    let mut types = def.stored_types.iter().map(|root| tracer.trace(&Position::of(*root)));
    let mut call = SampleCall { signature, samples: FieldSamples::default() };
    let mut arguments = Fields::new();
    for (&(names, _, has_default), (r#type, samples)) in def.argument_types.iter().zip(&mut types) {
        let name = names[0].to_owned();
        let if_missing = if has_default { IfMissing::Default } else { IfMissing::without_attribute(&r#type) };
        call.samples.0.insert(name.clone(), samples);
        arguments.insert(name, Field { r#type, aliases: to_strings(&names[1..]), if_missing });
    }
    // The result type follows those of the arguments. Only the macro records these types.
    let result = types.next().map(|(result, _)| result).unwrap_or_else(|| {
        tracer.unchecked.insert(format!("the types of `{}`, which implements `Task` by hand", def.name));
        Type::Unchecked("unknown".into())
    });

    let task = TaskShape {
        aliases: to_strings(def.aliases),
        queue: def.queue.to_owned(),
        workflow: def.workflow,
        ordered: def.ordered.is_some(),
        keys: keys_of(&call, &mut tracer.unchecked),
        arguments,
        result,
    };
    (task, call)
}

fn keys_of(call: &SampleCall, unchecked: &mut BTreeSet<String>) -> BTreeMap<KeyKind, Key> {
    let def = &call.signature.def;
    let unique = if def.unique_mode.merges_calls() { KeyKind::UniqueMerging } else { KeyKind::UniqueSkipping };
    let mut keys = BTreeMap::new();
    for (kind, template) in
        [(KeyKind::IdempotencyKey, def.idempotency_key), (unique, def.unique), (KeyKind::Group, def.group)]
    {
        let Some(template) = template else { continue };
        let mut used = call.samples.clone();
        used.0.retain(|name, _| template == ALL_ARGUMENTS || names_in(template).any(|own| own == name));
        let mut examples = BTreeMap::new();
        for arguments in used.variations() {
            let text = json!(arguments).to_string();
            if let Some(key) = call.key(kind, arguments) {
                examples.insert(text, key);
            }
        }
        if examples.is_empty() {
            unchecked.insert(format!("how `{}` formats the values in its {kind}", def.name));
        }
        keys.insert(kind, Key { template: template.to_owned(), examples });
    }
    keys
}
