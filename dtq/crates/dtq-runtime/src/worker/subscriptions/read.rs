//! The read loop of a subscriber. It reads only while a slot is free.

use std::sync::Arc;

use dtq_core::internal::join_boxed;
use dtq_core::store::messages::Disposition;
use dtq_core::store::{BATCH, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::subscription::Subscription;
use super::{MAX_BLOCK, acknowledge};
use crate::worker::health::observer::CallObserver;
use crate::worker::health::readiness::LoopMonitor;

pub(crate) struct Reader {
    subscription: Arc<Subscription>,
    /// One permit for each message that this worker may own for the subscriber.
    permits: Arc<Semaphore>,
    observer: CallObserver,
}

impl Reader {
    pub(crate) fn new(subscription: Arc<Subscription>, monitor: &LoopMonitor) -> Self {
        let observer = CallObserver::new(monitor, &subscription.worker.liveness);
        let permits = subscription.max_messages().min(Semaphore::MAX_PERMITS);
        Self { subscription, permits: Arc::new(Semaphore::new(permits)), observer }
    }

    /// Reads messages until the worker stops. A pending read is never dropped, because its messages would be
    /// lost or stay pending.
    pub(crate) async fn run(&self) {
        let stopping = &self.subscription.worker.stopping;
        let mut outage = self.subscription.outage("read messages");
        let mut prepared = false;
        let mut max_messages = BATCH;

        while let Some(Some(permits)) = stopping.run_until_cancelled(self.permits(max_messages)).await {
            let read = if prepared {
                self.read(permits).await.map(|had_suspects| {
                    // Only one suspect can start at a time, so the others of a larger read would be released again.
                    max_messages = if had_suspects { 1 } else { BATCH };
                })
            } else {
                let result = self.prepare().await;
                prepared = result.is_ok();
                result
            };
            match read {
                Ok(()) => outage.record_success(),
                Err(error) => {
                    let pause = outage.record_failure(&error);
                    stopping.run_until_cancelled(tokio::time::sleep(pause)).await;
                }
            }
        }
        let unread = self.subscription.consumer.stop_reading().await;
        let release = |message| acknowledge::settle(&self.subscription, message, Disposition::Release);
        join_boxed(unread.iter().map(release)).await;
    }

    /// Waits for a permit and a free slot, and returns permits for up to `max` free slots. Messages stay on the
    /// server until then, where other workers can read them.
    async fn permits(&self, max: usize) -> Option<OwnedSemaphorePermit> {
        let mut permits = self.permits.clone().acquire_owned().await.ok()?;
        let slots = self.subscription.worker.slots.shared.wait_for_free().await;
        let more = self.permits.available_permits().min(slots.saturating_sub(1)).min(max - 1);
        if let Ok(rest) = self.permits.clone().try_acquire_many_owned(u32::try_from(more).unwrap_or(0)) {
            permits.merge(rest);
        }
        Some(permits)
    }

    async fn prepare(&self) -> Result<()> {
        self.observer.observe("read messages", self.subscription.consumer.prepare()).await
    }

    /// Reads messages and starts them. Returns true if any was a suspect.
    async fn read(&self, permits: OwnedSemaphorePermit) -> Result<bool> {
        let block = self.subscription.worker.config.poll.min(MAX_BLOCK);
        let read = self.subscription.consumer.read(permits.num_permits(), block);
        let messages = self.observer.observe_blocking("read messages", block, read).await?;
        Ok(self.subscription.start_isolated(messages, permits).await)
    }
}
