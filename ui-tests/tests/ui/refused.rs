//! Compares the compiler's errors for a case of `fail/` with its `.stderr` file.

use std::path::Path;
use std::sync::LazyLock;

use dtq_tests::{run, stdout_of, temp_dir, workspace_dir};
use expect_test::expect_file;

use crate::compiler::{compile, rustc};

/// The major and minor version of the compiler that recorded `fail/rustc/*.stderr`.
const RECORDED_WITH: &str = include_str!("../../fail/rustc/VERSION").trim_ascii();

static IS_SAME_COMPILER: LazyLock<bool> = LazyLock::new(|| {
    let is_same = stdout_of(rustc().arg("--version")).starts_with(&format!("rustc {RECORDED_WITH}."));
    if !is_same {
        eprintln!("note: the wording of the errors in fail/rustc is not compared; that needs Rust {RECORDED_WITH}");
    }
    is_same
});

pub(crate) fn check(case: &Path) {
    let out = temp_dir();
    // With `--verbose`, long types are not moved to a file.
    let flags = ["--emit=metadata", "--color=never", "--diagnostic-width=140", "--verbose", "-Adead_code"];
    let compiled = run(compile(case, out.path()).args(flags));
    assert_eq!(compiled.code, Some(1), "this case must fail with an ordinary error:\n{}", compiled.err);
    assert!(compiled.err.contains("--> fail/"), "no error points to the case:\n{}", compiled.err);
    if !case.starts_with("fail/rustc") || *IS_SAME_COMPILER {
        expect_file![std::path::absolute(case).unwrap().with_extension("stderr")].assert_eq(&normalize(&compiled.err));
    }
}

/// Removes what changes without a change to the case: the summary, lists of implementations, and excerpts from other
/// files. Those of the standard library appear only if its source is installed.
fn normalize(errors: &str) -> String {
    let errors = errors.replace(&format!("{}/", workspace_dir().display()), "");
    let mut lines = Vec::new();
    let mut is_in_other_file = false;
    // The margin is as wide as the longest line number of an error, which may be in another file.
    let mut margin = 0;
    for line in errors.lines().take_while(|line| !line.starts_with("error: aborting due to")) {
        let text = line.trim_start();
        if let Some((arrow @ ("-->" | ":::"), location)) = text.split_once(' ') {
            margin = line.len() - text.len();
            is_in_other_file = !location.starts_with("fail/");
            lines.push(format!("  {arrow} {}", if is_in_other_file { file_of(location) } else { location }));
        } else if line.is_empty() || line.starts_with(char::is_alphabetic) {
            is_in_other_file = false;
            lines.push(line.to_owned());
        } else if line.starts_with("...") {
            if !is_in_other_file {
                lines.push("...".to_owned());
            }
        } else {
            let (number, rest) = line.split_at(margin);
            let is_foreign_excerpt = is_in_other_file && rest.starts_with(" |");
            if !is_foreign_excerpt && !lists_implementations(text) {
                let rest = rest.split(" in the following crates").next().unwrap();
                lines.push(format!("{:>2}{rest}", number.trim()));
            }
        }
    }
    lines.join("\n").trim_end().to_owned() + "\n"
}

/// Returns true for a line that changes with dtq's dependencies, because it names or counts their implementations of a
/// trait.
fn lists_implementations(text: &str) -> bool {
    text.contains("` implements `From<")
        || text.starts_with("- impl From<")
        || (text.starts_with("and ") && text.ends_with(" others"))
}

/// Returns a location without its line and column, and without the folder of the toolchain.
fn file_of(location: &str) -> &str {
    location.rsplit("/library/").next().unwrap().split(':').next().unwrap()
}
