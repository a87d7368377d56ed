//! Finds the problems of a store, its queues and its workers. `doctor` and the dashboard show the same ones.
//! A finding that needs an action has its own remedy. docs/operations/runbook.md explains the messages without one,
//! which `tests/basic/repository/runbook.rs` checks.

pub(crate) mod checks;
pub(crate) mod doctor;
mod errors;
pub(crate) mod failures;
pub(crate) mod finding;
mod groups;
#[cfg(feature = "cli")]
pub(crate) mod incompatible_tasks;
mod outbox;
mod queues;
pub(crate) mod store;
mod workers;
mod workflows;
