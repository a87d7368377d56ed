//! Clients, workers, workflows, the outbox, subscribers and the test kit.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.

#![cfg_attr(docsrs, feature(doc_cfg))]

#[doc(hidden)]
pub mod __private;
pub mod admin;
pub mod client;
mod context;
pub mod database;
pub mod environment;
pub mod exports;
#[doc(hidden)]
pub mod guesses;
pub mod handler;
mod hooks;
#[cfg_attr(not(feature = "outbox"), path = "no_outbox.rs")]
pub mod outbox;
pub mod registry;
mod responses;
pub mod secret;
#[cfg(feature = "subscribers")]
mod subscriber;
pub mod task;
#[cfg(feature = "sqlite")]
pub mod testing;
pub mod worker;
pub mod workflow;

#[cfg(feature = "task-log")]
pub use context::task_log::has_task_log_layer;
pub use exports::*;
