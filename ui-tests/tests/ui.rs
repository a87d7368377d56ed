//! What the macros accept as whole programs, and what they refuse and say. See `../README.md`.

use std::env;
use std::path::Path;
use std::process::Command;

/// The programs are examples, so Cargo builds them with the dependencies of the workspace.
#[test]
fn accepted() {
    let built = env::current_exe().unwrap().parent().unwrap().with_file_name("examples");
    for file in Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").read_dir().unwrap() {
        let program = built.join(file.unwrap().path().file_stem().unwrap());
        let output = Command::new(&program).current_dir(env!("CARGO_TARGET_TMPDIR")).output();
        let output = output.expect("the program is built by `cargo build --workspace --examples`");
        assert!(output.status.success(), "{program:?}: {output:?}");
    }
}

/// trybuild would compile all dependencies twice, first without the last of its flags. This variable overrides both sets
/// of flags. A test cannot safely set a variable, so it runs itself again.
#[test]
fn refused() {
    const VARIABLE: &str = "CARGO_ENCODED_RUSTFLAGS";
    const FLAGS: [&str; 4] = ["--cfg=trybuild", "--verbose", "-Adead_code", "--diagnostic-width=140"];
    let flags = FLAGS.join("\x1f");
    if env::var(VARIABLE).as_ref() == Ok(&flags) {
        return trybuild::TestCases::new().compile_fail("fail/*.rs");
    }
    let filters = env::args().filter(|argument| argument.starts_with("trybuild="));
    let mut again = Command::new(env::current_exe().unwrap());
    again.arg("refused").args(filters).env(VARIABLE, flags);
    assert!(again.status().unwrap().success());
}

/// The page's first column quotes the compiler, so that a search for an error finds it.
#[test]
fn documented_errors_are_the_compiler_s() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/");
    let page = std::fs::read_to_string(format!("{root}../docs/compiler-errors.md")).unwrap();
    let cases = std::fs::read_dir(format!("{root}fail")).unwrap().map(|file| file.unwrap().path());
    let errors = cases.filter(|path| path.extension().is_some_and(|extension| extension == "stderr"));
    let errors: String = errors.map(|path| std::fs::read_to_string(path).unwrap()).collect();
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
    let cases = std::fs::read_to_string(format!("{folder}/main.rs")).unwrap();
    for file in std::fs::read_dir(folder).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        let module = format!("mod {};", name.trim_end_matches(".rs"));
        assert!(name == "main.rs" || cases.contains(&module), "pass/main.rs lacks `{module}`");
    }
}
