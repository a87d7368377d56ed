//! What all operations run on: connections, the writer and reader threads, transactions, and notifications after a commit.

pub(super) mod connection;
pub(super) mod event_log;
pub(crate) mod job;
pub(super) mod locks;
pub(super) mod notifications;
pub(super) mod opening;
pub(super) mod other_processes;
pub(super) mod queue_row;
pub(super) mod reader;
#[cfg(feature = "simulation")]
mod simulated;
pub(super) mod transaction;
pub(super) mod waiters;
pub(super) mod writer;
