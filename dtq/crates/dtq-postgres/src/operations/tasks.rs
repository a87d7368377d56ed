//! The calls that run for every task.

use std::time::Duration;

use async_trait::async_trait;
use dtq_core::store::{
    CancellationQuery, Cancellations, Claim, ClaimReply, EnqueueOutcome, RenewOutcome, Renewal, Result, SettleOutcome,
    Settlement, TaskStore, WaitRequest, WorkQuery,
};
use dtq_core::types::{NewTask, QueueName, Record, TaskId};

use super::settle::result_of;
use crate::PostgresStore;
use crate::call::in_batches;

#[async_trait]
impl TaskStore for PostgresStore {
    async fn enqueue(&self, tasks: Vec<NewTask>) -> Result<Vec<EnqueueOutcome>> {
        in_batches(
            &tasks,
            |task| &task.queue,
            |task| Some(&task.payload),
            |queue, batch| self.enqueue_batch(queue, batch),
        )
        .await
    }

    async fn claim(&self, claim: Claim) -> Result<ClaimReply> {
        self.claim_tasks(&claim).await
    }

    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<SettleOutcome>> {
        in_batches(
            &settlements,
            |settlement| settlement.delivery.lease.task_id.queue(),
            result_of,
            |queue, batch| self.settle_batch(queue, batch),
        )
        .await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Vec<RenewOutcome>> {
        self.renew_leases(&renewal).await
    }

    async fn next_work(&self, query: WorkQuery) -> Result<Vec<Option<Duration>>> {
        let with_checks = true;
        self.times_until_work(&query, with_checks).await
    }

    async fn wait(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        self.wait_for_work(wait).await
    }

    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        self.wait_for_cancellations(&query).await
    }

    async fn get(&self, id: &TaskId) -> Result<Option<Record>> {
        self.read_record(id).await
    }
}
