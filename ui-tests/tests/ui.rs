//! What the macros accept as whole programs, and what they refuse and say. See `../README.md`.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The major and minor version of the compiler that recorded `fail/rustc/*.stderr`.
const RECORDED_WITH: &str = include_str!("../fail/rustc/VERSION").trim_ascii();

fn files(folder: &str, extension: &str) -> Vec<PathBuf> {
    let paths = Path::new(ROOT).join(folder).read_dir().unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<_> = paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect();
    assert!(!files.is_empty(), "{folder} has no .{extension} files");
    files
}

#[test]
fn accepted() {
    for file in files("programs", "rs") {
        let name = file.file_stem().unwrap().to_str().unwrap();
        assert!(include_str!("../Cargo.toml").contains(&format!("programs/{name}.rs")), "add {name} to Cargo.toml");
        let program = Path::new(env!("CARGO_BIN_EXE_main_empty")).with_file_name(name);
        let dir = tempfile::tempdir().unwrap();
        let output = Command::new(&program).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{program:?}: {output:?}");
    }
}

/// Set when `refused` runs itself again: the cases for trybuild, as a glob pattern.
const CASES: &str = "DTQ_UI_CASES";

#[test]
fn refused() {
    if let Ok(cases) = env::var(CASES) {
        return trybuild::TestCases::new().compile_fail(cases);
    }

    let rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into())).arg("--version").output().unwrap();
    if rustc.stdout.starts_with(format!("rustc {RECORDED_WITH}.").as_bytes()) {
        assert!(trybuild("fail/**/*.rs").status().unwrap().success());
    } else {
        assert!(trybuild("fail/*.rs").status().unwrap().success());
        assert_refused_with_any_wording(&files("fail/rustc", "rs"));
    }
}

/// Returns a command that runs trybuild in a new process, because a test cannot safely set its environment variables.
fn trybuild(cases: &str) -> Command {
    // trybuild would compile all dependencies twice, first without the last of these flags.
    const FLAGS: [&str; 4] = ["--cfg=trybuild", "--verbose", "-Adead_code", "--diagnostic-width=140"];
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["refused", "--exact"]).args(env::args().filter(|argument| argument.starts_with("trybuild=")));
    command.env(CASES, cases).env("CARGO_ENCODED_RUSTFLAGS", FLAGS.join("\x1f"));
    // Its project does not inherit the profiles of the workspace.
    command.env("CARGO_PROFILE_DEV_DEBUG", "false");
    command
}

/// Lets trybuild record the errors for copies of the cases. It still fails if one of them compiles.
fn assert_refused_with_any_wording(cases: &[PathBuf]) {
    let copies = tempfile::tempdir().unwrap();
    for case in cases {
        fs::copy(case, copies.path().join(case.file_name().unwrap())).unwrap();
    }
    let output = trybuild(&format!("{}/*.rs", copies.path().display())).env("TRYBUILD", "overwrite").output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr).replace(copies.path().to_str().unwrap(), "fail/rustc");
    let accepted: Vec<_> = log.lines().filter(|line| line.ends_with("... error")).collect();
    assert!(accepted.is_empty(), "these cases must not compile: {accepted:#?}");
    assert!(output.status.success(), "{log}");

    // The test runner would hide the output of `eprintln!`.
    let note =
        format!("note: the wording of the errors in fail/rustc was not compared; that needs Rust {RECORDED_WITH}\n");
    std::io::stderr().write_all(note.as_bytes()).unwrap();
}

#[test]
fn rustc_specific_cases_are_in_their_own_folder() {
    for file in files("fail", "stderr") {
        let errors = fs::read_to_string(&file).unwrap();
        let quotes_rustc = errors.lines().any(|line| line.starts_with("error[") || line.starts_with("warning"));
        assert!(!quotes_rustc, "move {} and its case to fail/rustc", file.display());
    }
}

/// The page's first column quotes the compiler, so that a search for an error finds it.
#[test]
fn documented_errors_are_the_compiler_s() {
    let page = include_str!("../../docs/reference/compiler-errors.md");
    let errors = files("fail", "stderr").into_iter().chain(files("fail/rustc", "stderr"));
    let errors: String = errors.map(|path| fs::read_to_string(path).unwrap()).collect();
    let quoted = page.lines().filter_map(|line| Some(line.strip_prefix("| ``")?.split_once("`` |")?.0.trim()));
    let quoted: Vec<_> = quoted.collect();
    assert!(!quoted.is_empty(), "the table has another form");
    for error in quoted {
        assert!(errors.contains(error), "no case in fail/ shows this error: {error}");
    }
}

/// A file that is no module of `pass/main.rs` would test nothing.
#[test]
fn every_case_is_run() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/pass");
    let cases = fs::read_to_string(format!("{folder}/main.rs")).unwrap();
    for file in fs::read_dir(folder).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        let module = format!("mod {};", name.trim_end_matches(".rs"));
        assert!(name == "main.rs" || cases.contains(&module), "pass/main.rs lacks `{module}`");
    }
}
