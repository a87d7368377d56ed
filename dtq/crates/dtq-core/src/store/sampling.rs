//! Samples the queues for their time series. Each minute, the first process to ask samples all queues.

use std::time::Duration;

use super::{Measurement, QueueStatus, Result, Store};
use crate::internal::join_boxed;
use crate::types::{QueueName, QueueSample, Timestamp};

/// Samples all queues with unfinished tasks, unless another caller was first in this minute.
///
/// # Errors
/// Returns an error if the store fails. A queue that fails does not affect the others.
pub async fn sample_queues(store: &dyn Store) -> Result<()> {
    /// The number of concurrent calls. It is small, so that heartbeats on the same connection do not wait.
    const AT_ONCE: usize = 16;
    let Some(now) = store.try_lock_sampling().await? else { return Ok(()) };
    let mut results = Vec::new();
    for queues in store.queues().await?.chunks(AT_ONCE) {
        results.extend(join_boxed(queues.iter().map(|queue| sample(store, queue, now))).await);
    }
    results.into_iter().collect()
}

async fn sample(store: &dyn Store, queue: &QueueName, now: Timestamp) -> Result<()> {
    let QueueStatus { stats, oldest_ready, .. } = store.queue_status(queue).await?;
    if stats.unfinished() == 0 {
        return Ok(());
    }
    let oldest = now.since(oldest_ready.unwrap_or(now));
    let sample = QueueSample { queued: stats.queued, running: stats.running, oldest, expired: stats.expired };
    store.add_to_series(queue, Measurement::Sample(sample)).await
}

/// Calls [`sample_queues`] twice a minute, so that no minute of the store's clock is missed. Never returns.
pub async fn keep_sampling(store: &dyn Store) {
    loop {
        tokio::time::sleep(Duration::from_secs(30)).await;
        if let Err(error) = sample_queues(store).await {
            tracing::debug!(%error, "queues could not be sampled");
        }
    }
}
