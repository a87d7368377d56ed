//! The rules. Each of them reads one file.

use std::fmt;

use super::source::code_of;

/// A line that breaks a rule.
#[derive(Debug)]
pub(super) struct Violation {
    pub(super) file: String,
    /// From 1.
    pub(super) line: usize,
    what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.what)
    }
}

/// The folders of `dtq/src`. A file imports from its own line and from the lines above it.
const LAYERS: &[&[&str]] = &[
    &["types"],
    &["internal"],
    &["schedule"],
    &["store"],
    &["task", "context", "client", "workflow"],
    &["admin"],
    &["subscriber", "worker"],
    &["web"],
    &["testing", "cli"],
];

/// Names that only one part of the library may use. `store/connect.rs` chooses a store, so it knows both.
const OWNED: &[(&str, &str)] = &[
    ("redis::", "store/redis/"),
    ("RedisStore", "store/redis/"),
    ("rusqlite::", "store/sqlite/"),
    ("SqliteStore", "store/sqlite/"),
    ("jiff::", "schedule/"),
    ("axum::", "web/"),
    ("hyper::", "web/"),
    ("maud::", "web/dashboard/"),
    ("clap::", "cli/"),
    ("tracing_subscriber::", "cli/"),
    ("SystemTime::now", "internal/clock.rs"),
];

/// Checks one file of the library.
pub(super) fn check_library(file: &str, text: &str) -> Vec<Violation> {
    let code = code_of(text);
    let mut found = Vec::new();
    let layer = |folder: &str| LAYERS.iter().position(|layer| layer.contains(&folder));
    if let Some(own) = file.split_once('/').and_then(|(folder, _)| layer(folder)) {
        for at in words(&code, "crate::") {
            let path = &code[at + "crate::".len()..];
            let folder = path.split(|char: char| !is_word(char)).next().unwrap_or_default();
            if layer(folder).is_none_or(|other| other > own) {
                found.push(violation(file, &code, at, format!("this folder may not import crate::{folder}")));
            }
        }
    }
    if file != "store/connect.rs" && file != "lib.rs" {
        for (name, home) in OWNED.iter().filter(|(_, home)| !file.starts_with(home)) {
            for at in words(&code, name) {
                found.push(violation(file, &code, at, format!("only {home} may use {name}")));
            }
        }
    }
    found
}

/// Checks one file of the macros.
pub(super) fn check_macros(file: &str, text: &str) -> Vec<Violation> {
    let code = code_of(text);
    let names_other = |&at: &usize| {
        let path = code[at + "dtq".len()..].trim_start().strip_prefix("::");
        path.is_some_and(|path| !path.trim_start().starts_with("__private"))
    };
    let wrong = words(&code, "dtq").filter(names_other);
    wrong.map(|at| violation(file, &code, at, "generated code may name only dtq::__private".to_owned())).collect()
}

fn violation(file: &str, code: &str, at: usize, what: String) -> Violation {
    Violation { file: file.to_owned(), line: code[..at].matches('\n').count() + 1, what }
}

fn is_word(char: char) -> bool {
    char.is_alphanumeric() || char == '_'
}

/// Where `name` stands by itself. `$crate` is a path for the callers of a macro, and no import.
fn words<'a>(code: &'a str, name: &'a str) -> impl Iterator<Item = usize> + 'a {
    let is_whole = move |&at: &usize| {
        let after = &code[at + name.len()..];
        !code[..at].ends_with(|char| is_word(char) || char == '$')
            && (name.ends_with(':') || !after.starts_with(is_word))
    };
    code.match_indices(name).map(|(at, _)| at).filter(is_whole)
}
