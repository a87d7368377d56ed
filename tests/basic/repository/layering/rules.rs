//! The rules. Each of them reads one file. `runtime/worker/mod.rs` is short for `dtq-runtime/src/worker/mod.rs`.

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

/// The folders of a crate. A file imports from its own folder and from the folders before it.
fn layers(krate: &str) -> &'static [&'static str] {
    match krate {
        "core" => &["types", "internal", "schedule", "store"],
        "runtime" => &[
            "hooks",
            "environment",
            "secret",
            "context",
            "task",
            "client",
            "handler",
            "workflow",
            "registry",
            "subscriber",
            "admin",
            "database",
            "outbox",
            "worker",
            "guesses",
            "testing",
        ],
        "ops" => &["text", "common", "diagnostics", "views", "web", "cli"],
        _ => &[],
    }
}

/// The folders of `runtime/worker`, by the same rule.
const WORKER_LAYERS: &[&str] = &["health", "state", "attempt", "claim", "leases", "subscriptions"];

/// The modules of `ops/diagnostics`. Each imports only from those before it, so that they have no cycle.
const DIAGNOSTICS: &[&str] = &[
    "failures::sample",
    "failures::grouping",
    "failures::rule",
    "failures::rule::tests",
    "failures::history",
    "failures::isolation",
    "failures::error",
    "failures::steps",
    "failures::investigation",
    "failures",
    "finding",
    "errors",
    "groups",
    "workflows",
    "queues",
    "outbox",
    "store",
    "workers",
    "checks",
    "doctor",
    "incompatible_tasks",
];

/// Names that only one part of the library may use, although its crate could use them anywhere.
const OWNED: &[(&str, &str)] = &[
    ("dtq_redis::", "runtime/environment/connect.rs"),
    ("dtq_postgres::PostgresStore", "runtime/environment/connect.rs"),
    ("dtq_sqlite::", "runtime/environment/connect.rs"),
    ("chacha20poly1305::", "runtime/secret/"),
    ("jiff::tz", "core/schedule/"),
    ("maud::", "ops/web/dashboard/"),
    ("SystemTime::now", "core/internal/clock.rs"),
    ("Timestamp::now", "core/internal/clock.rs"),
];

/// The parts of the library that never run on simulated time, or that manage real threads.
const REAL_TIME: &[&str] = &[
    "ops/cli/",
    "runtime/client/defaults.rs",
    "runtime/environment/signals.rs",
    "postgres/",
    "redis/",
    "sqlite/database/setup.rs",
    "sqlite/database/locks.rs",
    "sqlite/database/reader.rs",
    "sqlite/tests.rs",
    "sqlite/database/writer.rs",
    "runtime/testing/",
    "ops/web/",
    "runtime/worker/attempt/blocking.rs",
];

/// The files that connect the rest of the library to a simulation.
const SIMULATION: &[&str] = &[
    "core/internal/ids.rs",
    "core/internal/simulation/",
    "sqlite/database/simulated.rs",
    "runtime/worker/health/supervise.rs",
];

/// Checks that a file takes its time, its tasks and its randomness from the simulation, if there is one.
pub(super) fn check_simulation(file: &str, text: &str) -> Vec<Violation> {
    if REAL_TIME.iter().chain(SIMULATION).any(|part| file.starts_with(part)) {
        return Vec::new();
    }
    let code = code_of(text);
    let code = code.split("\nmod tests {").next().unwrap_or_default();
    let is_followed_by = |at: usize, bracket, next| {
        code[at..].split_once(bracket).is_some_and(|(_, rest)| rest.trim_start().starts_with(next))
    };

    let imports_instant = |&at: &usize| code[at..].split(';').next().is_some_and(|import| import.contains("Instant"));
    let clocks = words(code, "use std::time::").filter(imports_instant).chain(words(code, "std::time::Instant::"));
    let tasks = words(code, "spawn").filter(|&at| !is_followed_by(at, '(', "in_process("));
    let selects = words(code, "tokio::select")
        .filter(|&at| !is_followed_by(at, '{', "biased;") && !code[at..].starts_with("tokio::select as "));

    let found = (clocks.map(|at| (at, "use tokio::time::Instant")))
        .chain(tasks.map(|at| (at, "wrap the future in simulation::in_process")))
        .chain(selects.map(|at| (at, "add `biased;`, because no seed controls the random order")))
        .chain(words(code, "Uuid::").map(|at| (at, "use internal::ids::unique_id")));
    found.map(|(at, remedy)| violation(file, code, at, remedy.to_owned())).collect()
}

/// Checks one file of the library.
pub(super) fn check_library(file: &str, text: &str) -> Vec<Violation> {
    let code = code_of(text);
    let mut found = Vec::new();
    let module = module_of(file);
    let layers = layers(module[0]);
    if file.matches('/').count() > 1 && !layers.is_empty() {
        let module = &module[1..];
        if !layers.contains(&module[0]) {
            found.push(violation(file, &code, 0, format!("add the folder {} to `layers`", module[0])));
        }
        for (at, target) in imports(layers, module, &code) {
            if !may_import(layers, module, &target) {
                let what = format!("this folder may not import crate::{}", target.join("::"));
                found.push(violation(file, &code, at, what));
            }
        }
    }
    if let ["ops", "diagnostics", _, ..] = module.as_slice() {
        found.extend(check_diagnostics(file, &module[1..], &code));
    }
    for (name, home) in OWNED.iter().filter(|(_, home)| !file.starts_with(home)) {
        found.extend(words(&code, name).map(|at| violation(file, &code, at, format!("only {home} may use {name}"))));
    }
    found
}

/// Checks one file of `ops/diagnostics`.
fn check_diagnostics(file: &str, module: &[&str], code: &str) -> Vec<Violation> {
    let rank =
        |path: &[&str]| DIAGNOSTICS.iter().position(|name| path[1..].starts_with(&Vec::from_iter(name.split("::"))));
    let Some(own) = DIAGNOSTICS.iter().position(|name| *name == module[1..].join("::")) else {
        return vec![violation(file, code, 0, "add this file to `DIAGNOSTICS`".to_owned())];
    };
    let code = code.split("\nmod tests {").next().unwrap_or_default();
    let mut found = Vec::new();
    for (at, mut target) in imports(layers("ops"), module, code) {
        // A path that continues with braces ends in an empty segment, and imports each name in them.
        let names = match target.pop() {
            Some("") => code[at..].split(['{', '}']).nth(1).unwrap_or_default(),
            name => name.unwrap_or_default(),
        };
        for name in names.split(',').filter_map(|name| name.trim().split("::").next()).filter(|name| !name.is_empty()) {
            let path = [&target[..], &[name]].concat();
            // The folder alone is a visibility, and no import.
            if matches!(path[..], ["diagnostics", _, ..]) && rank(&path).is_none_or(|other| other >= own) {
                found.push(violation(file, code, at, format!("this file may not import crate::{}", path.join("::"))));
            }
        }
    }
    found
}

/// Returns the module path of a file, such as `["runtime", "worker"]` for `runtime/worker/mod.rs`.
fn module_of(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

/// Returns the position and the absolute path of each path that begins with `crate::` or `super::`.
fn imports<'a>(layers: &[&str], module: &[&'a str], code: &'a str) -> Vec<(usize, Vec<&'a str>)> {
    let starts = words(code, "crate::").chain(words(code, "super::")).filter(|&at| !code[..at].ends_with("::"));
    let resolve = |at: usize| {
        let text = code[at..].split(|char| !is_word(char) && char != ':').next().unwrap_or_default();
        let mut path = module.to_vec();
        for segment in text.split("::") {
            match segment {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                name => path.push(name),
            }
        }
        // In an inline module, such as `mod tests`, `super` may be the file itself.
        let is_own_item = text.starts_with("super") && !layers.contains(&path[0]);
        (!is_own_item).then_some((at, path))
    };
    starts.filter_map(resolve).collect()
}

fn may_import(layers: &[&str], module: &[&str], target: &[&str]) -> bool {
    let rank = |layers: &[&str], folder: &str| layers.iter().position(|layer| *layer == folder);
    match (module, target) {
        (["worker", own, ..], ["worker", other, ..]) if WORKER_LAYERS.contains(own) => {
            rank(WORKER_LAYERS, other) <= rank(WORKER_LAYERS, own)
        }
        _ => rank(layers, target[0]).is_some_and(|other| Some(other) <= rank(layers, module[0])),
    }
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
