//! Runs the tasks of a batch in one call of their function, and ends the attempt of each.

use std::sync::Arc;

use dtq_core::internal::boxed;
use dtq_core::internal::simulation::in_process;
use dtq_core::types::{Backoff, Delivery, Lease, Metadata};
use tokio_util::sync::CancellationToken;

use super::batches::{Member, OpenBatch};
use crate::handler::panics;
use crate::task::definition::BatchOptions;
use crate::task::outcome::AttemptOutcome;
use crate::worker::state::capacity::Permits;

use super::executor::Executor;
use super::run::Role;

impl Executor {
    /// Adds a task to its batch. The first task of a batch starts it.
    pub(super) fn join_batch(
        &self,
        batch: BatchOptions,
        delivery: Delivery,
        token: CancellationToken,
        permits: Permits,
    ) {
        // The batch acquires one slot for all its tasks when it starts.
        drop(permits);
        let Some(opened) = self.batches.add(&batch, delivery, token, &self.worker) else { return };
        let this = self.clone();
        self.worker.tracker.spawn(in_process(boxed(async move {
            let leave = |member: Member| this.release(member.delivery);
            let permit = this.batches.wait(&batch, &opened, &this.worker, leave).await;
            this.run_batch(&opened, permit).await;
        })));
    }

    fn release_all(&self, members: Vec<Member>) {
        for member in members {
            self.release(member.delivery);
        }
    }

    /// Returns the tasks of a batch that may still start, and releases the others.
    async fn startable(&self, members: Vec<Member>) -> Vec<Member> {
        let deliveries = members.iter().map(|member| member.delivery.clone()).collect();
        let mut replies = self.may_start(deliveries).await.into_iter();
        let may_start = |member: &Member| replies.next() == Some(true) && !member.token.is_cancelled();
        let (members, refused): (Vec<_>, Vec<_>) = members.into_iter().partition(may_start);
        self.release_all(refused);
        members
    }

    /// Waits for a slot, and runs one attempt of each task in a batch. `permit` is the lease with which the batch has
    /// taken its concurrency permit.
    async fn run_batch(&self, batch: &Arc<OpenBatch>, permit: Option<Lease>) {
        let worker = &*self.worker;
        // Only known tasks form batches.
        let Some(registration) = worker.registry.get(batch.task()) else { return };
        let slot = worker.slots.of(&batch.queue).acquire(registration.def.blocking);
        let slot = worker.stopping.run_until_cancelled(slot).await.flatten();
        // The batch has kept growing until now. Otherwise a worker with one slot would run batches of one task.
        let members = self.batches.take_members(batch);
        let Some(slot) = slot else { return self.release_all(members) };

        let members = self.startable(members).await;
        let Some(mut first) = members.first().map(|member| member.delivery.clone()) else { return };
        let needs_permit = registration.def.batch.is_some_and(|batch| batch.concurrency.is_some());
        if needs_permit && permit.as_ref() != Some(&first.lease) {
            // The task whose lease took the permit has left the batch, which frees the permit.
            return self.release_all(members);
        }
        // The function runs with the delivery of the first task, but with the timeout and metadata of the batch.
        first.policy.timeout = registration.def.policy.timeout;
        // Log lines and enqueued tasks get the metadata that all tasks share, and the trace context of the first.
        let is_shared =
            |key: &str, value: &str| members.iter().all(|member| member.delivery.metadata.get(key) == Some(value));
        first.metadata.retain(|key, value| key == Metadata::TRACEPARENT || is_shared(key, value));

        // The batch has its own token, so that the cancellation of one task does not stop the others.
        let attempt = self.run(&first, &members[1..], registration, CancellationToken::new(), Role::Task(slot));
        let ended = panics::catch(attempt).await;
        let outcomes = match ended {
            Ok(None) => return self.release_all(members),
            Ok(Some(AttemptOutcome::Batch(each))) => each,
            Ok(Some(for_all)) | Err(for_all) => vec![for_all; members.len()],
        };

        let mut outcomes = outcomes.into_iter();
        for Member { delivery, .. } in members {
            let Some(ended) = outcomes.next() else {
                self.release(delivery);
                continue;
            };
            let ended = worker.plan_postponement(&delivery, ended).await;
            let decided = panics::catch(async { self.decide(&delivery, &registration.def.backoff, ended) }).await;
            let transition = decided.unwrap_or_else(|panicked| self.decide(&delivery, &Backoff::DEFAULT, panicked));
            self.finish(delivery, transition, None);
        }
    }
}
