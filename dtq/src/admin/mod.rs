//! Administration: listings, dead letters and bulk actions. The CLI, the HTTP API and the dashboard are built on this module.
//!
//! Start with [`Queue::tasks`] or [`Queue::dead_letters`].

#[cfg(any(feature = "cli", feature = "web"))]
mod audit;
#[cfg(feature = "web")]
pub(crate) mod autoscaling;
mod bulk;
mod dead_letters;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod diagnostics;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod enqueue_by_name;
mod key_arguments;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod overview;
mod series;
#[cfg(feature = "web")]
pub(crate) mod submission;
mod tasks;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod unavailable;
pub(crate) mod views;

pub(crate) use bulk::BulkPart;
pub use bulk::{BulkReport, Requeue, RequeueError};
pub use dead_letters::{DeadLetters, ErrorGroups};
pub use tasks::Tasks;

use crate::client::Queue;

impl Queue {
    /// Returns the tasks of the queue. Methods of [`Tasks`] narrow the selection. Listed tasks have no payload or
    /// result: [`Client::get`](crate::Client::get) returns the full record.
    pub fn tasks(&self) -> Tasks {
        Tasks::of(self.clone())
    }

    /// Returns the dead letters of the queue. Methods of [`DeadLetters`] narrow the selection. [`Client::get`](crate::Client::get) returns
    /// the full record of one.
    pub fn dead_letters(&self) -> DeadLetters {
        DeadLetters::of(self.clone())
    }
}
