//! The runbook quotes the messages that have no remedy of their own, so that a search of the book explains them.
//!
//! Some messages are hard to provoke, so these tests read the string literals of the code instead of running it.

use std::fs;

use dtq_tests::workspace_dir;

#[test]
fn the_runbook_has_the_notes_of_doctor_about_workers() {
    assert_quoted("dtq/crates/dtq-ops/src/diagnostics/doctor.rs", r#"CheckResult::note("workers", ""#);
}

/// `doctor` adds a remedy to these, but a log line does not.
#[test]
fn the_runbook_has_the_errors_of_a_store_that_does_not_work() {
    for start in [r#"#[error("{operation}: "#, r#"#[error("the store at "#] {
        assert_quoted("dtq/crates/dtq-core/src/store/errors.rs", start);
    }
}

/// Asserts that the runbook quotes the text between each `start` in a source file and the end of that string literal.
#[track_caller]
fn assert_quoted(file: &str, start: &str) {
    let read = |file| fs::read_to_string(workspace_dir().join(file)).unwrap();
    let (source, runbook) = (read(file), read("docs/operations/runbook.md"));
    let mut messages: Vec<_> = source.split(start).skip(1).map(|rest| rest.split('"').next().unwrap()).collect();
    assert!(!messages.is_empty(), "no message was found; adapt this test to the code");

    messages.retain(|message| !runbook.lines().any(|line| quotes(line, message)));
    assert!(
        messages.is_empty(),
        "explain these in docs/operations/runbook.md, and quote each on one line: {messages:#?}"
    );
}

/// Returns true if a line has the constant parts of a message in their order. Braces mark the variable parts.
fn quotes(line: &str, message: &str) -> bool {
    let mut constant_parts = message.split(['{', '}']).step_by(2);
    constant_parts.try_fold(line, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}
