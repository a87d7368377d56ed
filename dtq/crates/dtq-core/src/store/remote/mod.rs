//! The client of the stores that run in a server: Postgres and Redis.
//!
//! Both receive a [`Request`] with an operation name, a JSON object and binary attachments, and reply with a JSON value
//! and attachments. A store that implements [`Transport`] gets the operations in this folder. It implements the rest of
//! the contract itself: the calls that run for every task, and those that depend on how it stores tasks and events.
//!
//! - A request has no `null`. In a reply, `null`, `false` and a missing field mean the same, as do `[]` and `{}`.
//! - A field that refers to an attachment has its position, counted from 1.
//! - Instants and durations are in milliseconds. Lua keeps only 14 digits of a number, so a larger one is sent as text.
//! - A rate is `[starts, seconds, burst]`, and an override of -1 lifts a limit.

mod actions;
mod admin;
mod attempts;
pub mod batches;
mod limits;
mod reply;
mod request;
mod schedules;
pub mod senders;
mod telemetry;
mod workers;
mod workflows;

pub use actions::{action_fields, cancel_reason};
use async_trait::async_trait;
pub use reply::{Fields, Reply};
pub use request::{Request, audit, count, instant, millis, without_nulls};
pub use schedules::read_schedule;
use serde_json::Value;
pub use workflows::{encode_entry, encode_signal_key, suspension_kind};

use super::{DEFAULT_RETENTION_SIZE, Result};
use crate::types::{Lease, NewTask, QueueName};

/// What the shared operations need from a store.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Runs an operation in the server.
    async fn send(&self, request: Request) -> Result<Reply>;

    /// Returns the object by which the server recognizes a lease, or `None` if this store cannot have written the
    /// lease.
    fn encode_lease(&self, lease: &Lease) -> Option<Value>;

    /// Returns the object from which the server creates the task of a schedule's run, without its payload.
    fn encode_run(&self, task: &NewTask) -> Value;

    /// Returns the fields by which the server compares these arguments with others.
    fn fingerprint(&self, payload: &[u8], hash: u64) -> Value;

    /// Returns how many bytes of records a queue keeps by default.
    async fn default_retention_size(&self, _queue: &QueueName) -> Result<u64> {
        Ok(DEFAULT_RETENTION_SIZE)
    }
}
