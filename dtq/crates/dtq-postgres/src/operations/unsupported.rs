//! Workflows, which this store does not have yet. A list of them is empty, and every other call fails.

use async_trait::async_trait;
use dtq_core::store::{
    AdvanceRequest, CancelStepsRequest, History, HistoryCursor, KeptStep, Result, SignalOutcome, SignalRequest,
    StoreError, WorkflowStore,
};
use dtq_core::types::{QueueName, TaskId};

use crate::PostgresStore;

impl PostgresStore {
    pub(super) fn unsupported<T>(&self, feature: &str) -> Result<T> {
        let detail = format!(
            "the native Postgres store has no {feature} yet: use a URL with another schema and without native=true"
        );
        Err(StoreError::Unusable { store: self.location.address.clone(), detail })
    }
}

#[async_trait]
impl WorkflowStore for PostgresStore {
    async fn history(&self, _: &TaskId, _: &HistoryCursor) -> Result<History> {
        self.unsupported("workflows")
    }

    async fn advance(&self, _: AdvanceRequest) -> Result<bool> {
        self.unsupported("workflows")
    }

    async fn unfinished_steps(&self, _: &TaskId) -> Result<Vec<(u32, TaskId)>> {
        Ok(Vec::new())
    }

    async fn cancel_steps(&self, _: CancelStepsRequest) -> Result<()> {
        self.unsupported("workflows")
    }

    async fn signal(&self, _: SignalRequest) -> Result<SignalOutcome> {
        self.unsupported("workflows")
    }

    async fn with_unreadable_signals(&self, _: &QueueName, _: usize) -> Result<Vec<TaskId>> {
        Ok(Vec::new())
    }

    async fn due_kept_steps(&self, _: &QueueName) -> Result<Vec<KeptStep>> {
        Ok(Vec::new())
    }

    async fn delete_kept_steps(&self, _: &QueueName, _: Vec<KeptStep>) -> Result<()> {
        self.unsupported("workflows")
    }
}
