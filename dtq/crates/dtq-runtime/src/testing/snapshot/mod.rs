//! Tests that tasks stay compatible with their stored calls.
//!
//! `program.rs` takes a snapshot of the program's tasks, for which `trace.rs` finds the shapes of their types.
//! `changes.rs` compares it with the recorded one, using `values.rs` for the types. `format.rs` defines the file.

mod buffered;
mod changes;
mod format;
mod position;
mod program;
mod samples;
mod trace;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::{env, fs};

use format::Shapes;
use program::Program;
use serde::Serialize;
use serde_json::Value;

use super::print;
use crate::handler::panics;
use crate::registry::signature::Signature;
use crate::registry::{Registry, RegistryError, linked};
use crate::secret::{self, KEY_RING, KeyRing};
use crate::task::definition::TaskDef;

const VARIABLE: &str = "DTQ_SNAPSHOT";

/// Compares the program's tasks with a JSON file in your repository. Needs the `test-util` feature, but no store.
///
/// The file has the names, aliases, queues and keys of all linked tasks and declarations, and the shapes of their
/// arguments and results. `cargo test` resolves a relative path in the folder of the package.
///
/// ```no_run
/// // The whole body of a test:
/// dtq::testing::assert_snapshot("tasks.snapshot.json");
/// ```
///
/// | `DTQ_SNAPSHOT` | Effect |
/// |---|---|
/// | not set | never writes the file |
/// | `update` | creates or updates the file, unless a change is breaking or cannot be judged |
/// | `accept:NAME,..` | the same, and accepts any change of these tasks |
///
/// The shapes come from `Deserialize`, including those of nested types and tagged enums. A type with `untagged`,
/// `other` or `flatten` reveals too little, and one such as an IBAN may reject every value that the test tries. The
/// test then asks for [examples](Snapshot::examples). If the shape is still unknown, or a string or a number has rules
/// of its own, the file records a fingerprint of the values that the type accepts. A change of that fingerprint cannot
/// be judged.
///
/// Removing a task, an alias or a default is always breaking. So is removing an argument or a field, unless the
/// `removed` option declares it.
///
/// # What it does not check
/// - Signals, checkpoints, results of `ctx.once`, options that a call sets, and the code of a workflow.
/// - What a value means, rules that no small change of an example reveals, and whether a type writes what it reads.
/// - A change of a key's `Display` that none of its 32 examples shows.
/// - Inside a tagged enum or a flattened struct, an alias that the snapshot never saw as a field.
///
/// # Panics
/// Panics if the tasks differ from the file. The message gives the remedy for each change that would strand stored
/// tasks or change a key, and says which of the others prevent a rollback. Also panics if a type needs examples, if the
/// file cannot be read or written, or if there are no tasks.
#[track_caller]
pub fn assert_snapshot(path: impl AsRef<Path>) {
    Snapshot::new().assert(path);
}

/// [`assert_snapshot`] with options.
///
/// ```no_run
/// #[derive(serde::Serialize, serde::Deserialize)]
/// #[serde(untagged)]
/// enum Recipient {
///     User(u64),
///     Address { email: String },
/// }
///
/// dtq::testing::Snapshot::new()
///     .only(|task| !task.name.starts_with("test_"))
///     .examples("Recipient", [Recipient::User(7), Recipient::Address { email: "a@example.org".into() }])
///     .assert("tasks.snapshot.json");
/// ```
#[derive(Default)]
#[must_use = "call `assert` with the path of the file"]
pub struct Snapshot {
    conditions: Vec<Condition>,
    examples: Vec<(String, Value)>,
}

type Condition = Box<dyn Fn(&TaskDef) -> bool>;

#[allow(clippy::panic, reason = "a test fails by panicking")]
impl Snapshot {
    /// Includes all linked tasks and declarations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Keeps the tasks that meet a condition. Use it to leave out tasks that only your tests define.
    pub fn only(mut self, condition: impl Fn(&TaskDef) -> bool + 'static) -> Self {
        self.conditions.push(Box::new(condition));
        self
    }

    /// Gives values of a type that does not reveal its shape, such as an untagged enum or a struct with a flattened
    /// field. `name` is the one that the failing test asks for.
    ///
    /// Give each variant, set every optional field, and leave no list empty. The values must be the same in each run.
    ///
    /// # Panics
    /// Panics if JSON cannot represent a value.
    #[track_caller]
    pub fn examples(mut self, name: &str, values: impl IntoIterator<Item = impl Serialize>) -> Self {
        for value in values {
            match KEY_RING.sync_scope(KeyRing::unencrypted(), || plain_json(&value)) {
                Ok(json) => self.examples.push((name.to_owned(), json)),
                Err(error) => panic!("an example of `{name}` cannot be encoded: {error}"),
            }
        }
        self
    }

    /// Compares the tasks with a file.
    ///
    /// # Panics
    /// See [`assert_snapshot`].
    #[track_caller]
    pub fn assert(self, path: impl AsRef<Path>) {
        if let Err(message) = check(path.as_ref(), &self) {
            panic!("{}: {message}", path.as_ref().display());
        }
    }
}

dtq_core::impl_debug!(Snapshot { .. });

/// Encodes a value with its secrets as plain values.
fn plain_json(value: &impl Serialize) -> Result<Value, Box<dyn std::error::Error>> {
    Ok(serde_json::from_slice(&secret::reveal(&serde_json::to_vec(value)?)?)?)
}

fn check(path: &Path, Snapshot { conditions, examples }: &Snapshot) -> Result<(), String> {
    let accepted = accepted_tasks()?;
    let is_included = |task: &TaskDef| conditions.iter().all(|condition| condition(task));
    let signatures = signatures(&is_included).map_err(|error| error.to_string())?;
    let recorded = read(path)?;
    // A type may panic on the values that the trace tries.
    panics::install_hook();
    let program = panics::silently(|| Program::of(&signatures, examples, recorded.as_ref()));
    if !program.gaps.is_empty() {
        return Err(format!(
            "the test cannot judge changes to these types:\n  {}\nAdd these calls to `Snapshot::new().assert(path)`. \
             Give a valid value of each variant, with every optional field set and no empty list.",
            Vec::from_iter(program.gaps).join("\n  ")
        ));
    }

    let Some(recorded) = recorded else {
        return match accepted {
            Some(_) => write(path, &program.snapshot, "created"),
            None => {
                Err(format!("the snapshot does not exist; run `{VARIABLE}=update cargo test`, and commit the file"))
            }
        };
    };
    if recorded == program.snapshot {
        return Ok(());
    }

    let changes = changes::between(&recorded, &program);
    let list: String = changes.iter().flat_map(|change| ["\n  ".to_owned(), change.to_string()]).collect();
    let serious = changes.iter().filter(|change| change.severity.needs_acceptance());
    let broken: BTreeSet<_> = serious.map(|change| change.task.clone()).collect();
    match accepted {
        Some(accepted) if broken.iter().all(|task| accepted.contains(task)) => {
            write(path, &program.snapshot, &format!("updated{list}"))
        }
        None if broken.is_empty() => Err(format!(
            "the snapshot is out of date{list}\nThe stored tasks can still run. Run `{VARIABLE}=update cargo \
             test`, and commit the file."
        )),
        _ => Err(format!(
            "the tasks are not compatible with the snapshot{list}\nIf nothing that is stored is affected, run \
             `{VARIABLE}=accept:{} cargo test`, and `tasks --check` before you deploy.",
            Vec::from_iter(broken).join(",")
        )),
    }
}

/// Returns the tasks whose breaking changes may be written, or `None` if the file must not be written at all.
fn accepted_tasks() -> Result<Option<Vec<String>>, String> {
    let setting = env::var(VARIABLE).unwrap_or_default();
    match (&*setting, setting.strip_prefix("accept:")) {
        ("", _) => Ok(None),
        ("update", _) => Ok(Some(Vec::new())),
        (_, Some(names)) => Ok(Some(names.split(',').map(str::to_owned).collect())),
        _ => Err(format!("{VARIABLE} is {setting:?}; set it to `update`, or to `accept:` and a list of task names")),
    }
}

/// Returns the selected tasks in the order of their names. An implementation replaces its declaration.
fn signatures(is_included: &dyn Fn(&TaskDef) -> bool) -> Result<Vec<Signature>, RegistryError> {
    let declarations = linked::declarations().filter(|declared| is_included(&declared.def));
    let mut by_name: BTreeMap<_, _> = declarations.map(|declared| (declared.def.name, *declared)).collect();
    match Registry::of(linked::tasks().copied().filter(|task| is_included(&task.def))) {
        Ok(registry) => by_name.extend(registry.iter().map(|task| (task.def.name, task.signature()))),
        Err(RegistryError::Empty) if !by_name.is_empty() => {}
        Err(error) => return Err(error),
    }
    Ok(by_name.into_values().collect())
}

fn read(path: &Path) -> Result<Option<Shapes>, String> {
    match fs::read(path) {
        Ok(json) => serde_json::from_slice(&json)
            .map(Some)
            .map_err(|error| format!("this is not a snapshot ({error}); restore the file from version control")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("the snapshot cannot be read: {error}")),
    }
}

fn write(path: &Path, snapshot: &Shapes, summary: &str) -> Result<(), String> {
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, serde_json::to_string_pretty(snapshot)? + "\n")
    };
    write().map_err(|error| format!("the snapshot cannot be written: {error}"))?;
    print(path.display(), summary);
    Ok(())
}
