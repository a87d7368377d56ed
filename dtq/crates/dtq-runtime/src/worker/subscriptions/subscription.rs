//! The state of a running subscriber.

use std::sync::{Arc, Mutex};

use dtq_core::store::messages::Consumer;
use dtq_core::types::SubscriberDef;
use tokio_util::sync::CancellationToken;

use super::in_progress::InProgress;
use super::ordering::KeyQueues;
use crate::subscriber::{OrderKey, SubscriberRegistration};
use crate::worker::health::outage::{Outage, SharedOutage};
use crate::worker::health::subscriber_stats::SubscriberStats;
use crate::worker::state::WorkerState;

/// A running subscriber.
pub(super) struct Subscription {
    pub(super) registration: SubscriberRegistration,
    pub(super) consumer: Arc<dyn Consumer>,
    pub(super) worker: Arc<WorkerState>,
    shared_outage: Arc<SharedOutage>,
    pub(super) order: Option<OrderKey>,
    pub(super) key_queues: Arc<KeyQueues>,
    pub(super) in_progress: InProgress,
    pub(super) stats: Arc<Mutex<SubscriberStats>>,
    /// Fires when the reader has stopped. A message that is released earlier would be read by this worker
    /// again.
    pub(super) reader_stopped: CancellationToken,
}

dtq_core::impl_debug!(Subscription { def: self.def(), .. });

impl Subscription {
    pub(super) fn new(
        registration: SubscriberRegistration,
        consumer: Arc<dyn Consumer>,
        worker: Arc<WorkerState>,
        shared_outage: Arc<SharedOutage>,
    ) -> Self {
        // The template was validated at start.
        let order = registration.def.ordered_by.and_then(|template| OrderKey::parse(template).ok());
        Self {
            registration,
            consumer,
            worker,
            shared_outage,
            order,
            key_queues: Arc::default(),
            in_progress: InProgress::default(),
            stats: Arc::new(Mutex::new(SubscriberStats {
                subscriber: registration.def.name,
                ..SubscriberStats::default()
            })),
            reader_stopped: CancellationToken::new(),
        }
    }

    pub(super) fn def(&self) -> &SubscriberDef {
        &self.registration.def
    }

    /// Returns the outage state of one loop. `operation` names its call in log lines.
    pub(super) fn outage(&self, operation: &'static str) -> Outage {
        Outage::new(operation, &self.shared_outage).of_subscriber(self.def().name)
    }

    /// Returns the maximum number of messages that this worker may own for the subscriber.
    pub(super) fn max_messages(&self) -> usize {
        let own = self.def().concurrency.and_then(|messages| usize::try_from(messages).ok());
        let config = &self.worker.config;
        // Each thread gets one running and one waiting message. More would starve the tasks, which queue behind them.
        let for_threads = if self.def().blocking { config.threads.saturating_mul(2) } else { usize::MAX };
        own.unwrap_or(config.concurrency.min(for_threads))
    }
}
