//! The conformance suite, which runs on every store; tests of a single store; and tests of workers and programs.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod child;
mod conformance;
mod counts;
mod crash_windows;
mod crates;
mod dashboard;
mod dependencies;
mod exhaustive;
mod faults;
mod gather;
mod layering;
mod model;
mod outage;
mod pages;
mod payload;
mod previous_version;
mod program;
mod redis_keys;
mod settlement;
mod sqlite_file;
mod timetable;
mod tls;
mod topologies;
mod web;
mod worker;
mod workflows;

use dtq_tests::World;
use futures_util::future::LocalBoxFuture;

/// The target folder of the workspace. Cargo locks it only while it builds.
fn debug_target() -> &'static std::path::Path {
    std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap()
}

/// Runs a check on an empty store. Thousands of tests share this function, which compiles faster than `#[tokio::test]`.
fn run_check(open: impl AsyncFn() -> World, check: fn(&World) -> LocalBoxFuture<'_, ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async { check(&open().await).await });
}

/// The checks on the embedded store.
mod sqlite {
    crate::conformance::every_topic!(sqlite);
}

/// The checks on a redis-server.
mod redis {
    crate::conformance::every_topic!(redis);
}

/// The checks over Sentinel. To save further runs, they use TLS and a server that loads no functions.
mod sentinel {
    crate::conformance::every_topic!(sentinel);
}

/// The checks on a cluster of three nodes. To save another run, the nodes are Valkey servers.
mod cluster {
    crate::conformance::every_topic!(cluster);
}
