//! The read loop of a subscriber. It reads only while a slot is free.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::LONGEST_BLOCK;
use super::subscribed::Subscribed;
use crate::store::{BATCH, Result};
use crate::worker::health::readiness::LoopMonitor;

pub(crate) struct Reader {
    subscribed: Arc<Subscribed>,
    /// One permit for each message that this worker may hold for the subscriber.
    permits: Arc<Semaphore>,
    monitor: LoopMonitor,
}

impl Reader {
    pub(crate) fn new(subscribed: Arc<Subscribed>, monitor: LoopMonitor) -> Self {
        let permits = subscribed.max_messages().min(Semaphore::MAX_PERMITS);
        Self { subscribed, permits: Arc::new(Semaphore::new(permits)), monitor }
    }

    /// Reads messages until the worker stops. A pending read is never dropped, because its messages would be
    /// lost or stay pending.
    pub(crate) async fn run(&self) {
        let stopping = &self.subscribed.worker.stopping;
        let mut outage = self.subscribed.outage("read messages");
        let (mut prepared, mut most) = (false, BATCH);
        while let Some(Some(permits)) = stopping.run_until_cancelled(self.permits(most)).await {
            let read = match prepared {
                true => self.read(permits).await.map(|had_suspects| most = if had_suspects { 1 } else { BATCH }),
                false => self.prepare().await.map(|()| prepared = true),
            };
            match read {
                Ok(()) => outage.over(),
                Err(error) => {
                    let pause = outage.failed(&error);
                    stopping.run_until_cancelled(tokio::time::sleep(pause)).await;
                }
            }
        }
    }

    /// Waits for a permit and a free slot, and returns permits for up to `most` free slots. Messages stay on the
    /// server until then, where other workers can read them.
    async fn permits(&self, most: usize) -> Option<OwnedSemaphorePermit> {
        let mut permits = self.permits.clone().acquire_owned().await.ok()?;
        let slots = self.subscribed.worker.slots.some_free().await;
        let more = self.permits.available_permits().min(slots.saturating_sub(1)).min(most - 1);
        if let Ok(rest) = self.permits.clone().try_acquire_many_owned(u32::try_from(more).unwrap_or(0)) {
            permits.merge(rest);
        }
        Some(permits)
    }

    async fn prepare(&self) -> Result<()> {
        self.monitor.call_started(Instant::now());
        self.subscribed.inbox.prepare().await?;
        self.monitor.call_succeeded();
        Ok(())
    }

    /// Reads messages and starts them. Returns true if any was a suspect.
    async fn read(&self, permits: OwnedSemaphorePermit) -> Result<bool> {
        let block = self.subscribed.worker.config.poll.min(LONGEST_BLOCK);
        self.monitor.call_started(Instant::now() + block);
        let pending = self.subscribed.worker.liveness.blocking_call("read messages", block);
        let messages = self.subscribed.inbox.read(permits.num_permits(), block).await?;
        drop(pending);
        self.monitor.call_succeeded();
        Ok(self.subscribed.start_isolated(messages, permits).await)
    }
}
