//! Keeps the records of finished tasks within [`WorkerConfig::retention_size`](super::WorkerConfig::retention_size).
//!
//! Only the store knows the size of a record, so a worker prunes each queue in which it has settled tasks. Tasks that
//! expire or are cancelled in the backlog add records too, which an occasional check finds.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{PruneReply, PruneRequest, Settlement, Store};
use dtq_core::types::QueueName;
use tokio::sync::Notify;

/// The pause before each round.
const PAUSE: Duration = Duration::from_secs(1);

/// How often a worker prunes all of its queues, even idle ones.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// How long a new record is kept, so that a waiting caller can read its result.
const MIN_AGE: Duration = Duration::from_secs(5);

/// Replaces [`MIN_AGE`] while the new records alone take more than twice the limit.
const MIN_AGE_IN_SURGE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Pruner {
    /// `None` for the default of the store.
    limit: Option<u64>,
    /// The queues for the next round.
    queues: Mutex<BTreeSet<QueueName>>,
    due: Notify,
}

impl Pruner {
    pub(crate) fn new(limit: Option<u64>) -> Self {
        Self { limit, queues: Mutex::default(), due: Notify::new() }
    }

    /// Adds the queue of some settlements to the next round, if they may have left records.
    pub(crate) fn note(&self, settlements: &[Settlement]) {
        if let Some(kept) = settlements.iter().find(|settlement| !settlement.delivery.policy.retention.is_zero()) {
            self.add(kept.delivery.lease.task_id.queue());
        }
    }

    fn add(&self, queue: &QueueName) {
        lock(&self.queues).insert(queue.clone());
        self.due.notify_one();
    }

    /// Prunes each queue when it is due. Never returns.
    pub(crate) async fn run(&self, store: &dyn Store) {
        loop {
            self.due.notified().await;
            tokio::time::sleep(PAUSE).await;
            let queues = take(&mut *lock(&self.queues));
            for queue in queues {
                let mut reply = self.prune(store, &queue, MIN_AGE).await;
                if reply.is_some_and(|reply| reply.report.kept_bytes / 2 > reply.keep) {
                    reply = self.prune(store, &queue, MIN_AGE_IN_SURGE).await;
                }
                if reply.is_none_or(|reply| reply.report.kept_bytes > reply.keep) {
                    self.add(&queue);
                }
            }
        }
    }

    /// Prunes all of these queues at intervals. Never returns.
    pub(crate) async fn keep_checking(&self, store: &dyn Store, queues: &[QueueName]) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for queue in queues {
                self.prune(store, queue, MIN_AGE).await;
            }
        }
    }

    /// Returns `None` if the store fails.
    async fn prune(&self, store: &dyn Store, queue: &QueueName, min_age: Duration) -> Option<PruneReply> {
        let request = PruneRequest { queue: queue.clone(), keep: self.limit, min_age, actor: None };
        let reply = request.complete(store).await.inspect_err(|error| {
            // The heartbeat reports an outage.
            tracing::debug!(%queue, %error, "records could not be pruned; retrying");
        });
        let reply = reply.ok()?;
        if reply.report.tasks > 0 {
            tracing::debug!(%queue, tasks = reply.report.tasks, keep = reply.keep,
                "records pruned before the end of their retention period");
        }
        Some(reply)
    }
}
