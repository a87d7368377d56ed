//! The deliveries of a relay that are in progress. A delivery sends the rows of one queue, so that a slow or failing
//! queue delays no other.

use std::collections::{HashMap, HashSet};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use dtq_core::internal::boxed;
use dtq_core::internal::simulation::in_process;
use dtq_core::store::StoreError;
use dtq_core::types::QueueName;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, timeout};

use super::delivery::{self, Answered};
use super::status::RETRY_PAUSE;
use super::table::DueRow;
use crate::client::Client;
use crate::registry::Registry;

/// How long after their read rows may still be sent. Later, another relay may have deleted them and released their
/// receipts, so the store would apply them twice.
const MAX_BATCH_AGE: Duration = Duration::from_secs(60);

/// How long [`InFlight::deliver`] waits for the store.
const DELIVERY_WAIT: Duration = Duration::from_secs(1);

/// The shortest time between two warnings about the store.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The result of sending the rows of a queue.
type Delivered = (QueueName, Result<Vec<Answered>, StoreError>);

pub(super) struct InFlight {
    client: Client,
    registry: Arc<Registry>,
    deliveries: JoinSet<Delivered>,
    /// The queues of these deliveries.
    busy: HashSet<QueueName>,
    /// The queues whose delivery has failed, and when.
    failed: HashMap<QueueName, Instant>,
    /// The rows of the deliveries that have ended.
    answered: Vec<Answered>,
    warned_at: Option<Instant>,
    /// The error of the latest failed delivery, until the relay takes it for its report.
    pub(super) error: Option<String>,
}

impl InFlight {
    pub(super) fn new(client: Client, registry: Arc<Registry>) -> Self {
        Self {
            client,
            registry,
            deliveries: JoinSet::new(),
            busy: HashSet::new(),
            failed: HashMap::new(),
            answered: Vec::new(),
            warned_at: None,
            error: None,
        }
    }

    /// Returns the queues whose rows must not be read now: those with a delivery in progress, or one that has just
    /// failed.
    pub(super) fn omitted_queues(&mut self) -> Vec<&QueueName> {
        self.failed.retain(|_, failed_at| failed_at.elapsed() < RETRY_PAUSE);
        self.busy.iter().chain(self.failed.keys()).collect()
    }

    /// Starts a delivery for each queue of a batch, and waits for them for a moment. Slower ones continue in the
    /// background.
    pub(super) async fn deliver(&mut self, rows: Vec<DueRow>, read_at: Instant) {
        let (queues, invalid) = delivery::by_queue(rows);
        self.answered.extend(invalid);
        let started: Vec<_> = queues.keys().cloned().collect();
        for (queue, rows) in queues {
            let client = self.client.clone();
            let registry = self.registry.clone();
            self.busy.insert(queue.clone());
            self.deliveries.spawn(in_process(boxed(async move {
                let answered =
                    before(read_at + MAX_BATCH_AGE, delivery::deliver(&client, &registry, &queue, rows)).await;
                (queue, answered.unwrap_or_else(|| Err(too_late(&client))))
            })));
        }

        let all_end = async {
            while started.iter().any(|queue| self.busy.contains(queue)) {
                self.one_ends().await;
            }
        };
        let _ = timeout(DELIVERY_WAIT, all_end).await;
    }

    /// Waits until a delivery ends, or forever if none is in progress.
    pub(super) async fn one_ends(&mut self) {
        match self.deliveries.join_next().await {
            Some(delivered) => self.end(delivered),
            None => pending().await,
        }
    }

    /// Returns the rows of the deliveries that have ended since the last call.
    pub(super) fn take_answered(&mut self) -> Vec<Answered> {
        while let Some(delivered) = self.deliveries.try_join_next() {
            self.end(delivered);
        }
        std::mem::take(&mut self.answered)
    }

    fn end(&mut self, delivered: Result<Delivered, JoinError>) {
        let (queue, result) = match delivered.map_err(JoinError::try_into_panic) {
            Ok(delivered) => delivered,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => return,
        };
        self.busy.remove(&queue);
        match result {
            Ok(answered) => self.answered.extend(answered),
            Err(error) => {
                if self.warned_at.is_none_or(|warned_at| warned_at.elapsed() >= WARNING_INTERVAL) {
                    self.warned_at = Some(Instant::now());
                    tracing::warn!(%queue, %error,
                        "outbox rows could not be enqueued; they stay in the outbox, in order");
                }
                self.error = Some(format!("queue {queue}: {error}"));
                self.failed.insert(queue, Instant::now());
            }
        }
    }
}

/// Returns the output of a future, or `None` at the deadline. Unlike a timeout, it never polls the future after the
/// deadline, even if the process was paused.
async fn before<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let guarded =
        poll_fn(|cx| if Instant::now() < deadline { future.as_mut().poll(cx).map(Some) } else { Poll::Ready(None) });
    timeout(deadline.saturating_duration_since(Instant::now()), guarded).await.ok().flatten()
}

fn too_late(client: &Client) -> StoreError {
    StoreError::timeout("relay", client.store().location().address.clone(), MAX_BATCH_AGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_old_batch_is_not_sent_even_if_it_could_be_at_once() {
        assert_eq!(before(Instant::now(), async { "sent" }).await, None);
        assert_eq!(before(Instant::now() + MAX_BATCH_AGE, async { "sent" }).await, Some("sent"));
    }
}
