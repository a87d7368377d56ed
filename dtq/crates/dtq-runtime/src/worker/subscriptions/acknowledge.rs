//! Settles messages. A delayed retry sends a copy of the message to its source. The copy waits in this process, unless
//! the server can keep it until it is due. `counted` says whether a retry uses an attempt.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{boxed, lock};
use dtq_core::store::messages::{AckOutcome, Disposition};
use dtq_core::store::{Result, StoreError};
use dtq_core::types::{ErrorKind, Incoming};

use super::subscription::Subscription;
use crate::subscriber::Settle;
use crate::worker::health::subscriber_stats::SubscriberStats;

const STOPPED: (ErrorKind, &str) = (ErrorKind::Cancelled, "its worker has stopped");
const UNRECEIVED: (ErrorKind, &str) = (ErrorKind::Retry, "its retry has found no subscriber");

/// Returns true if a dead letter is safer than a copy: this worker has left the channel, and its other listeners may
/// not be workers.
fn has_left_channel(subscription: &Subscription) -> bool {
    let def = subscription.def();
    def.form.is_channel() && def.keeps_dead_letters && subscription.worker.stopping.is_cancelled()
}

/// Settles a message. Retries until the server applies it or the worker has stopped.
pub(crate) async fn settle(subscription: &Arc<Subscription>, message: &Incoming, disposition: Disposition) {
    let def = subscription.def();
    let cannot_return = match disposition {
        Disposition::Release => def.form.is_channel(),
        Disposition::Retry | Disposition::Later { .. } => has_left_channel(subscription),
        _ => false,
    };
    if cannot_return {
        return give_up(subscription, message, STOPPED).await;
    }
    if disposition == Disposition::Release && subscription.worker.stopping.is_cancelled() {
        // Otherwise a pending read of this worker could receive the message again.
        subscription.reader_stopped.cancelled().await;
    }

    let delayed_copy = match &disposition {
        Disposition::Later { delay, counted } if def.retries_in_process() => Some((*delay, *counted)),
        _ => None,
    };

    // A copy in this process is lost in a crash, so the original is acknowledged first. The worker logs this
    // risk when it starts.
    let sent = if delayed_copy.is_some() { Disposition::Ack } else { disposition.clone() };
    match persist(subscription, message, Sent::Settlement(&sent)).await {
        Some(AckOutcome::Done) => record_settled(subscription, message, &disposition),
        Some(AckOutcome::Lost) => {
            record_lost(subscription, message);
            return;
        }
        Some(AckOutcome::Unreceived) => return give_up(subscription, message, UNRECEIVED).await,
        None => return,
    }

    if let Some((delay, counted)) = delayed_copy {
        keep_copy(subscription.clone(), message.clone(), delay, counted);
    }
}

/// Returns a suspect to its source before its handler has started. Its attempt does not count.
pub(super) async fn release_suspect(subscription: &Subscription, message: &Incoming) {
    persist(subscription, message, Sent::Settlement(&Disposition::Release)).await;
}

/// Turns a message into a dead letter, because its channel cannot deliver it again.
async fn give_up(subscription: &Subscription, message: &Incoming, (kind, reason): (ErrorKind, &str)) {
    let dead = Disposition::Dead { kind, reason: reason.into() };
    if persist(subscription, message, Sent::Settlement(&dead)).await.is_some() {
        record_settled(subscription, message, &dead);
    }
}

/// Keeps a copy until its delay is over. If the worker stops first, the copy is sent early, or becomes a
/// dead letter if it is for a channel.
fn keep_copy(subscription: Arc<Subscription>, message: Incoming, delay: Duration, counted: bool) {
    let tracker = subscription.worker.tracker.clone();
    tracker.spawn(in_process(boxed(async move {
        subscription.reader_stopped.run_until_cancelled(tokio::time::sleep(delay)).await;
        if has_left_channel(&subscription) {
            give_up(&subscription, &message, STOPPED).await;
        } else if persist(&subscription, &message, Sent::Copy { counted }).await == Some(AckOutcome::Unreceived) {
            give_up(&subscription, &message, UNRECEIVED).await;
        }
    })));
}

/// What to send to the server.
#[derive(Clone, Copy)]
enum Sent<'a> {
    Settlement(&'a Disposition),
    Copy { counted: bool },
}

/// Sends a disposition or a copy, and retries until the server applies it. Returns `None` if the worker stopped
/// first. A retry is safe, because it can only create a duplicate.
async fn persist(subscription: &Subscription, message: &Incoming, sent: Sent<'_>) -> Option<AckOutcome> {
    let mut outage = subscription.outage("settle messages");
    let mut may_be_applied = false;
    loop {
        let reply = match sent {
            Sent::Settlement(disposition) => subscription.consumer.settle(message, disposition).await,
            Sent::Copy { counted } => subscription.consumer.requeue(message, counted).await,
        };
        let pause = match reply {
            Ok(reply) => {
                outage.record_success();
                // If an earlier call was applied but its reply was lost, the server reports the message as lost. That
                // must count as done, or the caller would drop the copy for a delayed retry.
                return Some(if may_be_applied && reply == AckOutcome::Lost { AckOutcome::Done } else { reply });
            }
            // Also retry rejected calls. An operator can solve the problem, such as a dead letter destination
            // of the wrong type, and the message must not be lost.
            Err(error) => {
                may_be_applied |= error.may_be_applied();
                outage.record_failure(&error)
            }
        };
        if subscription.worker.leaving.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            subscription.worker.settlement_failed.store(true, Ordering::Release);
            return None;
        }
    }
}

fn record_settled(subscription: &Subscription, message: &Incoming, disposition: &Disposition) {
    let def = subscription.def();
    count(&mut lock(&subscription.stats), disposition, def.keeps_dead_letters);

    let subscriber = def.name;
    let source = &message.source;
    let id = message.id.as_deref();
    let attempt = message.attempt();
    match disposition {
        Disposition::Dead { kind, reason } => {
            let kind = kind.as_str();
            match def.dead_letter_destination() {
                Some(to) => {
                    tracing::error!(subscriber, source, id, attempt, kind, reason, to, "message dead-lettered");
                }
                None => tracing::error!(subscriber, source, id, attempt, kind, reason, "failed message dropped"),
            }
        }
        Disposition::Release => {
            tracing::info!(subscriber, source, id, attempt, "unfinished message released; the attempt does not count");
        }
        disposition => tracing::debug!(subscriber, source, id, attempt, ending = ?disposition, "settled"),
    }
}

/// Counts a disposition that the server applied.
fn count(stats: &mut SubscriberStats, disposition: &Disposition, keeps_dead_letters: bool) {
    match disposition {
        Disposition::Ack => stats.acked += 1,
        Disposition::Retry | Disposition::Later { .. } => stats.retried += 1,
        Disposition::Dead { .. } if keeps_dead_letters => stats.dead_lettered += 1,
        Disposition::Dead { .. } | Disposition::Drop => stats.dropped += 1,
        Disposition::Release => {}
    }
}

fn record_lost(subscription: &Subscription, message: &Incoming) {
    lock(&subscription.stats).lost += 1;
    tracing::warn!(
        subscriber = subscription.def().name,
        source = message.source,
        id = message.id.as_deref(),
        attempt = message.attempt(),
        "lease lost: this attempt's settlement was rejected (was the worker paused longer than min_idle?)"
    );
}

/// Settles a message when its handler requests it.
#[async_trait]
impl Settle for Subscription {
    async fn settle(&self, message: &Incoming, disposition: Disposition) -> Result<AckOutcome, StoreError> {
        self.in_progress.end(message.id.as_deref());
        let disposition = match disposition {
            Disposition::Retry if message.attempt() >= self.def().max_attempts => Disposition::Dead {
                kind: ErrorKind::Retry,
                reason: "the handler requested a retry on the last attempt".into(),
            },
            disposition => disposition,
        };
        let settling = self.consumer.settle(message, &disposition).await?;
        match settling {
            AckOutcome::Done => record_settled(self, message, &disposition),
            AckOutcome::Lost => record_lost(self, message),
            AckOutcome::Unreceived => give_up(self, message, UNRECEIVED).await,
        }
        Ok(settling)
    }
}
