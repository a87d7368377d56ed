//! Turns the outcome of an attempt into its transition, and passes that to the settler.

use std::sync::Arc;

use dtq_core::internal::{boxed, lock};
use dtq_core::store::{AdvanceRequest, Settlement, Transition};
use dtq_core::types::{Backoff, Delivery, ErrorKind, Failure};

use super::executor::Executor;
use super::inline::WorkflowHost;
use super::policy;
use super::settle::Finished;
use crate::task::outcome::AttemptOutcome;
use crate::worker::health::outage::format_millis;
use crate::worker::state::capacity::UnsettledPermit;
use crate::workflow::attempt::cancel_all_steps;

impl Executor {
    /// Decides the next status of a task whose attempt ended. A task whose cancellation was requested is
    /// cancelled, unless it succeeded.
    pub(super) fn decide(&self, delivery: &Delivery, backoff: &Backoff, ended: AttemptOutcome) -> Transition {
        let ended = ended.limit_result(self.worker.config.max_result);
        let lease = &delivery.lease;
        if !matches!(ended, AttemptOutcome::Succeeded(_))
            && let Some(cancelled) = self.cancelled(delivery)
        {
            return cancelled;
        }

        let failure = ended.failure().cloned();
        let transition = policy::decide(ended, lease.attempt, &delivery.policy, backoff, fastrand::f64());
        if let Some(failure) = failure {
            log_failure(delivery, &failure, &transition);
        }
        transition
    }

    /// Returns the transition for a task whose cancellation was requested. A workflow decides itself, because it may
    /// compensate first.
    pub(super) fn cancelled(&self, delivery: &Delivery) -> Option<Transition> {
        if self.worker.registry.get(&delivery.task).is_some_and(|task| task.def.workflow) {
            return None;
        }
        self.worker.leases.cancellation(&delivery.lease).map(|reason| Transition::Cancelled { reason })
    }

    /// Ends the attempt of a single task, with the last store calls that a workflow needs.
    pub(super) async fn conclude(
        &self,
        Settlement { delivery, mut transition }: Settlement,
        host: Option<Arc<WorkflowHost>>,
        may_be_workflow: bool,
        unsettled: UnsettledPermit,
    ) {
        let last_write = host.as_ref().and_then(|host| lock(&host.last_write).take());
        if let Some(write) = last_write.filter(|_| matches!(transition, Transition::Suspend(_))) {
            return boxed(self.suspend(write, Settlement { delivery, transition }, unsettled)).await;
        }
        let may_have_steps = may_be_workflow && !host.is_some_and(|host| host.leaves_no_steps());
        if may_have_steps && transition.status(delivery.policy.dead_letter).is_terminal() {
            transition = boxed(self.end_workflow(&delivery, transition)).await;
        }
        self.finish(delivery, transition, Some(unsettled));
    }

    /// Sends the last write of a workflow's attempt, and suspends the workflow.
    async fn suspend(&self, write: AdvanceRequest, settlement: Settlement, unsettled: UnsettledPermit) {
        let worker = &*self.worker;
        let sent = worker.abort.run_until_cancelled(worker.store().advance_and_settle(write, &settlement)).await;
        let Settlement { delivery, transition } = settlement;
        let transition = match sent {
            Some(Ok(true)) => {
                worker.leases.remove(&delivery.lease);
                return self.finish_without_settler(delivery, &transition);
            }
            Some(Ok(false)) => transition,
            Some(Err(error)) => {
                let failure = Failure::new(ErrorKind::Error, error.to_string());
                self.decide(&delivery, &Backoff::DEFAULT, AttemptOutcome::Retry { after: None, failure })
            }
            None => Transition::Release,
        };
        self.finish(delivery, transition, Some(unsettled));
    }

    /// Cancels the steps of a workflow, whatever ends it. Returns the transition that ends it, or another one if its
    /// steps could not be cancelled.
    async fn end_workflow(&self, delivery: &Delivery, end: Transition) -> Transition {
        let mut outage = self.worker.outage("cancel the steps of a workflow");
        let cancel = outage.until_answered(|| cancel_all_steps(self.worker.store(), &delivery.lease));
        match self.worker.abort.run_until_cancelled(cancel).await {
            Some(Ok(())) => end,
            Some(Err(error)) => {
                let failure = Failure::new(ErrorKind::Error, format!("its steps could not be cancelled: {error}"));
                self.decide(delivery, &Backoff::DEFAULT, AttemptOutcome::Retry { after: None, failure })
            }
            None => Transition::Release,
        }
    }

    /// Notes the end of an attempt that is already settled, or that is an inline step.
    pub(super) fn finish_without_settler(&self, delivery: Delivery, transition: &Transition) {
        self.note_end(&delivery, transition);
        if let Some(observer) = &self.observer {
            observer(Settlement { delivery, transition: transition.clone() });
        }
    }

    fn note_end(&self, delivery: &Delivery, transition: &Transition) {
        self.worker.head_start.record(transition);
        if let Some(task) = self.worker.registry.get(&delivery.task) {
            self.worker.counts.ended(delivery, task.def.name, transition);
        }
    }

    /// Notes the end of an attempt, and passes it to the settler.
    pub(super) fn finish(&self, delivery: Delivery, transition: Transition, unsettled: Option<UnsettledPermit>) {
        self.note_end(&delivery, &transition);
        // The receiver outlives the executor. If it did not, the lease would expire and the task would run again.
        let _ = self.finished.send(Finished { settlement: Settlement { delivery, transition }, unsettled });
    }

    /// Returns a task that did not run to its queue, unless it was cancelled.
    pub(super) fn release(&self, delivery: Delivery) {
        let transition = self.cancelled(&delivery).unwrap_or(Transition::Release);
        self.finish(delivery, transition, None);
    }
}

fn log_failure(delivery: &Delivery, failure: &Failure, transition: &Transition) {
    let lease = &delivery.lease;
    let retry_in = match transition {
        Transition::Retry { delay, .. }
        | Transition::RateLimited { delay, .. }
        | Transition::Postpone { delay, .. } => Some(format_millis(*delay).to_string()),
        _ => None,
    };
    let event = match (failure.kind, transition) {
        (ErrorKind::MissingKey, _) => "task postponed: an encryption key is missing",
        (_, Transition::Postpone { .. }) => "task postponed: this worker cannot decode it",
        (_, Transition::RateLimited { .. }) => "task postponed: it was rate limited",
        _ => "attempt failed",
    };
    tracing::warn!(id = %lease.task_id, task = %delivery.task, attempt = lease.attempt, error = ?failure.message,
        kind = failure.kind.as_str(), max_attempts = delivery.policy.max_attempts, retry_in,
        meta = delivery.metadata.log_field(), "{event}");
}
