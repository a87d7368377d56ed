//! Takes the snapshot of this program's tasks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::format::{Container, Field, Fields, IfMissing, Key, KeyKind, Shapes, TaskShape, Type};
use super::position::Position;
use super::samples::FieldSamples;
use super::trace::Tracer;
use crate::registry::definition::to_strings;
use crate::registry::signature::Signature;
use crate::task::generated::ArgumentType;
use crate::task::keys::{ALL_ARGUMENTS, names_in};

pub(super) struct Program {
    pub(super) snapshot: Shapes,
    /// What the snapshot lacks, each with its remedy.
    pub(super) gaps: BTreeSet<String>,
    pub(super) sample_calls: BTreeMap<String, SampleCall>,
}

impl Program {
    pub(super) fn of(signatures: &[Signature], examples: &[(String, Value)], recorded: Option<&Shapes>) -> Self {
        let recorded_types = recorded.iter().flat_map(|recorded| recorded.types.values());
        let field_names = recorded_types.flat_map(Container::field_names).collect();
        let ((tasks, sample_calls), tracer) = Tracer::run(examples, field_names, |tracer| {
            let mut tasks = BTreeMap::new();
            let mut calls = BTreeMap::new();
            for signature in signatures {
                let (task, call) = trace_task(*signature, tracer);
                tasks.insert(signature.def.name.to_owned(), task);
                calls.insert(signature.def.name.to_owned(), call);
            }
            (tasks, calls)
        });
        Self { snapshot: Shapes { tasks, types: tracer.containers }, gaps: tracer.gaps, sample_calls }
    }
}

/// Builds the keys of a task.
pub(super) struct SampleCall {
    pub(super) signature: Signature,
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

fn trace_task(signature: Signature, tracer: &mut Tracer<'_>) -> (TaskShape, SampleCall) {
    let def = signature.def;
    let mut types = def.stored_types.iter().map(|root| tracer.trace(&Position::of(*root), def.name));
    let mut call = SampleCall { signature, samples: FieldSamples::default() };
    let mut arguments = Fields::new();
    for (&ArgumentType { names, default, .. }, (r#type, samples)) in def.argument_types.iter().zip(&mut types) {
        let name = names[0].to_owned();
        let if_missing = if default.is_some() { IfMissing::Default } else { IfMissing::without_attribute(&r#type) };
        call.samples.0.insert(name.clone(), samples);
        arguments.insert(name, Field { r#type, aliases: to_strings(&names[1..]), if_missing });
    }
    // The result type follows those of the arguments. Only the macro records these types.
    let result = types.next().map(|(result, _)| result).unwrap_or_else(|| {
        tracer.gaps.insert(format!("`{}` implements `Task` by hand: leave it out with `.only(..)`", def.name));
        Type::Opaque("unknown".into())
    });

    let task = TaskShape {
        aliases: to_strings(def.aliases),
        queue: def.queue.to_owned(),
        workflow: def.workflow,
        ordered: def.ordered.is_some(),
        keys: keys_of(&call, &mut tracer.gaps),
        arguments,
        result,
    };
    (task, call)
}

fn keys_of(call: &SampleCall, gaps: &mut BTreeSet<String>) -> BTreeMap<KeyKind, Key> {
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
        if examples.is_empty() && gaps.is_empty() {
            gaps.insert(format!(
                "`{}` builds no {kind} from sample arguments: leave it out with `.only(..)`",
                def.name
            ));
        }
        keys.insert(kind, Key { template: template.to_owned(), examples });
    }
    keys
}
