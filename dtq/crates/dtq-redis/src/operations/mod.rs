//! The calls of the store contract that Redis does not share with Postgres. The others are in
//! `dtq_core::store::remote`.
//!
//! Most of them call a function in `lua/operations/`, and parse its reply.

mod audit;
mod cancellations;
mod claim;
pub(super) mod enqueue;
mod events;
mod inspect;
mod listing;
mod outbox;
mod probe;
mod renew;
mod settle;
mod steps;
pub(super) mod transfers;
mod transport;
pub(super) mod wait;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dtq_core::store::{
    AuditQuery, CancellationQuery, Cancellations, Claim, ClaimReply, EnqueueOutcome, EventQuery, ListedTasks, LogStore,
    RenewOutcome, Renewal, Result, SearchStore, SettleOutcome, Settlement, Store, StoreInfo, StoreLocation,
    StoreWarning, TaskQuery, TaskStore, WaitRequest, WorkQuery,
};
use dtq_core::types::{AuditEntry, EventPage, NewTask, QueueName, Record, TaskId, Timestamp};
use tokio::runtime::Handle;

use super::RedisStore;

impl From<RedisStore> for Arc<dyn Store> {
    // Each place that makes this conversion compiles the shared client again.
    #[inline(never)]
    fn from(store: RedisStore) -> Self {
        Arc::new(store)
    }
}

#[async_trait]
impl Store for RedisStore {
    fn location(&self) -> &StoreLocation {
        &self.location
    }

    async fn probe(&self) -> Result<Vec<StoreWarning>> {
        probe::probe(self).await
    }

    async fn describe(&self) -> Result<StoreInfo> {
        probe::describe(self).await
    }

    async fn now(&self) -> Result<Timestamp> {
        probe::now(self).await
    }

    #[cfg(feature = "subscribers")]
    fn broker(&self) -> Option<Arc<dyn dtq_core::store::messages::Broker>> {
        Some(Arc::new(super::messages::RedisBroker::on(self.router.only_server()?.clone())))
    }

    async fn dedicated(&self) -> Result<Arc<dyn Store>> {
        Ok(Self::on(self.router.url().clone(), self.router.options().clone(), Some(Handle::current())).into())
    }
}

#[async_trait]
impl TaskStore for RedisStore {
    async fn enqueue(&self, tasks: Vec<NewTask>) -> Result<Vec<EnqueueOutcome>> {
        enqueue::enqueue(self, tasks).await
    }

    async fn claim(&self, claim: Claim) -> Result<ClaimReply> {
        claim::claim(self, &claim).await
    }

    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<SettleOutcome>> {
        settle::settle(self, settlements).await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Vec<RenewOutcome>> {
        renew::renew(self, &renewal).await
    }

    async fn next_work(&self, query: WorkQuery) -> Result<Vec<Option<Duration>>> {
        claim::next_work(self, &query).await
    }

    async fn wait(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        self.waiters.wait(wait).await
    }

    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        cancellations::cancellations(self, &query).await
    }

    async fn get(&self, id: &TaskId) -> Result<Option<Record>> {
        inspect::get(self, id).await
    }
}

#[async_trait]
impl SearchStore for RedisStore {
    async fn queues(&self) -> Result<Vec<QueueName>> {
        inspect::queues(self).await
    }

    async fn reachable_queues(&self) -> Result<Vec<QueueName>> {
        inspect::reachable_queues(self).await
    }

    async fn list(&self, query: TaskQuery) -> Result<ListedTasks> {
        listing::list(self, &query).await
    }
}

#[async_trait]
impl LogStore for RedisStore {
    async fn events(&self, query: EventQuery) -> Result<EventPage> {
        events::events(self, &query).await
    }

    async fn has_event_gap(&self, query: &EventQuery) -> Result<bool> {
        events::has_gap(self, query).await
    }

    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>> {
        audit::audit(self, &query).await
    }
}
