//! Compares a recorded snapshot with the program, and words what the changes mean for a deployment.

use std::collections::BTreeSet;
use std::fmt;

use super::format::{Field, IfMissing, Key, KeyKind, Snapshot, TaskShape, Type, field};
use super::program::{Program, SampleCall};
use super::values::{Comparison, Difference};
use crate::task::keys::{self, ALL_ARGUMENTS};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// The new version cannot read what is stored, or builds other keys.
    Breaking,
    /// The previous version cannot read what the new one stores.
    PreventsRollback,
    Compatible,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Change {
    pub(super) verdict: Verdict,
    pub(super) task: String,
    text: String,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::Breaking => "breaking",
            Verdict::PreventsRollback => "prevents a rollback",
            Verdict::Compatible => "compatible",
        };
        write!(f, "{verdict}: {}: {}", self.task, self.text)
    }
}

/// Returns the changes, the most serious first.
pub(super) fn between(recorded: &Snapshot, program: &Program) -> BTreeSet<Change> {
    let current = &program.snapshot;
    let mut changes = BTreeSet::new();
    for (old_name, old) in &recorded.tasks {
        let Some((name, new)) = current.task(old_name) else {
            let text = format!("no function runs its stored tasks; if it was renamed, add `aliases = [{old_name:?}]`");
            changes.insert(Change { verdict: Verdict::Breaking, task: old_name.clone(), text });
            continue;
        };
        let call = &program.sample_calls[name];
        changes.extend(TaskComparison { recorded, current, name, old, new, call, changes: Vec::new() }.run());
    }
    for (name, task) in current.tasks.iter().filter(|(name, _)| recorded.task(name).is_none()) {
        // A worker runs such a task under an alias that it knows.
        let runs_under_alias =
            task.has_key_or_order() && task.aliases.iter().any(|alias| recorded.task(alias).is_some());
        if !runs_under_alias {
            let text = "the previous version does not know this name, and leaves these tasks in their queue".into();
            changes.insert(Change { verdict: Verdict::PreventsRollback, task: name.clone(), text });
        }
    }
    changes
}

struct TaskComparison<'a> {
    recorded: &'a Snapshot,
    current: &'a Snapshot,
    name: &'a str,
    old: &'a TaskShape,
    new: &'a TaskShape,
    call: &'a SampleCall,
    changes: Vec<Change>,
}

impl TaskComparison<'_> {
    fn add(&mut self, verdict: Verdict, text: impl Into<String>) {
        self.changes.push(Change { verdict, task: self.name.to_owned(), text: text.into() });
    }

    fn run(mut self) -> Vec<Change> {
        self.options();
        for (kind, key) in &self.old.keys {
            if let Some(change) = self.key_change(*kind, key) {
                self.add(
                    Verdict::Breaking,
                    format!("new calls would not match the {kind} of stored tasks, because {change}"),
                );
            }
        }
        for (path, difference) in differences((self.recorded, self.old), (self.current, self.new)) {
            if let Some((verdict, text)) = for_upgrade(&path, &difference) {
                self.add(verdict, text);
            }
        }
        // A rollback matters only once the change can be deployed.
        if self.changes.iter().all(|change| change.verdict != Verdict::Breaking) {
            for (path, difference) in differences((self.current, self.new), (self.recorded, self.old)) {
                if let Some(text) = for_rollback(&path, &difference) {
                    self.add(Verdict::PreventsRollback, format!("the previous version {text}"));
                }
            }
        }
        if self.changes.is_empty() && self.old != self.new {
            self.add(Verdict::Compatible, "its definition has changed");
        }
        self.changes
    }

    fn options(&mut self) {
        let Self { old, new, recorded, current, .. } = *self;
        for alias in old.aliases.iter().filter(|alias| current.task(alias).is_none()) {
            self.add(
                Verdict::Breaking,
                format!("tasks or keys may still be stored under the alias {alias:?}; keep it until they are gone"),
            );
        }
        if old.workflow && !new.workflow {
            self.add(
                Verdict::Breaking,
                "its unfinished workflows would start over; give the function that is not a workflow a new name",
            );
        } else if new.workflow && !old.workflow {
            self.add(Verdict::PreventsRollback, "the previous version would start its workflows over");
        }
        if old.ordered && !new.ordered {
            self.add(Verdict::Breaking, "new tasks would overtake the stored ones of their group; keep `ordered`");
        }

        let queue = &old.queue;
        if *queue == new.queue {
            return;
        }
        if old.has_key_or_order() {
            self.add(
                Verdict::Breaking,
                format!("keys and ordered groups apply within one queue; keep `queue = {queue:?}`"),
            );
        } else if !current.has_queue(queue) {
            self.add(
                Verdict::Breaking,
                format!("workers would no longer serve the queue {queue:?}; list it in `--queues` until it is empty"),
            );
        } else if !recorded.has_queue(&new.queue) {
            self.add(
                Verdict::PreventsRollback,
                format!("the previous version does not serve the queue {:?}", new.queue),
            );
        }
    }

    /// Returns why a key has changed, and the remedy.
    fn key_change(&self, kind: KeyKind, old: &Key) -> Option<String> {
        let Some(new) = self.new.keys.get(&kind) else {
            return Some("the option was removed or has another mode; restore it".into());
        };
        if old.template == ALL_ARGUMENTS {
            if new.template != ALL_ARGUMENTS {
                return Some("it consisted of all arguments; remove the template".into());
            }
            let path = self.first_rewritten_argument()?;
            return Some(format!(
                "it consists of all arguments, and `{path}` changes them; only a new `Option` argument keeps it"
            ));
        }

        let new_name = |name: &str| field(&self.new.arguments, name).map_or(name, |(own, _)| own).to_owned();
        let texts = |key: &Key| Vec::from_iter(key.template.split(['{', '}']).step_by(2).map(str::to_owned));
        if texts(old) != texts(new) || keys::names_in(&old.template).map(new_name).ne(keys::names_in(&new.template)) {
            return Some(format!("its template was {:?}; restore it", old.template));
        }

        let mut call = self.call.clone();
        call.arguments.extend(old.example_arguments.iter().map(|(name, value)| (new_name(name), value.clone())));
        let (before, after) = (old.example.as_ref()?, call.key(kind)?);
        (*before != after).then(|| format!("{before:?} would become {after:?}; restore the `Display` of its arguments"))
    }

    /// Returns the path of a value that the two versions encode differently.
    fn first_rewritten_argument(&self) -> Option<String> {
        let mut comparison = Comparison::new(self.recorded, self.current);
        comparison.fields("", &self.old.arguments, &self.new.arguments, false);
        let rewritten = comparison.differences.into_iter().find(|(path, difference)| match difference {
            // The key leaves out arguments that are `None`.
            Difference::MissingField(Field { r#type: Type::Option(_), .. }) => !is_argument(path),
            Difference::MissingField(_)
            | Difference::ExtraField { .. }
            | Difference::RenamedField
            | Difference::OtherVariantNames => true,
            _ => false,
        });
        rewritten.map(|(path, _)| path)
    }
}

type Version<'a> = (&'a Snapshot, &'a TaskShape);

fn differences<'a>((writer, written): Version<'a>, (reader, read): Version<'a>) -> Vec<(String, Difference<'a>)> {
    let mut comparison = Comparison::new(writer, reader);
    comparison.fields("", &written.arguments, &read.arguments, false);
    comparison.types("(result)", &written.result, &read.result);
    comparison.differences
}

fn is_argument(path: &str) -> bool {
    !path.contains('.')
}

/// Judges a difference when the new version reads. Whatever the previous one accepts may be stored, even if it no longer writes it.
fn for_upgrade(path: &str, difference: &Difference<'_>) -> Option<(Verdict, String)> {
    let attribute = if is_argument(path) { "arg" } else { "serde" };
    let problem = match difference {
        Difference::RenamedField | Difference::OtherVariantNames => return None,
        Difference::MissingField(Field { if_missing: IfMissing::Default, .. }) => {
            return Some((Verdict::Compatible, format!("`{path}` is new; the previous version does not use it")));
        }
        Difference::ExtraField { is_denied: false } => {
            return Some((Verdict::Compatible, format!("`{path}` was removed; its stored values are ignored")));
        }

        Difference::OtherType { written, read } => {
            format!(
                "is stored as `{written}`, which the new `{read}` cannot always decode; keep the type, or add a task with a new name"
            )
        }
        Difference::Incomparable { written, read } => {
            format!(
                "has changed from `{written}` to `{read}`, which cannot be compared; check that it decodes the stored values"
            )
        }
        Difference::UnknownVariant(name) => {
            format!(
                "may be stored as the variant `{name}`; keep it, or add `#[serde(alias = {name:?})]` if it was renamed"
            )
        }
        Difference::OtherVariantContent => "is stored in another form; add a new variant instead".into(),
        Difference::MissingField(Field { if_missing: IfMissing::Unchecked, .. }) => {
            "is missing in stored values; make it an `Option`, or check that it has `#[serde(default)]`".into()
        }
        Difference::MissingField(_) => {
            format!("is missing in stored values; make it an `Option`, or add `#[{attribute}(default)]`")
        }
        Difference::ExtraField { is_denied: true } => {
            "is in stored values, which would be rejected; remove `deny_unknown_fields`".into()
        }
        Difference::ReplacedField { written, read } => {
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
    Some((Verdict::Breaking, format!("`{path}` {problem}")))
}

/// Returns what goes wrong when the previous version reads.
fn for_rollback(path: &str, difference: &Difference<'_>) -> Option<String> {
    match difference {
        Difference::OtherType { written, read } | Difference::Incomparable { written, read } => {
            Some(format!("reads `{path}` as `{read}`, and cannot decode every `{written}`"))
        }
        Difference::UnknownVariant(name) => Some(format!("cannot decode the variant `{name}` of `{path}`")),
        Difference::OtherVariantContent | Difference::ExtraField { is_denied: true } => {
            Some(format!("rejects `{path}`"))
        }
        Difference::MissingField(Field { if_missing: IfMissing::Error | IfMissing::Unchecked, .. }) => {
            Some(format!("needs `{path}`"))
        }
        Difference::ReplacedField { read, .. } => Some(format!("knows `{path}` only as `{read}`")),
        Difference::MissingField(_)
        | Difference::ExtraField { .. }
        | Difference::RenamedField
        | Difference::OtherVariantNames
        | Difference::LostAlias(_)
        | Difference::LostDefault => None,
    }
}
