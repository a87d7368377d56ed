//! Isolates [suspects](Incoming::suspect), so that a poison message cannot use up the attempts of the others.
//!
//! A read can return many suspects, and a crash costs each of them an attempt. So the subscriber releases all but one
//! before it starts any handler, and reads nothing while that one runs, for up to a minute. It then reads one message
//! at a time for as long as it gets suspects, so that it does not release the same ones again and again.

use std::sync::Arc;
use std::time::Duration;

use dtq_core::internal::join_boxed;
use dtq_core::types::Incoming;
use tokio::sync::OwnedSemaphorePermit;

use super::acknowledge;
use super::subscription::Subscription;

/// How long a running suspect stops the reads of its subscriber.
const PROBATION: Duration = Duration::from_secs(60);

/// The time until the next read if the worker may not start a suspect now.
const PAUSE: Duration = Duration::from_secs(1);

impl Subscription {
    /// Starts the messages of one read, and at most one suspect among them. Returns when the subscriber may read again,
    /// with true if there was a suspect.
    pub(super) async fn start_isolated(
        self: &Arc<Self>,
        messages: Vec<Incoming>,
        mut permits: OwnedSemaphorePermit,
    ) -> bool {
        let has_suspects = messages.iter().any(|message| message.suspect);
        let guard = if has_suspects { self.worker.isolation.try_start() } else { None };
        let mut may_start_suspect = guard.is_some();
        let mut started = Vec::new();
        let mut released = Vec::new();
        for message in messages {
            if !message.suspect {
                started.push(message);
            } else if may_start_suspect {
                may_start_suspect = false;
                started.push(message);
            } else {
                released.push(message);
            }
        }
        join_boxed(released.iter().map(|message| acknowledge::release_suspect(self, message))).await;

        let mut suspect = None;
        for message in started {
            // The server may return more messages than requested. Handle them all, because they are already
            // delivered. The extra ones get an empty permit.
            let Some(permit) = permits.split(1).or_else(|| permits.split(0)) else { continue };
            if message.suspect {
                tracing::info!(
                    subscriber = self.def().name,
                    id = message.id,
                    attempt = message.attempt(),
                    "suspected poison message started; the subscriber reads no other message until it ends or has run \
                     for a minute"
                );
                suspect = Some(self.start(message, permit));
            } else {
                self.start(message, permit);
            }
        }
        drop(permits);

        let stopping = &self.worker.stopping;
        if let Some(suspect) = suspect {
            stopping.run_until_cancelled(tokio::time::timeout(PROBATION, suspect)).await;
        } else if has_suspects {
            stopping.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
        }
        drop(guard);
        has_suspects
    }
}
