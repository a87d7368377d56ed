//! The runbook quotes every message of `doctor`, so that a search of the book finds its explanation.
//!
//! Some messages are hard to provoke, so these tests read the string literals of the checks instead of running them.

use std::fs;
use std::path::Path;

use dtq_tests::workspace_dir;

const DIAGNOSTICS: &str = "dtq/crates/dtq-ops/src/diagnostics";

#[test]
fn the_runbook_has_the_headline_of_every_finding() {
    let mut found = Vec::new();
    for entry in fs::read_dir(workspace_dir().join(DIAGNOSTICS)).unwrap() {
        let path = entry.unwrap().path();
        // `incompatible_tasks.rs` belongs to `tasks --check`.
        if path.is_file() && !path.ends_with("incompatible_tasks.rs") {
            found.extend(literals(path));
        }
    }
    assert_quoted(found, |literal| {
        let is_sentence = literal.text.ends_with('.');
        let is_passed_as_headline = literal.follows(&["Kind::", "headline ="]);
        let is_counted_noun = literal.follows(&["count(", "count_are(", "left(", "have("]);
        let is_fact_or_remedy = literal.follows(&[".fact(", "=>"]);
        is_sentence || ((is_passed_as_headline || is_counted_noun) && !is_fact_or_remedy)
    });
}

#[test]
fn the_runbook_has_the_other_lines_of_doctor() {
    assert_quoted(literals(format!("{DIAGNOSTICS}/doctor.rs")), |literal| literal.text.contains(' '));
}

#[test]
fn the_runbook_has_the_errors_of_a_store_that_does_not_work() {
    let errors = literals("dtq/crates/dtq-core/src/store/errors.rs");
    assert_quoted(errors, |literal| literal.text.contains("the store at"));
}

#[test]
fn the_runbook_has_the_warnings_of_sqlite() {
    assert_quoted(literals("dtq/crates/dtq-sqlite/src/database/mod.rs"), |literal| literal.follows(&["_WARNING"]));
}

#[test]
fn the_runbook_has_the_warnings_of_redis() {
    assert_quoted(literals("dtq/crates/dtq-redis/src/operations/probe.rs"), |literal| {
        literal.follows(&["let danger"]) || literal.code_before.ends_with("StoreWarning::new(")
    });
}

#[test]
fn the_runbook_has_the_warnings_of_postgres() {
    for file in ["functions/probe.sql", "shadowing.sql"] {
        // The first column of each check is its message.
        let is_first_column = |literal: &Literal| ["SELECT", "SELECT format("].contains(&literal.code_before.trim());
        assert_quoted(literals(format!("dtq/crates/dtq-postgres/sql/{file}")), is_first_column);
    }
}

/// A string literal in Rust or SQL.
struct Literal {
    /// The text, in which braces mark the variable parts.
    text: String,
    /// The code on the same line, back to the previous literal.
    code_before: String,
}

impl Literal {
    fn follows(&self, marks: &[&str]) -> bool {
        marks.iter().any(|mark| self.code_before.contains(mark))
    }

    /// Returns true if a line has the constant parts of the text in their order. Advice after a semicolon is optional.
    fn is_quoted_by(&self, line: &str) -> bool {
        let message = self.text.split(';').next().unwrap();
        let mut constant_parts = message.split(['{', '}']).step_by(2);
        constant_parts.try_fold(line, |rest, part| Some(rest.split_once(part)?.1)).is_some()
    }
}

/// Returns the literals of a source file, without those in comments.
fn literals(file: impl AsRef<Path>) -> Vec<Literal> {
    let path = workspace_dir().join(file);
    let is_sql = path.extension().is_some_and(|extension| extension == "sql");
    let (comment, quote) = if is_sql { ("--", '\'') } else { ("//", '"') };

    let source = fs::read_to_string(path).unwrap();
    let lines: Vec<_> = source.lines().map(str::trim).filter(|line| !line.starts_with(comment)).collect();
    let mut code = lines.join("\n").replace("\\\n", "");
    if is_sql {
        code = ["%s", "%I", "%L", "@name@"].iter().fold(code, |code, variable| code.replace(variable, "{}"));
    }

    let pieces: Vec<_> = code.split(quote).collect();
    let literal = |pair: &[&str; 2]| Literal {
        code_before: pair[0].rsplit('\n').next().unwrap().to_owned(),
        text: pair[1].to_owned(),
    };
    pieces.as_chunks().0.iter().map(literal).collect()
}

#[track_caller]
fn assert_quoted(mut literals: Vec<Literal>, is_message: impl Fn(&Literal) -> bool) {
    literals.retain(is_message);
    assert!(!literals.is_empty(), "no message was found; adapt this test to the code");

    let runbook = fs::read_to_string(workspace_dir().join("docs/operations/runbook.md")).unwrap();
    literals.retain(|literal| !runbook.lines().any(|line| literal.is_quoted_by(line)));
    let missing: Vec<_> = literals.iter().map(|literal| &literal.text).collect();
    assert!(
        missing.is_empty(),
        "explain these in docs/operations/runbook.md, and quote each on one line: {missing:#?}"
    );
}
