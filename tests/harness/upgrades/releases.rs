//! Builds `programs/e2e_upgrade` with the dtq of another commit, and records the stores that it fills.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::site::{FILLED, PRODUCED};
use super::{Kind, Site};
use crate::{cargo, stdout_of, workspace_dir};

/// A package in `dtq/crates` joins the workspace of the commit, and so gets the versions in its `Cargo.lock`.
const MANIFEST: &str = r#"
[package]
name = "e2e_upgrade"
edition.workspace = true

[dependencies]
anyhow.workspace = true
dtq = { workspace = true, default-features = true, features = ["anyhow", "encryption", "outbox", "postgres"] }
serde.workspace = true
sqlx.workspace = true
tokio.workspace = true
"#;

pub(super) fn recordings() -> PathBuf {
    workspace_dir().join("tests/standard/upgrades/recorded")
}

/// Returns the commits whose stores are recorded.
pub fn recorded_commits() -> Vec<String> {
    let folders = fs::read_dir(recordings()).unwrap();
    let mut commits = Vec::from_iter(folders.map(|folder| folder.unwrap().file_name().into_string().unwrap()));
    commits.sort();
    assert!(!commits.is_empty());
    commits
}

/// The files of a commit, in `target/releases`.
#[derive(Debug)]
pub struct Release {
    commit: String,
    folder: PathBuf,
}

impl Release {
    /// Unpacks a commit, unless that was done before.
    pub fn of(revision: &str) -> Self {
        let git = |arguments: &[&str]| stdout_of(Command::new("git").current_dir(workspace_dir()).args(arguments));
        let commit = git(&["rev-parse", "--short=8", &format!("{revision}^{{commit}}")]).trim().to_owned();
        let folder = workspace_dir().join("target/releases").join(&commit);
        if !folder.exists() {
            fs::create_dir_all(folder.parent().unwrap()).unwrap();
            let draft = tempfile::TempDir::new_in(folder.parent().unwrap()).unwrap();
            let archive = draft.path().join("commit.tar");
            git(&["archive", "--output", archive.to_str().unwrap(), &commit]);
            stdout_of(Command::new("tar").current_dir(&draft).arg("-xf").arg(archive));
            assert!(fs::rename(&draft, &folder).is_ok() || folder.exists());
        }
        Self { commit, folder }
    }

    /// Builds today's `e2e_upgrade` with its dtq, and returns the path of the program.
    pub fn build(&self) -> PathBuf {
        let package = self.folder.join("dtq/crates/e2e_upgrade");
        fs::create_dir_all(package.join("src")).unwrap();
        fs::write(package.join("Cargo.toml"), MANIFEST).unwrap();
        let has_inline_steps = self.folder.join("docs/guide/inline-steps.md").exists();
        let has_once_scopes =
            fs::read_to_string(self.folder.join("CHANGELOG.md")).is_ok_and(|log| log.contains("once_shared"));
        for source in fs::read_dir(workspace_dir().join("tests/programs/e2e_upgrade")).unwrap().map(Result::unwrap) {
            let code = fs::read_to_string(source.path()).unwrap();
            let code = if has_inline_steps { code } else { code.replace("task(inline, ", "task(") };
            let code = if has_once_scopes { code } else { code.replace("once_shared", "once") };
            fs::write(package.join("src").join(source.file_name()), code).unwrap();
        }

        let mut build = cargo();
        build.current_dir(&self.folder).env_remove("RUSTC_WORKSPACE_WRAPPER").env("CARGO_INCREMENTAL", "0");
        // Cargo would take the crates of two commits for the same ones if they shared a target folder.
        stdout_of(build.args(["build", "--profile=test", "--package=e2e_upgrade", "--target-dir=target"]));
        self.folder.join("target/debug/e2e_upgrade")
    }

    /// Fills each store, and saves it for the tests. Returns the folder of the recordings.
    pub async fn record(&self) -> PathBuf {
        let (program, folder) = (self.build(), recordings().join(&self.commit));
        for kind in Kind::ALL {
            let site = Site::empty(kind);
            site.set_clock(FILLED);
            site.set_up(&program);
            let worker = site.start(&program, Some("fill"));
            worker.logs("the store is filled", 1).await;
            worker.kill();

            site.set_clock(PRODUCED);
            site.run(&program, "produce");
            site.save(&folder);
            // After the dump, because Postgres applies the requests of transactions when it is read.
            fs::write(kind.file(&folder, "described.txt"), site.run(&program, "describe")).unwrap();
        }
        folder
    }
}
