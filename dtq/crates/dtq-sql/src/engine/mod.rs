//! What the operations need from a database, and the code that its engines share.

pub(crate) mod connection;
pub(crate) mod event_log;
mod expiry;
pub(crate) mod floors;
pub(crate) mod job;
pub(crate) mod needs;
pub(crate) mod notifications;
pub(crate) mod queue_row;
pub(crate) mod transaction;
pub(crate) mod values;
pub(crate) mod waiters;

use std::sync::Arc;
use std::time::Duration;

use dtq_core::store::{BuiltInOutbox, ServerSchema, StoreInfo, StoreWarning};
use job::Job;
use transaction::View;

use crate::errors::JobResult;

/// Runs jobs on a database. Its threads end when it is dropped.
pub(crate) trait Engine: Send + Sync {
    /// Runs a job in a transaction, and replies to it. Writes that need the same lock run in the order of these calls.
    fn submit(&self, job: Job);

    /// Called when a call begins to wait. From then on, the engine reports the commits of other processes to the
    /// [waiters](waiters::Waiters). If it cannot, it returns how often the call must poll instead.
    fn watch(&self) -> Option<Duration>;

    /// Returns the settings that endanger tasks, or an error if the database is unusable.
    fn probe(&self, view: &View<'_>) -> JobResult<Vec<StoreWarning>>;

    /// Returns the product, its version and its settings.
    fn describe(&self, view: &View<'_>) -> JobResult<StoreInfo>;

    /// Returns true if the database is a server.
    fn is_remote(&self) -> bool {
        false
    }

    fn schema(&self) -> Option<&dyn ServerSchema> {
        None
    }

    fn built_in_outbox(self: Arc<Self>) -> Option<Arc<dyn BuiltInOutbox>> {
        None
    }
}
