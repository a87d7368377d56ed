//! Listing tasks, and cancelling, running, requeuing, discarding or purging them in bulk.
//!
//! [`Client::tasks`](crate::Client::tasks) returns a selection of [`Tasks`]. Narrow it with filters, then read it or
//! apply an action. The CLI, the HTTP API and the dashboard are built on this module and use the same names. Every
//! action takes a reason, which is recorded in the [audit log](crate::Queue::audit).
//!
//! ```
//! # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
//! // Find out why tasks failed, and requeue those that timed out.
//! let dead_letters = client.queue("billing").dead_letters();
//! for group in dead_letters.error_groups().await?.groups {
//!     println!("{} x {}: {}", group.count, group.task, group.error_pattern);
//! }
//! let report = dead_letters.error_contains("timed out").requeue("the gateway is back").await?;
//! println!("requeued {} tasks", report.done);
//! # Ok(()) }
//! ```

#[cfg(feature = "web")]
pub(crate) mod autoscaling;
pub(crate) mod bulk;
mod by_id;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod diagnostics;
#[cfg(feature = "cli")]
mod dry_run;
mod edited_arguments;
pub(crate) mod enqueue_by_name;
mod error_groups;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod events;
pub(crate) mod filter;
mod key_arguments;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod overview;
#[cfg(any(feature = "cli", feature = "web"))]
mod queues;
pub(crate) mod requeue_guard;
pub(crate) mod scan;
mod series;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod signals;
#[cfg(feature = "web")]
pub(crate) mod submission;
mod tasks;
pub(crate) mod unavailable;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod unknown_tasks;
pub(crate) mod views;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod workflows;

pub use bulk::{BulkError, BulkReport, KeyConflict, RefusedWorkflow};
pub use by_id::{Requeue, RequeueError};
pub use error_groups::{ErrorGroup, ErrorGroups};
pub use filter::{ParseFilterError, TaskFilter};
pub use scan::TaskPage;
pub use tasks::Tasks;

pub use crate::internal::times::TimeBound;
pub use crate::store::ActionOutcome;
