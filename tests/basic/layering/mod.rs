//! Dependencies of the library point one way, and its code can run on simulated time. These tests read its sources, and name
//! the file and line of each exception.

mod rules;
mod source;

use std::path::{Path, PathBuf};

use rules::{Violation, check_library, check_macros, check_simulation};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

/// Every Rust file in a directory: its relative path and its text.
fn files(dir: &Path) -> Vec<(String, String)> {
    let walk = walkdir::WalkDir::new(dir).sort_by_file_name().into_iter().map(Result::unwrap);
    let rust = walk.filter(|entry| entry.path().extension().is_some_and(|extension| extension == "rs"));
    rust.map(|entry| {
        let name = entry.path().strip_prefix(dir).unwrap().to_string_lossy().replace('\\', "/");
        (name, std::fs::read_to_string(entry.path()).unwrap())
    })
    .collect()
}

fn assert_clean(dir: &Path, check: fn(&str, &str) -> Vec<Violation>) {
    let files = files(dir);
    assert!(!files.is_empty(), "no sources in {}", dir.display());
    let all: Vec<_> = files.iter().flat_map(|(name, text)| check(name, text)).collect();
    let report: String = all.iter().map(|violation| format!("{}/{violation}\n", dir.display())).collect();
    assert!(all.is_empty(), "\n{report}");
}

#[test]
fn dependencies_point_one_way() {
    assert_clean(&root().join("dtq/src"), check_library);
}

#[test]
fn nothing_escapes_a_simulation() {
    assert_clean(&root().join("dtq/src"), check_simulation);
}

#[test]
fn each_way_to_escape_a_simulation_is_found() {
    for text in [
        "use std::time::{Duration, Instant};",
        "let now = std::time::Instant::now();",
        "tracker.spawn(async {});",
        "tokio::select! { () = first => {} }",
        "let id = Uuid::new_v4();",
    ] {
        assert!(!check_simulation("worker/lifecycle.rs", text).is_empty(), "not found: {text}");
        assert!(check_simulation("cli/mod.rs", text).is_empty(), "reported: {text}");
    }
}

#[test]
fn generated_code_names_only_the_private_module() {
    assert_clean(&root().join("dtq-macros/src"), check_macros);
}

/// Lines that must be reported, each in a file with the given name.
const WRONG: &[(&str, &str)] = &[
    ("types/id.rs", "use crate::store::Store;"),
    ("types/id.rs", "fn f() { crate::internal::clock::now() }"),
    ("internal/clock.rs", "use crate::store::Store;"),
    ("store/tasks.rs", "use crate::worker::Worker;"),
    ("store/mod.rs", "use crate::task::definition::Task;"),
    ("registry/mod.rs", "use crate::subscriber::Message;"),
    ("context/mod.rs", "use crate::task::definition::Task;"),
    ("task/definition.rs", "use crate::client::Client;"),
    ("client/mod.rs", "use super::workflow::Flow;"),
    ("subscriber/message.rs", "use super::super::worker::Worker;"),
    ("worker/attempt/execute.rs", "use crate::worker::claim::ClaimLoop;"),
    ("worker/state/mod.rs", "use super::attempt::run_handler;"),
    ("new_folder/mod.rs", "fn f() {}"),
    ("client/mod.rs", "use crate::worker::Worker;"),
    ("client/mod.rs", "use crate::Task;"),
    ("client/queue.rs", "use crate::admin::Tasks;"),
    ("admin/overview.rs", "use crate::web::Web;"),
    ("store/redis/operations/claim.rs", "use crate::store::sqlite::SqliteStore;"),
    ("store/sqlite/operations/claim.rs", "use redis::Client;"),
    ("client/mod.rs", "use ::redis::Client;"),
    ("worker/lifecycle.rs", "fn f(store: &SqliteStore) {}"),
    ("worker/claim/schedule_runs.rs", "fn f() { jiff::tz::TimeZone::system(); }"),
    ("internal/times.rs", "fn f() { jiff::Timestamp::now(); }"),
    ("worker/app.rs", "use clap::Parser;"),
    ("store/sqlite/store_time.rs", "let now = std::time::SystemTime::now();"),
    ("worker/lifecycle.rs", "// a comment\n/* two\nlines */ let x = \"text\"; use crate::cli::main;"),
];

/// Lines that must not be reported.
const RIGHT: &[(&str, &str)] = &[
    ("types/id.rs", "use super::name::QueueName; use crate::types::Status;"),
    ("types/id.rs", "// see crate::store::Store\nconst TEXT: &str = \"use crate::store::Store;\";"),
    ("types/id.rs", "const RAW: &str = r#\"crate::store \" redis::\"#; let c = '\"'; fn f<'a>(x: &'a str) {}"),
    ("store/mod.rs", "#[cfg(feature = \"redis\")]\npub mod redis;\n#[cfg(feature = \"sqlite\")]\npub mod sqlite;"),
    ("store/redis/mod.rs", "use redis::Client; pub struct RedisStore; use crate::internal::failpoint;"),
    ("store/connect.rs", "use crate::store::{redis::RedisStore, sqlite::SqliteStore};"),
    ("cli/mod.rs", "use clap::Parser; use tracing_subscriber::EnvFilter;"),
    ("worker/claim/mod.rs", "use super::state::WorkerState; mod tests { use super::*; }"),
    ("internal/clock.rs", "SystemTime::now().into()"),
    ("worker/lifecycle.rs", "use crate::store::Store; use crate::subscriber::Message;"),
];

#[test]
fn every_kind_of_violation_is_found() {
    for (name, text) in WRONG {
        assert!(!check_library(name, text).is_empty(), "not found in {name}: {text}");
    }
    let found = check_library("worker/lifecycle.rs", WRONG.last().unwrap().1);
    assert_eq!((found[0].file.as_str(), found[0].line), ("worker/lifecycle.rs", 3));
}

#[test]
fn what_is_allowed_is_not_reported() {
    for (name, text) in RIGHT {
        let found = check_library(name, text);
        assert!(found.is_empty(), "{name}: {text}: {}", found[0]);
    }
}

#[test]
fn macros_that_name_more_than_the_private_module_are_found() {
    for text in [
        "quote! { ::dtq::store::Claim }",
        "quote! { dtq::Client::current() }",
        "quote! {\n ::dtq :: registry\n}",
        "quote! { use ::dtq::{Client}; }",
    ] {
        assert!(!check_macros("expand.rs", text).is_empty(), "not found: {text}");
    }
    for text in [
        "quote! { ::dtq::__private::enqueue::<#name>((#args)) }",
        "/// `#[dtq::task]` makes a task.\nfn f() { error(\"write #[dtq::task]\") }",
        "quote! { #krate::__private::submit! {} }",
    ] {
        assert!(check_macros("expand.rs", text).is_empty(), "reported: {text}");
    }
}
