//! Crates as users write them (`fixtures/`), built by Cargo with only their own dependencies.

mod actix;
mod drivers;
mod error_reports;
mod loco;
mod sqlite_versions;
mod telemetry;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use dtq_tests::{RedisServer, cargo, stdout_of, workspace_dir};
use walkdir::WalkDir;

/// Runs Cargo on the fixtures, one build at a time, because they share a target folder.
struct Fixtures {
    root: PathBuf,
}

static FIXTURES: LazyLock<Mutex<Fixtures>> = LazyLock::new(|| Mutex::new(Fixtures::lay_out()));

/// The fixtures, for one test at a time.
fn fixtures() -> MutexGuard<'static, Fixtures> {
    FIXTURES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A release build that removes unused code.
const SMALLEST: [&str; 8] = [
    "--config",
    "profile.release.lto = true",
    "--config",
    "profile.release.codegen-units = 1",
    "--config",
    "profile.release.opt-level = \"z\"",
    "--config",
    "profile.release.strip = true",
];

/// A release build in which the linker selects the code. Only the fixtures are optimised, to save time.
const PLAIN: [&str; 2] = ["--config", "profile.release.package.\"*\".opt-level = 0"];

impl Fixtures {
    /// Copies them next to the build, with the lock file of the workspace. So they use the same versions, and nothing
    /// is written into the sources. They use dtq as it is published: the files of its packages and no others.
    fn lay_out() -> Self {
        let workspace = workspace_dir();
        let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("fixtures");
        copy(&workspace.join("tests/extended/packaging/fixtures"), &root);
        write(&root.join("Cargo.lock"), &fs::read_to_string(workspace.join("Cargo.lock")).unwrap());
        stdout_of(cargo().args(["fetch", "--locked"]));
        let fixtures = Self { root };
        fixtures.package(workspace);
        fixtures
    }

    /// Makes the packages of dtq, and unpacks each into a folder with its name.
    fn package(&self, workspace: &Path) {
        let packages = target_dir().join("package");
        if packages.exists() {
            fs::remove_dir_all(&packages).unwrap();
        }
        let manifest = workspace.join("Cargo.toml");
        let crates = [
            "dtq",
            "dtq-core",
            "dtq-macros",
            "dtq-ops",
            "dtq-postgres",
            "dtq-redis",
            "dtq-runtime",
            "dtq-sqlite",
            "dtq-syntax",
        ]
        .map(|name| ["-p", name]);
        let options = ["--no-verify", "--allow-dirty", "--manifest-path", manifest.to_str().unwrap()];
        self.cargo("package", &[crates.as_flattened(), &options].concat());
        for package in fs::read_dir(&packages).unwrap() {
            let package = package.unwrap().path();
            if package.extension().is_none_or(|extension| extension != "crate") {
                continue;
            }
            let mut unpack = Command::new("tar");
            assert!(unpack.current_dir(&packages).arg("-xzf").arg(&package).status().unwrap().success(), "{package:?}");
            // The folder is named after the version, too.
            let folder = package.with_extension("");
            let (name, _) = folder.file_name().unwrap().to_str().unwrap().rsplit_once('-').unwrap();
            copy(&folder, &self.root.join(name));
            remove_stale_files(&folder, &self.root.join(name));
        }
    }

    /// Builds these packages in release.
    fn build(&self, profile: &[&str], packages: &[&str]) {
        self.cargo("build", &[&["--release"], profile, packages].concat());
    }

    /// Runs Cargo, which must succeed.
    fn cargo(&self, verb: &str, arguments: &[&str]) {
        stdout_of(cargo_in(&self.root).args([verb, "--offline"]).args(arguments));
    }

    /// The output of a program from the release build.
    fn prints(&self, program: &str) -> String {
        stdout_of(&mut Command::new(target_dir().join("release").join(program)))
    }
}

/// Returns the target folder of all builds in this module. It is separate, so that they do not lock the workspace's.
fn target_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("packaging")
}

fn cargo_in(folder: &Path) -> Command {
    let mut command = cargo();
    command.current_dir(folder).env("CARGO_TARGET_DIR", target_dir()).env("CARGO_INCREMENTAL", "0");
    command
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            write(&target, &fs::read_to_string(entry.path()).unwrap());
        }
    }
}

/// Deletes the files of an earlier copy that the original no longer has.
fn remove_stale_files(original: &Path, copy: &Path) {
    for entry in WalkDir::new(copy).into_iter().map(Result::unwrap).filter(|entry| entry.file_type().is_file()) {
        if !original.join(entry.path().strip_prefix(copy).unwrap()).exists() {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

/// Writes a file only if it differs, because Cargo rebuilds changed files.
fn write(file: &Path, text: &str) {
    if fs::read_to_string(file).ok().as_deref() != Some(text) {
        fs::write(file, text).unwrap();
    }
}

/// The tasks of the program and of the library that it names, without those of the library that it does not name.
const FOUND: &str = "deep_in_library\nin_library\nin_program\n";

#[test]
fn a_subscriber_without_its_feature_is_one_error_that_names_the_feature() {
    let fixtures = fixtures();
    let output = cargo_in(&fixtures.root).args(["check", "--offline", "-p", "no-subscribers"]).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        errors.contains("requires dtq's `subscribers` feature") && errors.contains("due to 1 previous error"),
        "{errors}"
    );
}

#[test]
fn tasks_of_libraries_are_found_in_the_smallest_release_build() {
    let fixtures = fixtures();
    for packages in [&["-p", "found"][..], &["-p", "found", "--features", "linkme"]] {
        fixtures.build(&SMALLEST, packages);
        assert_eq!(fixtures.prints("found"), FOUND, "{packages:?}");
    }
}

/// This also shows that tasks of libraries are found without LTO.
#[test]
fn two_crates_with_tasks_of_one_name_are_refused_naming_both_places() {
    let fixtures = fixtures();
    fixtures.build(&PLAIN, &["-p", "twins"]);
    let refusal = fixtures.prints("twins");
    let places = ["twin-a/src/lib.rs:4:", "twin-b/src/lib.rs:5:"];
    for words in ["two tasks are named \"sync\"", "#[dtq::task(name = \"..\")]"].iter().chain(&places) {
        assert!(refusal.contains(words), "{words:?} is not in {refusal}");
    }
}

/// The fixtures `renamed`, `alone-2021`, `alone-2024` and `strict`. With `linkme`, the generated code differs.
#[test]
fn dtq_may_be_renamed_or_the_only_dependency_and_generated_code_passes_the_strictest_lints() {
    let fixtures = fixtures();
    for features in [&[][..], &["--features", "found/linkme"]] {
        fixtures.cargo(
            "clippy",
            &[&["--workspace", "--exclude", "no-subscribers"], features, &["--", "-D", "warnings"]].concat(),
        );
    }
}

#[test]
fn a_task_runs_when_a_store_is_the_only_feature() {
    let fixtures = fixtures();
    let server = RedisServer::start();
    for (feature, url) in [("dtq/sqlite", "sqlite:tasks.db"), ("dtq/redis", &server.url())] {
        fixtures.cargo("build", &["-p", "one-store", "--features", feature]);
        let mut program = Command::new(target_dir().join("debug/one-store"));
        assert_eq!(stdout_of(program.env("DTQ_URL", url)), "42\n", "{feature}");
    }
}
