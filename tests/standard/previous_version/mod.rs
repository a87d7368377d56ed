//! This version of dtq and the previous one on one store. docs/reference/stability.md has the rule that these tests
//! check.
//!
//! The previous version is not built. `recorded/` has what it did in the steps of `scenario.rs`: its Lua library, its
//! Redis commands, and its SQLite file. The store's clock stands still during a step, so ids and times repeat exactly.
//!
//! The first release creates `recorded/`. Until then, each test records the current version and replays that, which
//! checks the recorder and that the scenario repeats exactly.
//!
//! Record at each release, on the released commit. Once there is a recording, the calls of the scenario may change only
//! then.
//!
//! ```text
//! cargo test-standard previous_version -- --ignored
//! ```

mod redis;
mod scenario;
mod sqlite;

use std::fs;
use std::path::{Path, PathBuf};

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("standard/previous_version/recorded")
}

/// Returns these files of the last release. Before the first release, it returns what `record` produces.
async fn recording<const N: usize>(files: [&str; N], record: impl AsyncFnOnce() -> [String; N]) -> [String; N] {
    if folder().exists() {
        files.map(|file| fs::read_to_string(folder().join(file)).expect(file))
    } else {
        record().await
    }
}

/// Replaces these files of the last release.
fn save<const N: usize>(files: [&str; N], texts: [String; N]) {
    fs::create_dir_all(folder()).unwrap();
    for (file, text) in files.into_iter().zip(texts) {
        fs::write(folder().join(file), text).unwrap();
    }
}
