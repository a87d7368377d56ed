//! Runs rustc on single files, with the libraries that Cargo has already built for the tests.
//!
//! trybuild would check all dependencies again. ui_test would add 28 crates to the build, and still need this lookup.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use dtq_tests::{cargo, json_lines, stdout_of};

/// The crates that a case may use.
const LIBRARIES: [&str; 3] = ["dtq", "serde", "tokio"];

/// The target folder has several builds of each crate, so Cargo is asked for the current ones.
static LIBRARY_FLAGS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let build = ["test-standard", "--locked", "--test=ui", "--no-run", "--message-format=json"];
    let messages = json_lines(&stdout_of(cargo().args(build)));
    let mut flags = Vec::new();
    for message in &messages {
        let name = message["target"]["name"].as_str().unwrap_or_default();
        for file in message["filenames"].as_array().into_iter().flatten().filter_map(|file| file.as_str()) {
            // Each crate has a folder of its own.
            flags.push(format!("-Ldependency={}", Path::new(file).parent().unwrap().display()));
            if LIBRARIES.contains(&name) && (file.ends_with(".rlib") || file.ends_with(".rmeta")) {
                flags.push(format!("--extern={name}={file}"));
            }
        }
    }
    flags.dedup();
    flags
});

pub(crate) fn rustc() -> Command {
    Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
}

/// Returns a command that compiles a file as the crate `case`, into a folder.
pub(crate) fn compile(file: &Path, out: &Path) -> Command {
    let mut command = rustc();
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    // The compiler then gives the advice for users of Cargo.
    command.env("CARGO_CRATE_NAME", "case");
    command.arg(file).args(["--edition=2024", "--crate-name=case", "--out-dir"]).arg(out).args(&*LIBRARY_FLAGS);
    command
}
