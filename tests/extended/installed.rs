//! The tools that `install.sh` installs.

use std::path::PathBuf;
use std::process::Command;

use dtq_tests::workspace_dir;

/// Returns a path in the tools folder, and panics if it does not exist.
pub(crate) fn path(name: &str) -> PathBuf {
    let path = workspace_dir().join("target/test-tools").join(name);
    assert!(path.exists(), "{} is missing: run tests/extended/install.sh", path.display());
    path
}

/// Returns a command for a program in the tools folder.
pub(crate) fn tool(name: &str) -> Command {
    Command::new(path(name))
}

/// Returns a command for Python with one of the installed sets of packages.
pub(crate) fn python(packages: &str) -> Command {
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", path(packages)).env("PYTHONDONTWRITEBYTECODE", "1").env("no_proxy", "*");
    command
}
