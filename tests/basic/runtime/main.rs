//! The basic tier: the store contract, clients, workers and workflows. `cargo test` runs these checks on SQLite, and the
//! higher tiers run them on Redis too.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod client;
mod conformance;
mod layering;
mod outbox;
mod pages;
mod recurrence;
mod simulation;
mod sqlite_file;
mod values;
mod worker;
mod workflows;
