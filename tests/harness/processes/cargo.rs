//! Cargo, and the programs of other packages that tests run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::folders::profile_dir;
use crate::workspace_dir;

/// Returns a Cargo command that runs in the workspace.
pub fn cargo() -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(workspace_dir());
    // Cargo sets these for the running test. Some build scripts watch them, and would cause a rebuild.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the path of an example. Panics if it is missing or out of date.
pub fn example(name: &str) -> String {
    up_to_date(profile_dir().join("examples").join(name))
}

/// Returns the path of `dtq` or of a program of the service example. Panics if it is missing or out of date.
pub fn binary(name: &str) -> String {
    up_to_date(profile_dir().join(name))
}

/// `cargo test` does not build the programs of other packages, so a test could otherwise pass with old code.
fn up_to_date(program: PathBuf) -> String {
    assert!(is_newer_than_its_sources(&program), "{program:?} is missing or out of date: run `cargo build-programs`");
    program.into_os_string().into_string().expect("a path in UTF-8")
}

/// Reads the sources from the dep-info file that Cargo writes next to each program. It has one rule in Makefile syntax.
fn is_newer_than_its_sources(program: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
    let (Some(built), Ok(rule)) = (modified(program), fs::read_to_string(program.with_extension("d"))) else {
        return false;
    };
    // A backslash escapes a space in a path.
    let rule = rule.replace("\\ ", "\0");
    let mut sources = rule.split_whitespace().skip(1).map(|path| PathBuf::from(path.replace('\0', " ")));
    sources.all(|source| modified(&source).is_some_and(|changed| changed <= built))
}
