//! Handles one message: waits for its turn and for a slot, calls the handler, and settles the message.

use std::sync::Arc;
use std::time::Duration;

use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{boxed, lock};
use dtq_core::store::messages::Disposition;
use dtq_core::types::{ErrorKind, Incoming, Metadata};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::acknowledge;
use super::ending::{decide, over_max_attempts};
use super::ordering::Ticket;
use super::subscription::Subscription;
use crate::handler::panics;
use crate::subscriber::{Message, MessageCall};
use crate::task::outcome::AttemptOutcome;
use crate::worker::attempt::blocking::Handler;
use crate::worker::attempt::run_handler;
use crate::worker::health::outage::format_millis;

impl Subscription {
    /// Starts to handle a message. Messages with the same key keep the order of the calls. `permit` is the
    /// message's share of the subscriber's limit.
    pub(super) fn start(self: &Arc<Self>, message: Incoming, permit: OwnedSemaphorePermit) -> JoinHandle<()> {
        lock(&self.stats).read += 1;
        let key = self.order.as_ref().map(|order| order.of(&message)).transpose();
        let this = self.clone();
        // Enters the queue here, before the next message is read.
        let ticket = match key {
            Ok(key) => Ok(key.map(|key| self.key_queues.enter(key))),
            Err(error) => Err(undecodable(error)),
        };
        self.worker.tracker.spawn(in_process(boxed(async move {
            this.handle(message, ticket).await;
            drop(permit);
        })))
    }

    async fn handle(self: &Arc<Self>, incoming: Incoming, ticket: Result<Option<Ticket>, Disposition>) {
        let token = CancellationToken::new();
        self.in_progress.begin(incoming.id.as_deref(), &token);
        let mut message = self.message(incoming, &token);

        let (ending, ticket) = match ticket {
            Err(ending) => (ending, None),
            Ok(ticket) => (self.attempts(&mut message, &token, ticket.as_ref()).await, ticket),
        };

        // From here on, the message is expected to disappear from the pending list.
        self.in_progress.end(message.id());
        if !message.is_settled().await {
            acknowledge::settle(self, message.incoming(), ending).await;
        }
        drop(ticket);
    }

    /// Runs an attempt. A message with a ticket is also retried here, because a copy would lose its place in the order.
    async fn attempts(
        self: &Arc<Self>,
        message: &mut Message,
        lease: &CancellationToken,
        ticket: Option<&Ticket>,
    ) -> Disposition {
        loop {
            let attempt = panics::catch(self.attempt(message, ticket)).await;
            // User code also runs outside of the handler, for example in a destructor.
            let ending = attempt.unwrap_or_else(|panicked| self.decide(message, panicked));
            let (delay, counted) = match ending {
                Disposition::Retry => (Duration::ZERO, true),
                Disposition::Later { delay, counted } => (delay, counted),
                _ => return ending,
            };
            if ticket.is_none() || message.is_settled().await {
                return ending;
            }
            let wait = lease.run_until_cancelled(tokio::time::sleep(delay));
            let Some(Some(())) = self.worker.stopping.run_until_cancelled(wait).await else { return ending };

            lock(&self.stats).retried += 1;
            let mut next = message.incoming().clone();
            next.deliveries = next.deliveries.saturating_add(counted.into());
            *message = self.message(next, lease);
        }
    }

    /// Returns the message of one attempt. It has its own token, which a timeout cancels.
    fn message(self: &Arc<Self>, incoming: Incoming, lease: &CancellationToken) -> Message {
        Message::new(incoming, *self.def(), self.worker.states.clone(), lease.child_token(), Some(self.clone()))
    }

    async fn attempt(&self, message: &Message, ticket: Option<&Ticket>) -> Disposition {
        let token = message.token();
        let slots = &self.worker.slots;
        let slot = async {
            if let Some(ticket) = ticket {
                ticket.wait().await;
            }
            slots.acquire(self.def().blocking).await
        };
        let Some(Some(slot)) = self.worker.stopping.run_until_cancelled(slot).await else {
            return Disposition::Release;
        };
        if token.is_cancelled() {
            // Another consumer reclaimed the message while it waited. The server rejects this settlement.
            return Disposition::Release;
        }
        if let Some(ending) = over_max_attempts(message.attempt(), self.def()) {
            return ending;
        }

        let returned = CancellationToken::new();
        let call = MessageCall { message: message.clone(), thread: slots.threads.thread(Some(&returned)) };
        let span = tracing::error_span!(target: "dtq::attempt", "message", subscriber = self.def().name,
            source = message.source(), id = message.id(), attempt = message.attempt());
        let handler = || (self.registration.handler)(call).instrument(span);
        let identity = Handler {
            function: self.def().name,
            aliases: &[],
            id: &message.id().unwrap_or_default(),
            metadata: &Metadata::new(),
        };
        let ended =
            run_handler(&self.worker, identity, token, self.def().timeout, Duration::ZERO, async {}, handler).await;

        let ending = match ended {
            Some(ended) => self.decide(message, ended),
            None => Disposition::Release,
        };
        if !returned.is_cancelled() {
            slots.keep_while_hanging(
                slot,
                returned,
                self.def().name.to_owned(),
                message.id().unwrap_or_default().to_owned(),
                Metadata::new(),
            );
        }
        ending
    }

    fn decide(&self, message: &Message, ended: AttemptOutcome) -> Disposition {
        let failure = ended.failure().cloned();
        let ending = decide(ended, message.attempt(), self.def(), fastrand::f64());
        if let Some(failure) = failure {
            let retry_in = match &ending {
                Disposition::Later { delay, .. } => Some(format_millis(*delay).to_string()),
                _ => None,
            };
            tracing::warn!(subscriber = self.def().name, source = message.source(), id = message.id(), attempt = message.attempt(),
                error = ?failure.message, kind = failure.kind.as_str(), retry_in, "attempt failed");
        }
        ending
    }
}

fn undecodable(error: String) -> Disposition {
    Disposition::Dead { kind: ErrorKind::Undecodable, reason: error }
}
