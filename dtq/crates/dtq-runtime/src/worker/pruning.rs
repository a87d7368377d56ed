//! Keeps the records of finished tasks within [`WorkerConfig::retention_size`](super::WorkerConfig::retention_size).
//!
//! A worker prunes a queue each time it has added some records to it. So the cost grows with the work, and not with the
//! number of workers. Tasks that expire or are cancelled in the backlog add records too, which an occasional check
//! finds.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::lock;
use dtq_core::store::{PruneReply, PruneRequest, RECORD_OVERHEAD, Settlement, Store, Transition};
use dtq_core::types::QueueName;
use tokio::sync::Notify;

/// How many bytes of records a worker adds to a queue before it prunes it. With a small limit, it prunes after a
/// quarter of that limit instead.
const THRESHOLD: u64 = 256 * 1024;

/// The minimum time between two rounds.
const PAUSE: Duration = Duration::from_millis(500);

/// How often a worker prunes all of its queues, even idle ones.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// How long a new record is kept in any case, so that a waiting caller can read its result.
const MIN_AGE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Pruner {
    /// `None` for the default of the store.
    limit: Option<u64>,
    threshold: u64,
    /// The bytes that this worker has added to each queue since it last pruned it.
    added: Mutex<HashMap<QueueName, u64>>,
    due: Notify,
}

impl Pruner {
    pub(crate) fn new(limit: Option<u64>) -> Self {
        let threshold = limit.map_or(THRESHOLD, |limit| THRESHOLD.min(limit / 4));
        Self { limit, threshold, added: Mutex::default(), due: Notify::new() }
    }

    /// Counts the records that settlements of one queue have added.
    pub(crate) fn count(&self, settlements: &[Settlement]) {
        if let Some(first) = settlements.first() {
            self.add(first.delivery.lease.task_id.queue(), settlements.iter().map(record_size).sum());
        }
    }

    fn add(&self, queue: &QueueName, bytes: u64) {
        let mut added = lock(&self.added);
        let total = added.entry(queue.clone()).or_default();
        *total += bytes;
        if *total > self.threshold {
            self.due.notify_one();
        }
    }

    /// Prunes each queue when it is due. Never returns.
    pub(crate) async fn run(&self, store: &dyn Store) {
        loop {
            self.due.notified().await;
            let due: BTreeMap<_, _> = lock(&self.added).extract_if(|_, added| *added > self.threshold).collect();
            for (queue, added) in due {
                if !self.prune(store, &queue).await {
                    self.add(&queue, added);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Prunes all of these queues at intervals. Never returns.
    pub(crate) async fn keep_checking(&self, store: &dyn Store, queues: &[QueueName]) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for queue in queues {
                self.prune(store, queue).await;
            }
        }
    }

    /// Returns true if the records are within the limit afterwards.
    async fn prune(&self, store: &dyn Store, queue: &QueueName) -> bool {
        let request = PruneRequest { queue: queue.clone(), keep: self.limit, min_age: MIN_AGE, actor: None };
        let reply = request.complete(store).await.inspect_err(|error| {
            // The heartbeat reports an outage.
            tracing::debug!(%queue, %error, "records could not be pruned; retrying");
        });
        let Ok(PruneReply { report: pruned, keep }) = reply else { return false };
        if pruned.tasks > 0 {
            tracing::debug!(%queue, tasks = pruned.tasks, keep,
                "records pruned before the end of their retention period");
        }
        pruned.kept_bytes <= keep
    }
}

/// Estimates the size of the record that a settlement leaves behind. Unfinished tasks and dead letters do not count.
fn record_size(settlement: &Settlement) -> u64 {
    let Settlement { delivery, transition } = settlement;
    if delivery.policy.retention.is_zero() {
        return 0;
    }
    let result_size = match transition {
        Transition::Succeeded { result } => result.as_ref().map_or(0, Bytes::len),
        // These two leave a record without a result, which still counts with its payload.
        Transition::Failed { .. } if !delivery.policy.dead_letter => 0,
        Transition::Cancelled { .. } | Transition::Dropped { .. } => 0,
        _ => return 0,
    };
    (delivery.payload.len() + result_size) as u64 + RECORD_OVERHEAD
}
