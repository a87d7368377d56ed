//! What the macros accept as whole programs, and what they refuse and say. See `ui-tests/README.md`.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod code_size;
mod compiler;
mod refused;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    let mut tests = vec![
        test("accepted", accepted),
        test("rustc_specific_cases_are_in_their_own_folder", rustc_specific_cases_are_in_their_own_folder),
        test("documented_errors_are_the_compiler_s", documented_errors_are_the_compiler_s),
        test("every_case_is_run", every_case_is_run),
    ];
    for case in [files("fail", "rs"), files("fail/rustc", "rs")].concat() {
        tests.push(test(&case.display().to_string(), move || refused::check(&case)));
    }
    for case in code_size::CASES {
        tests.push(test(&format!("code_size::{}", case.name), move || case.check()));
    }
    libtest_mimic::run(&Arguments::from_args(), tests).exit_code()
}

fn test(name: &str, check: impl FnOnce() + Send + 'static) -> Trial {
    Trial::test(name, || {
        check();
        Ok(())
    })
}

/// The paths are relative to the package, in which Cargo runs its tests.
fn files(folder: &str, extension: &str) -> Vec<PathBuf> {
    let paths = Path::new(folder).read_dir().unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<_> = paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect();
    assert!(!files.is_empty(), "{folder} has no .{extension} files");
    files
}

fn accepted() {
    for file in files("programs", "rs") {
        let name = file.file_stem().unwrap().to_str().unwrap();
        assert!(include_str!("../../Cargo.toml").contains(&format!("programs/{name}.rs")), "add {name} to Cargo.toml");
        let program = Path::new(env!("CARGO_BIN_EXE_main_with_app")).with_file_name(name);
        let dir = dtq_tests::temp_dir();
        let output = Command::new(&program).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{program:?}: {output:?}");
    }
}

fn rustc_specific_cases_are_in_their_own_folder() {
    for file in files("fail", "stderr") {
        let errors = fs::read_to_string(&file).unwrap();
        let quotes_rustc = errors.lines().any(|line| line.starts_with("error[") || line.starts_with("warning"));
        assert!(!quotes_rustc, "move {} and its case to fail/rustc", file.display());
    }
}

/// The page's first column quotes the compiler, so that a search for an error finds it.
fn documented_errors_are_the_compiler_s() {
    let page = include_str!("../../../docs/reference/compiler-errors.md");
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
fn every_case_is_run() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/pass");
    let cases = fs::read_to_string(format!("{folder}/main.rs")).unwrap();
    for file in fs::read_dir(folder).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        let module = format!("mod {};", name.trim_end_matches(".rs"));
        assert!(name == "main.rs" || cases.contains(&module), "pass/main.rs lacks `{module}`");
    }
}
