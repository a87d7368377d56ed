//! Programs of other packages. `cargo test` does not always rebuild them, so tests ask Cargo for them.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Mutex, OnceLock};

use serde_json::Value;

use super::stdout_of;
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

/// Builds an example if it is out of date, and returns its path.
pub fn build_example(name: &str) -> String {
    build("--example", name)
}

/// Builds `dtq` or one of the tools if it is out of date, and returns its path.
pub fn build_binary(name: &str) -> String {
    build("--bin", name)
}

fn build(kind: &str, name: &str) -> String {
    static BUILT: Mutex<BTreeMap<String, Arc<OnceLock<String>>>> = Mutex::new(BTreeMap::new());
    let built = BUILT.lock().unwrap().entry(format!("{kind} {name}")).or_default().clone();
    let path = built.get_or_init(|| {
        let messages =
            stdout_of(cargo().args(["build-for-tests", "--message-format=json-render-diagnostics", kind, name]));
        let messages = messages.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let mut artifacts = messages.filter(|message| message["target"]["name"] == name);
        artifacts.find_map(|artifact| artifact["executable"].as_str().map(str::to_owned)).expect("an executable")
    });
    path.clone()
}
