//! Tests that tasks stay compatible with their stored calls.
//!
//! `program.rs` takes a snapshot of the program's tasks, for which `trace.rs` finds the shapes of their types.
//! `changes.rs` compares it with the recorded one, using `values.rs` for the types. `format.rs` defines the file.

mod changes;
mod format;
mod program;
mod trace;
mod values;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::{env, fs};

use changes::Severity;
use format::Snapshot;
use program::Program;

use crate::handler::panics;
use crate::registry::signature::Signature;
use crate::registry::{Registry, RegistryError, linked};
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
/// | `update` | creates or updates the file, unless a change is breaking |
/// | `accept:NAME,..` | the same, and accepts the breaking changes of these tasks |
///
/// The shapes come from `Deserialize`. A type that reveals none, such as an untagged enum or a struct with a flattened
/// field, is marked as `Unchecked` in the file, and each run names it on standard error.
///
/// # Panics
/// Panics if the tasks differ from the file. The message gives the remedy for each change that would strand stored
/// tasks or change a key, and says which of the others prevent a rollback. Also panics if the file cannot be read or
/// written, or if there are no tasks.
#[track_caller]
pub fn assert_snapshot(path: impl AsRef<Path>) {
    assert_snapshot_of(path, |_| true);
}

/// Like [`assert_snapshot`], for the tasks that meet a condition. Use it to leave out tasks that only your tests
/// define.
///
/// ```no_run
/// dtq::testing::assert_snapshot_of("tasks.snapshot.json", |task| !task.name.starts_with("test_"));
/// ```
///
/// # Panics
/// See [`assert_snapshot`].
#[track_caller]
#[allow(clippy::panic, reason = "a test fails by panicking")]
pub fn assert_snapshot_of(path: impl AsRef<Path>, is_included: impl Fn(&TaskDef) -> bool) {
    if let Err(message) = check(path.as_ref(), &is_included) {
        panic!("{}: {message}", path.as_ref().display());
    }
}

fn check(path: &Path, is_included: &dyn Fn(&TaskDef) -> bool) -> Result<(), String> {
    let accepted = accepted_tasks()?;
    let signatures = signatures(is_included).map_err(|error| error.to_string())?;
    // A type may panic on the values that the trace tries.
    panics::install_hook();
    let program = panics::silently(|| Program::of(&signatures));
    if !program.unchecked.is_empty() {
        print(path, &format!("not checked: {}", Vec::from_iter(program.unchecked.clone()).join(", ")));
    }

    let Some(recorded) = read(path)? else {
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
    let mut broken: Vec<_> = changes
        .iter()
        .filter(|change| change.severity == Severity::Breaking)
        .map(|change| change.task.clone())
        .collect();
    broken.dedup();
    match accepted {
        Some(accepted) if broken.iter().all(|task| accepted.contains(task)) => {
            write(path, &program.snapshot, &format!("updated{list}"))
        }
        None if broken.is_empty() => Err(format!(
            "the snapshot is out of date{list}\nThe stored tasks can still run. Run `{VARIABLE}=update cargo test`, and commit the file."
        )),
        _ => Err(format!(
            "the tasks are not compatible with the snapshot{list}\nIf nothing that is stored is affected, run \
             `{VARIABLE}=accept:{} cargo test`, and `tasks --check` before you deploy.",
            broken.join(",")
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
    match Registry::of(linked::tasks().filter(|task| is_included(&task.def))) {
        Ok(registry) => by_name.extend(registry.iter().map(|task| (task.def.name, task.signature()))),
        Err(RegistryError::Empty) if !by_name.is_empty() => {}
        Err(error) => return Err(error),
    }
    Ok(by_name.into_values().collect())
}

fn read(path: &Path) -> Result<Option<Snapshot>, String> {
    match fs::read(path) {
        Ok(json) => serde_json::from_slice(&json)
            .map(Some)
            .map_err(|error| format!("this is not a snapshot ({error}); restore the file from version control")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("the snapshot cannot be read: {error}")),
    }
}

fn write(path: &Path, snapshot: &Snapshot, summary: &str) -> Result<(), String> {
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, serde_json::to_string_pretty(snapshot)? + "\n")
    };
    write().map_err(|error| format!("the snapshot cannot be written: {error}"))?;
    print(path, summary);
    Ok(())
}

/// Unlike the output of `eprintln!`, this is shown for a test that passes.
fn print(path: &Path, text: &str) {
    let _ = writeln!(io::stderr(), "{}: {text}", path.display());
}
