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
mod program;
mod redis_keys;
mod settlement;
mod sqlite_file;
mod timetable;
mod tls;
mod web;
mod worker;
mod workflows;

/// The target folder of the workspace. Cargo locks it only while it builds.
fn debug_target() -> &'static std::path::Path {
    std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap()
}

/// The checks on the embedded store.
mod sqlite {
    crate::conformance::every_topic!(sqlite);
}

/// The checks on a redis-server.
mod redis {
    crate::conformance::every_topic!(redis);
}

/// The checks on a redis-server that loads no functions: the library is called as scripts. They also run over TLS, which
/// costs less time than a fifth run.
mod redis_without_functions {
    crate::conformance::every_topic!(redis_without_functions);
}

/// The checks on a Valkey server.
mod valkey {
    crate::conformance::every_topic!(valkey);
}
