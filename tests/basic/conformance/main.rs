//! The contract that all stores must meet, sorted by subject. `sqlite_file` has what is particular to SQLite.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod actions;
mod attempts;
mod cancel;
mod claim;
mod dead_letters;
mod enqueue;
mod enqueued_together;
mod groups;
mod inspect;
mod leases;
mod limits;
mod outbox;
mod pruning;
mod queues;
mod requeue;
mod robustness;
mod schedules;
mod sessions;
mod settle;
mod sqlite_file;
mod task_keys;
mod workers;
