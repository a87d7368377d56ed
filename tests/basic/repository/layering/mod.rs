//! Dependencies within each crate point one way, and the library can run on simulated time. These tests read its
//! sources, and name the file and line of each exception.

mod rules;
mod source;

use std::path::{Path, PathBuf};

use rules::{Violation, check_library, check_macros, check_simulation};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

/// Every Rust file in a directory: its short path and its text.
fn files(dir: &Path) -> Vec<(String, String)> {
    let walk = walkdir::WalkDir::new(dir).sort_by_file_name().into_iter().map(Result::unwrap);
    let rust = walk.filter(|entry| entry.path().extension().is_some_and(|extension| extension == "rs"));
    rust.map(|entry| {
        let name = entry.path().strip_prefix(dir).unwrap().to_string_lossy().replace('\\', "/");
        (name.trim_start_matches("dtq-").replacen("/src/", "/", 1), std::fs::read_to_string(entry.path()).unwrap())
    })
    .collect()
}

fn assert_clean(dir: &Path, check: fn(&str, &str) -> Vec<Violation>) {
    let files = files(dir);
    assert!(!files.is_empty(), "no sources in {}", dir.display());
    let all: Vec<_> = files.iter().flat_map(|(name, text)| check(name, text)).collect();
    let report: String = all.iter().map(|violation| format!("{violation}\n")).collect();
    assert!(all.is_empty(), "\n{report}");
}

#[test]
fn dependencies_point_one_way() {
    assert_clean(&root().join("dtq/crates"), check_library);
}

#[test]
fn nothing_escapes_a_simulation() {
    assert_clean(&root().join("dtq/crates"), check_simulation);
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
        assert!(!check_simulation("runtime/worker/lifecycle.rs", text).is_empty(), "not found: {text}");
        assert!(check_simulation("ops/cli/mod.rs", text).is_empty(), "reported: {text}");
    }
}

#[test]
fn generated_code_names_only_the_private_module() {
    assert_clean(&root().join("dtq-macros/src"), check_macros);
}

/// Lines that must be reported, each in a file with the given name.
const WRONG: &[(&str, &str)] = &[
    ("core/types/id.rs", "use crate::store::Store;"),
    ("core/types/id.rs", "fn f() { crate::internal::clock::now() }"),
    ("core/internal/clock.rs", "use crate::store::Store;"),
    ("runtime/registry/mod.rs", "use crate::subscriber::Message;"),
    ("runtime/context/mod.rs", "use crate::task::definition::Task;"),
    ("runtime/task/definition.rs", "use crate::client::Client;"),
    ("runtime/client/mod.rs", "use super::workflow::Flow;"),
    ("runtime/subscriber/message.rs", "use super::super::worker::Worker;"),
    ("runtime/worker/attempt/start.rs", "use crate::worker::claim::ClaimLoop;"),
    ("runtime/worker/state/mod.rs", "use super::attempt::run_handler;"),
    ("runtime/new_folder/mod.rs", "fn f() {}"),
    ("runtime/client/mod.rs", "use crate::worker::Worker;"),
    ("runtime/client/mod.rs", "use crate::Task;"),
    ("runtime/client/queue.rs", "use crate::admin::Tasks;"),
    ("ops/common/overview.rs", "use crate::web::Web;"),
    ("ops/diagnostics/groups.rs", "use super::{errors, queues};"),
    ("ops/diagnostics/failures/sample.rs", "use super::Failures;"),
    ("ops/diagnostics/failures/mod.rs", "use crate::diagnostics::finding::Finding;"),
    ("ops/diagnostics/new_file.rs", "fn f() {}"),
    ("runtime/worker/lifecycle.rs", "fn f(store: &dtq_sqlite::SqliteStore) {}"),
    ("runtime/worker/claim/schedule_runs.rs", "fn f() { jiff::tz::TimeZone::system(); }"),
    ("core/internal/times.rs", "fn f() { jiff::Timestamp::now(); }"),
    ("sqlite/store_time.rs", "let now = std::time::SystemTime::now();"),
    ("runtime/worker/lifecycle.rs", "// a comment\n/* two\nlines */ let x = \"text\"; use crate::testing::TestApp;"),
];

/// Lines that must not be reported.
const RIGHT: &[(&str, &str)] = &[
    ("core/types/id.rs", "use super::name::QueueName; use crate::types::Status;"),
    ("core/types/id.rs", "// see crate::store::Store\nconst TEXT: &str = \"use crate::store::Store;\";"),
    ("core/types/id.rs", "const RAW: &str = r#\"crate::store \" redis::\"#; let c = '\"'; fn f<'a>(x: &'a str) {}"),
    ("runtime/environment/connect.rs", "use dtq_redis::RedisStore;"),
    ("runtime/worker/claim/mod.rs", "use super::state::WorkerState; mod tests { use super::*; }"),
    ("core/internal/clock.rs", "SystemTime::now().into()"),
    ("runtime/worker/lifecycle.rs", "use dtq_core::store::Store; use crate::subscriber::Message;"),
];

#[test]
fn every_kind_of_violation_is_found() {
    for (name, text) in WRONG {
        assert!(!check_library(name, text).is_empty(), "not found in {name}: {text}");
    }
    let found = check_library("runtime/worker/lifecycle.rs", WRONG.last().unwrap().1);
    assert_eq!((found[0].file.as_str(), found[0].line), ("runtime/worker/lifecycle.rs", 3));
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
