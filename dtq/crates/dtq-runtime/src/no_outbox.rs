//! Replaces `outbox/` if the `outbox` feature is disabled. A program then has no outbox, so none of these methods runs.

use std::time::Duration;

use dtq_core::store::Store;
use dtq_core::types::DatabaseProblem;

use crate::client::Client;
use crate::registry::Registry;

/// An outbox, which cannot exist in this build.
#[derive(Debug, Clone)]
pub(crate) enum Outbox {}

impl Outbox {
    pub(crate) async fn find_other_owner(&self, _: &dyn Store) -> Option<DatabaseProblem> {
        match *self {}
    }

    pub(crate) async fn relay(&self, _: Client, _: Registry, _: Duration, _: impl Future) {}

    pub(crate) async fn has_relayed_all(&self, _: Duration) -> bool {
        match *self {}
    }

    #[cfg(feature = "sqlite")]
    pub(crate) async fn relay_for_test(
        &self,
        _: &Client,
        _: &Registry,
        _: impl FnMut(dtq_core::types::NewTask, &dtq_core::store::EnqueueOutcome),
    ) -> Result<Vec<String>, dtq_core::types::task_error::BoxError> {
        match *self {}
    }
}
