//! Compares a recorded snapshot with the program, and describes what the changes mean for a deployment.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::{Map, Value};

use super::format::{Field, IfMissing, Key, KeyKind, Shapes, TaskShape, Type, field};
use super::program::{Program, SampleCall};
use super::values::{Comparison, Difference};
use crate::task::keys::{self, ALL_ARGUMENTS};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// The new version cannot read what is stored, ignores a part of it, or builds other keys.
    Breaking,
    /// A type has changed whose shape or rules are unknown.
    Unknown,
    /// The previous version cannot read what the new one stores.
    PreventsRollback,
    Compatible,
}

impl Severity {
    /// Returns true if the snapshot is updated only when the task is named.
    pub(super) fn needs_acceptance(self) -> bool {
        matches!(self, Self::Breaking | Self::Unknown)
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Change {
    pub(super) severity: Severity,
    pub(super) task: String,
    text: String,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Breaking => "breaking",
            Severity::Unknown => "cannot be judged",
            Severity::PreventsRollback => "prevents a rollback",
            Severity::Compatible => "compatible",
        };
        write!(f, "{severity}: {}: {}", self.task, self.text)
    }
}

/// Returns the changes, the most serious first.
pub(super) fn between(recorded: &Shapes, program: &Program) -> BTreeSet<Change> {
    let current = &program.snapshot;
    let mut changes = BTreeSet::new();
    for (old_name, old) in &recorded.tasks {
        let Some((name, new)) = current.task(old_name) else {
            let text = format!(
                "no function runs its stored tasks; if it was renamed, keep its stored name with `name = {old_name:?}`"
            );
            changes.insert(Change { severity: Severity::Breaking, task: old_name.clone(), text });
            continue;
        };
        let call = &program.sample_calls[name];
        changes.extend(TaskComparison { recorded, current, name, old, new, call, changes: Vec::new() }.run());
    }
    for name in current.tasks.keys().filter(|name| recorded.task(name).is_none()) {
        let text = "the previous version does not know this name, and leaves these tasks in their queue".into();
        changes.insert(Change { severity: Severity::PreventsRollback, task: name.clone(), text });
    }
    changes
}

struct TaskComparison<'a> {
    recorded: &'a Shapes,
    current: &'a Shapes,
    name: &'a str,
    old: &'a TaskShape,
    new: &'a TaskShape,
    call: &'a SampleCall,
    changes: Vec<Change>,
}

impl TaskComparison<'_> {
    fn add(&mut self, severity: Severity, text: impl Into<String>) {
        self.changes.push(Change { severity, task: self.name.to_owned(), text: text.into() });
    }

    fn run(mut self) -> Vec<Change> {
        self.options();
        for (kind, key) in &self.old.keys {
            if let Some(change) = self.key_change(*kind, key) {
                self.add(
                    Severity::Breaking,
                    format!("new calls would not match the {kind} of stored tasks, because {change}"),
                );
            }
        }
        for (path, difference) in differences((self.recorded, self.old), (self.current, self.new)) {
            let is_declared = matches!(difference, Difference::ExtraField { is_denied: false })
                && path.rsplit('.').next().is_some_and(|name| self.call.signature.def.removed.contains(&name));
            if !is_declared && let Some((severity, text)) = for_upgrade(&path, &difference) {
                self.add(severity, text);
            }
        }
        // A rollback matters only once the change can be deployed.
        if self.changes.iter().all(|change| !change.severity.needs_acceptance()) {
            for (path, difference) in differences((self.current, self.new), (self.recorded, self.old)) {
                if let Some((severity, text)) = for_rollback(&path, &difference) {
                    self.add(severity, format!("the previous version {text}"));
                }
            }
        } else {
            self.changes.retain(|change| change.severity.needs_acceptance());
        }
        if self.changes.is_empty() && self.old != self.new {
            self.add(Severity::Compatible, "its definition has changed");
        }
        self.changes
    }

    fn options(&mut self) {
        let Self { old, new, recorded, current, .. } = *self;
        for alias in old.aliases.iter().filter(|alias| current.task(alias).is_none()) {
            self.add(
                Severity::Breaking,
                format!("tasks may still be stored under the alias {alias:?}; keep it until they are gone"),
            );
        }
        if old.workflow && !new.workflow {
            self.add(
                Severity::Breaking,
                "its unfinished workflows would start over; give the function that is not a workflow a new name",
            );
        } else if new.workflow && !old.workflow {
            self.add(Severity::PreventsRollback, "the previous version would start its workflows over");
        }
        if old.ordered && !new.ordered {
            self.add(Severity::Breaking, "new tasks would overtake the stored ones of their group; keep `ordered`");
        }

        let queue = &old.queue;
        if *queue == new.queue {
            return;
        }
        if old.has_key_or_order() {
            self.add(
                Severity::Breaking,
                format!("keys and ordered groups apply within one queue; keep `queue = {queue:?}`"),
            );
        } else if !current.has_queue(queue) {
            self.add(
                Severity::Breaking,
                format!("workers would no longer serve the queue {queue:?}; list it in `--queues` until it is empty"),
            );
        } else if !recorded.has_queue(&new.queue) {
            self.add(
                Severity::PreventsRollback,
                format!("the previous version does not serve the queue {:?}", new.queue),
            );
        }
    }

    /// Returns why a key has changed, and the remedy.
    fn key_change(&self, kind: KeyKind, old: &Key) -> Option<String> {
        let Some(new) = self.new.keys.get(&kind) else {
            return Some("the option was removed or has another mode; restore it".into());
        };
        let new_name = |name: &str| field(&self.new.arguments, name).map_or(name, |(own, _)| own).to_owned();
        let texts = |key: &Key| Vec::from_iter(key.template.split(['{', '}']).step_by(2).map(str::to_owned));
        let has_all_arguments = old.template == ALL_ARGUMENTS;
        let has_same_texts = texts(old) == texts(new);
        let has_same_arguments = keys::names_in(&old.template).map(new_name).eq(keys::names_in(&new.template));
        if !has_same_texts || !has_same_arguments {
            return Some(if has_all_arguments {
                "it consisted of all arguments; remove the template".into()
            } else {
                format!("its template was {:?}; restore it", old.template)
            });
        }

        let remedy = if has_all_arguments {
            "it consists of all arguments, so they must be written as before; only a new argument with a default \
             keeps it, or a new `Option` field with `skip_serializing_if`"
        } else {
            "restore the `Display` of its arguments"
        };
        if has_all_arguments && let Some(path) = self.first_rewritten_argument(!old.examples.is_empty()) {
            return Some(format!("`{path}` has changed; {remedy}"));
        }
        for (arguments, before) in &old.examples {
            let Ok(arguments) = serde_json::from_str::<Map<String, Value>>(arguments) else { continue };
            let renamed = arguments.into_iter().map(|(name, value)| (new_name(&name), value)).collect();
            if let Some(after) = self.call.key(kind, renamed)
                && after != *before
            {
                return Some(format!("`{before}` would become `{after}`; {remedy}"));
            }
        }
        None
    }

    /// Returns the path of a value that the two versions encode differently.
    fn first_rewritten_argument(&self, has_examples: bool) -> Option<String> {
        let mut comparison = Comparison::new(self.recorded, self.current);
        comparison.arguments(&self.old.arguments, &self.new.arguments);
        let rewritten = comparison.differences.into_iter().find(|(path, difference)| match difference {
            // The key leaves out arguments at their defaults. For a field, only an example shows that.
            Difference::MissingField(Field { if_missing: IfMissing::Default, .. }) if is_argument(path) => false,
            Difference::MissingField(Field { r#type: Type::Option(_), .. }) => !has_examples,
            Difference::MissingField(_)
            | Difference::ExtraField { .. }
            | Difference::RenamedField
            | Difference::OtherVariantNames => true,
            _ => false,
        });
        rewritten.map(|(path, _)| path)
    }
}

/// The path of a task's result.
const RESULT: &str = "(result)";

type Version<'a> = (&'a Shapes, &'a TaskShape);

fn differences<'a>((writer, written): Version<'a>, (reader, read): Version<'a>) -> Vec<(String, Difference<'a>)> {
    let mut comparison = Comparison::new(writer, reader);
    comparison.arguments(&written.arguments, &read.arguments);
    comparison.types(RESULT, &written.result, &read.result);
    comparison.differences
}

fn is_argument(path: &str) -> bool {
    !path.contains('.')
}

/// Judges a difference when the new version reads. Whatever the previous one accepts may be stored, even if it no
/// longer writes it.
fn for_upgrade(path: &str, difference: &Difference<'_>) -> Option<(Severity, String)> {
    let attribute = if is_argument(path) { "arg" } else { "serde" };
    let problem = match difference {
        Difference::RenamedField
        | Difference::OtherVariantNames
        | Difference::MissingField(Field { if_missing: IfMissing::Default, .. }) => return None,
        Difference::Incomparable { written, read } => {
            let remedy = "check that both versions read each value alike, and that any examples are constant";
            return Some((Severity::Unknown, format!("`{path}` has changed from `{written}` to `{read}`; {remedy}")));
        }

        Difference::OtherType { written, read } => format!(
            "is stored as `{written}`, which the new `{read}` cannot always decode; keep the type, or add a task with \
             a new name"
        ),
        Difference::UnknownVariant(name) => {
            format!(
                "may be stored as the variant `{name}`; keep it, or add `#[serde(alias = {name:?})]` if it was renamed"
            )
        }
        Difference::OtherVariantContent => "is stored in another form; add a new variant instead".into(),
        Difference::MissingField(_) => {
            format!("is missing in stored values; make it an `Option`, or add `#[{attribute}(default)]`")
        }
        Difference::ExtraField { is_denied: false } => {
            "would lose its stored values; keep it, or declare that with the task's option `removed = [..]`".into()
        }
        Difference::ExtraField { is_denied: true } => {
            "is in stored values, which would be rejected; remove `deny_unknown_fields`".into()
        }
        Difference::OtherTag => "is stored with another `#[serde(tag)]`; restore it".into(),
        Difference::MergedField(read) => {
            format!("is stored beside `{read}`, so it cannot be an alias of that; remove the alias")
        }
        Difference::ReplacedField { written, read, is_silent: true } => format!(
            "would lose its stored values; to rename it, first deploy it with `#[{attribute}(alias = {read:?})]`, \
             and then as `{read}` with the alias {written:?}"
        ),
        Difference::ReplacedField { written, read, .. } => {
            format!(
                "would lose its stored values; if it was renamed, add `#[{attribute}(alias = {written:?})]` to `{read}`"
            )
        }
        Difference::LostAlias(alias) => {
            format!("may still be stored as `{alias}`; keep that alias until those values are gone")
        }
        Difference::LostDefault => {
            format!("may be missing in stored values; keep `#[{attribute}(default)]` until they are gone")
        }
    };
    Some((Severity::Breaking, format!("`{path}` {problem}")))
}

/// Judges a difference when the previous version reads.
fn for_rollback(path: &str, difference: &Difference<'_>) -> Option<(Severity, String)> {
    let problem = match difference {
        // An unknown field stops a task until a new worker comes, but it is ignored in a result.
        Difference::ReplacedField { written, read, is_silent: true } if path.starts_with(RESULT) => {
            let text = format!(
                "would run without the value of `{path}`; first deploy it as `{read}` with the alias {written:?}"
            );
            return Some((Severity::Breaking, text));
        }
        // `Deserialize` does not show whether a field is still written. An argument always is.
        Difference::LostDefault if !is_argument(path) => {
            return Some((Severity::Unknown, format!("needs `{path}`; check that it has no `skip_serializing_if`")));
        }
        Difference::ReplacedField { read, .. } => format!("knows `{path}` only as `{read}`"),
        Difference::OtherType { written, read } | Difference::Incomparable { written, read } => {
            format!("reads `{path}` as `{read}`, and cannot decode every `{written}`")
        }
        Difference::UnknownVariant(name) => format!("cannot decode the variant `{name}` of `{path}`"),
        Difference::OtherVariantContent
        | Difference::OtherTag
        | Difference::MergedField(_)
        | Difference::ExtraField { is_denied: true } => format!("rejects `{path}`"),
        Difference::ExtraField { .. } if !path.starts_with(RESULT) => format!("does not run the tasks with `{path}`"),
        Difference::MissingField(Field { if_missing: IfMissing::Error, .. }) => {
            format!("needs `{path}`")
        }
        Difference::MissingField(_)
        | Difference::ExtraField { .. }
        | Difference::RenamedField
        | Difference::OtherVariantNames
        | Difference::LostAlias(_)
        | Difference::LostDefault => return None,
    };
    Some((Severity::PreventsRollback, problem))
}
