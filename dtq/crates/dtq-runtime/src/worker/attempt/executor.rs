//! What the attempts of a worker share.
//!
//! A delivery passes three stages. `start.rs` registers its lease for renewal, `run.rs` or `run_batch.rs` calls its
//! function, and `finish.rs` ends the attempt. Every path must reach that last stage, or the worker would renew the
//! lease forever.

use std::sync::Arc;
use std::time::Duration;

use dtq_core::store::Settlement;
use dtq_core::types::Delivery;
use tokio::sync::mpsc;

use super::batches::Batches;
use super::settle::Finished;
use crate::worker::state::WorkerState;
use crate::worker::state::slots::Slots;
use crate::workflow::deadline::DeadlineChecker;

/// How long an inline step waits for a slot that a pending claim has reserved.
const SLOT_PATIENCE: Duration = Duration::from_millis(50);

/// Learns of the attempts that do not pass the settler: inline steps, and suspensions that are sent with a write.
pub(crate) type Observer = Arc<dyn Fn(Settlement) + Send + Sync>;

/// Runs the attempts of a worker.
#[derive(Clone)]
pub(crate) struct Executor {
    pub(crate) worker: Arc<WorkerState>,
    /// Receives finished attempts. The settler ends when all senders are dropped.
    pub(super) finished: mpsc::UnboundedSender<Finished>,
    pub(super) batches: Arc<Batches>,
    pub(super) deadlines: Arc<DeadlineChecker>,
    pub(crate) slot_patience: Duration,
    pub(crate) observer: Option<Observer>,
}

impl Executor {
    /// `max_batch_wait` limits how long the tasks of a batch wait for others.
    pub(crate) fn new(
        worker: Arc<WorkerState>,
        finished: mpsc::UnboundedSender<Finished>,
        max_batch_wait: Duration,
    ) -> Self {
        let batches = Arc::new(Batches::new(worker.slots.sum(Slots::count), max_batch_wait));
        Self { worker, finished, batches, deadlines: Arc::default(), slot_patience: SLOT_PATIENCE, observer: None }
    }

    /// Asks the store which of these tasks may still start after they waited. None may if the worker stops first.
    pub(super) async fn may_start(&self, deliveries: Vec<Delivery>) -> Vec<bool> {
        let mut outage = self.worker.outage("check tasks before starting them");
        let check = outage.until_answered(|| self.worker.store().may_start(deliveries.clone()));
        match self.worker.stopping.run_until_cancelled(check).await {
            Some(Ok(replies)) => replies,
            Some(Err(error)) => {
                // The tasks start anyway. If they were released, they would be claimed and fail this check without end.
                tracing::error!(%error, tasks = deliveries.len(),
                    "tasks could not be checked before starting; starting them anyway");
                vec![true; deliveries.len()]
            }
            None => vec![false; deliveries.len()],
        }
    }
}
