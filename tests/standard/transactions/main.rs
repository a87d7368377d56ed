//! Tasks as part of the application's data: transactions and SQL in the database of a Postgres store.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod actions;
mod chores;
mod commits;
mod completion;
mod ending_workflows;
mod enqueue;
mod fixture;
mod interruptions;
mod isolation;
#[path = "../../programs/e2e_transfers/tasks.rs"]
mod program;
mod scale;
mod sql;
mod unattended;
