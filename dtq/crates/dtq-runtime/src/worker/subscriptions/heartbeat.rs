//! Renews messages and cleans up after lost consumers, in a thread of its own.

use std::sync::Arc;
use std::time::Duration;

use dtq_core::internal::join_boxed;
use dtq_core::store::Result;
use dtq_core::store::messages::Consumer;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::subscription::Subscription;
use crate::worker::health::supervise::{on_own_thread, supervise};
use crate::worker::state::WorkerState;

/// The longest time between two heartbeats.
const MAX_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two cleanups.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);

/// How long the removal of the consumer may take.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the thread. The returned receiver resolves when the thread has ended.
pub(crate) fn start(
    worker: Arc<WorkerState>,
    subscriptions: Vec<Arc<Subscription>>,
) -> std::io::Result<oneshot::Receiver<()>> {
    on_own_thread("dtq-messages", async move {
        join_boxed(
            subscriptions.iter().map(|subscription| supervise("renew messages", || run(&worker.leaving, subscription))),
        )
        .await;
    })
}

async fn run(leaving: &CancellationToken, subscription: &Subscription) {
    let consumer = subscription.consumer.dedicated();
    // A third of `min_idle`, so two renewals may fail before another consumer reclaims a message.
    let pause = subscription.def().min_idle.map_or(MAX_INTERVAL, |idle| (idle / 3).min(MAX_INTERVAL));
    let mut outage = subscription.outage("renew messages");
    let mut cleaned_at: Option<Instant> = None;

    loop {
        let cleans_up = cleaned_at.is_none_or(|at| at.elapsed() >= CLEANUP_INTERVAL);
        let pause = match round(subscription, &*consumer, cleans_up).await {
            Ok(()) => {
                outage.record_success();
                if cleans_up {
                    cleaned_at = Some(Instant::now());
                }
                pause
            }
            Err(error) => outage.record_failure(&error),
        };
        if leaving.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            break;
        }
    }

    // If this fails, other workers notice the missing heartbeats.
    if let Ok(Err(error)) = tokio::time::timeout(LEAVE_TIMEOUT, consumer.deregister()).await {
        tracing::debug!(%error, "consumer could not be removed from the server; other workers will clean up");
    }
}

async fn round(subscription: &Subscription, consumer: &dyn Consumer, cleans_up: bool) -> Result<()> {
    let subscriber = subscription.def().name;
    for id in subscription.in_progress.lost(consumer.renew().await?) {
        tracing::warn!(subscriber, id, "lease lost: another consumer reclaimed the message; its handler is cancelled");
    }
    if cleans_up {
        let cleanup = consumer.clean_up().await?;
        if cleanup != Default::default() {
            let recovered = cleanup.recovered;
            let forgotten = cleanup.removed_consumers;
            let trimmed = cleanup.trimmed;
            tracing::debug!(subscriber, recovered, forgotten, trimmed, "cleaned up after dead consumers");
        }
    }
    Ok(())
}
