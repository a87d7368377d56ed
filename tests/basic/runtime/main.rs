//! Clients, tasks and workers. The modules follow the folders of `dtq-runtime`; `values` and `simulation` cut across
//! them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod admin;
mod client;
mod context;
mod handler;
mod outbox;
mod registry;
#[cfg(feature = "standard")]
mod secrets;
mod simulation;
mod task;
mod values;
mod worker;
