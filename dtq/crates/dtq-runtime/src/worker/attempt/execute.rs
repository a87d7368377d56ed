//! Takes an attempt from its delivery to its transition.
//!
//! [`Executor::start`] registers the lease for renewal. From then on, every path must reach [`Executor::finish`], which
//! passes a transition to the settler. Otherwise the worker would renew the lease forever. A single task gets there
//! through `launch`, `attempt`, `run` and `decide`. A batch uses `join_batch` and `run_batch` in place of `attempt`.
//! Only [`Executor::suspend`] may settle an attempt itself.
//!
//! Rare paths are awaited through `boxed`, to keep the future of an ordinary attempt small.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{boxed, lock};
use dtq_core::store::{AdvanceRequest, Settlement, ShortHistory, Transition};
use dtq_core::types::{Backoff, Delivery, ErrorKind, Failure};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::batches::Batches;
use super::inline::WorkflowHost;
use super::policy;
use super::run::Role;
use super::settle::Finished;
use crate::handler::panics;
use crate::task::definition::TaskDef;
use crate::task::outcome::AttemptOutcome;
use crate::worker::health::outage::format_millis;
use crate::worker::state::WorkerState;
use crate::worker::state::capacity::{Permits, UnsettledPermit};
use crate::worker::state::isolation::IsolationGuard;
use crate::worker::state::slots::Slots;
use crate::workflow::attempt::cancel_all_steps;
use crate::workflow::deadline::{self, DeadlineChecker, Decision};

/// How long a step waits if its deadline could not be checked.
const DEADLINE_CHECK_DELAY: Duration = Duration::from_secs(2);

/// Runs the attempts of a worker.
#[derive(Clone)]
pub(crate) struct Executor {
    pub(crate) worker: Arc<WorkerState>,
    /// Receives finished attempts. The settler ends when all senders are dropped.
    finished: mpsc::UnboundedSender<Finished>,
    pub(super) batches: Arc<Batches>,
    deadlines: Arc<DeadlineChecker>,
    /// In a test, this collects the attempts of inline steps, which have no settlements.
    pub(crate) inline_attempts: Option<Arc<Mutex<Vec<Settlement>>>>,
}

impl Executor {
    /// `max_batch_wait` limits how long the tasks of a batch wait for others.
    pub(crate) fn new(
        worker: Arc<WorkerState>,
        finished: mpsc::UnboundedSender<Finished>,
        max_batch_wait: Duration,
    ) -> Self {
        let batches = Arc::new(Batches::new(worker.slots.sum(Slots::count), max_batch_wait));
        Self { worker, finished, batches, deadlines: Arc::default(), inline_attempts: None }
    }

    /// Starts an attempt in a new tokio task. `permits` are the worker's capacity for this task.
    pub(crate) fn start(
        &self,
        mut delivery: Delivery,
        history: Option<ShortHistory>,
        permits: Permits,
        isolation: Option<IsolationGuard>,
    ) {
        let def = self.worker.registry.get(&delivery.task).map(|task| &task.def);
        if def.is_some_and(|def| def.workflow) {
            // A caller that lacks the workflow's definition stores the default policy of a task, under which a blocked
            // workflow would run out of attempts.
            delivery.policy = delivery.policy.for_workflow();
        }
        delivery.policy.timeout = delivery.policy.timeout_or(def.and_then(|def| def.policy.timeout));
        let started = def.map(|def| (def.name, delivery.claimed_at));
        let token = self.worker.leases.add(delivery.lease.clone(), started, isolation);
        if delivery.missed_step_deadline().is_some() {
            let check = self.clone().launch_if_exempt(delivery, token, permits);
            self.worker.tracker.spawn(in_process(boxed(check)));
        } else {
            self.launch(def, delivery, history.map(Box::new), token, permits);
        }
    }

    /// Starts a step that was claimed after its deadline, unless that deadline applies to it.
    async fn launch_if_exempt(self, mut delivery: Delivery, token: CancellationToken, permits: Permits) {
        let worker = &*self.worker;
        let def = worker.registry.get(&delivery.task).map(|task| &task.def);
        let id = &delivery.lease.task_id;
        let dropped = |reason: &str| Transition::Dropped { reason: reason.to_owned() };
        match worker.stopping.run_until_cancelled(self.deadlines.check(worker.store(), &delivery)).await {
            None => return self.release(delivery),
            Some(Ok(Decision::Exempt { later })) => delivery.step_deadline = later,
            Some(Ok(Decision::TooLate { is_first_claim: true })) => {
                return self.finish(delivery, dropped(deadline::REASON_IF_NEVER_STARTED), None);
            }
            // A workflow that may have started undoes itself.
            Some(Ok(Decision::TooLate { .. })) if def.is_none_or(|def| def.workflow) => {}
            Some(Ok(Decision::TooLate { .. })) => return self.finish(delivery, dropped(deadline::REASON), None),
            // Another attempt would fail this check too, and the step may be a pivot that must finish.
            Some(Err(error)) if error.is_call_specific() => {
                tracing::error!(%id, %error, "the deadline of a step could not be checked; starting it anyway");
                delivery.step_deadline = None;
            }
            Some(Err(error)) => {
                tracing::warn!(%id, %error, "the deadline of a step could not be checked; retrying");
                return self.finish(delivery, Transition::Snooze { delay: DEADLINE_CHECK_DELAY }, None);
            }
        }
        self.launch(def, delivery, None, token, permits);
    }

    /// Returns a claimed task to its queue instead of starting it.
    pub(crate) fn refuse(&self, delivery: Delivery) {
        self.worker.leases.add(delivery.lease.clone(), None, None);
        self.release(delivery);
    }

    /// Spawns the attempt, or adds the task to its batch. `def` is `None` if this worker does not know the task.
    fn launch(
        &self,
        def: Option<&TaskDef>,
        delivery: Delivery,
        history: Option<Box<ShortHistory>>,
        token: CancellationToken,
        permits: Permits,
    ) {
        // An unknown task may be a workflow that another version has started. If it fails here, its steps must be
        // cancelled too.
        let may_be_workflow = def.is_none_or(|def| def.workflow);
        if delivery.suspect {
            tracing::info!(id = %delivery.lease.task_id, task = %delivery.task, attempt = delivery.lease.attempt,
                crashes = delivery.crashes, meta = delivery.metadata.log_field(),
                "suspected poison task started; this worker keeps it apart from other suspects");
        }
        if let Some(batch) = def.and_then(|def| def.batch) {
            return self.join_batch(batch, delivery, token, permits);
        }

        let Permits { running, unsettled, functions, is_resumption } = permits;
        let (is_workflow, is_blocking) = def.map_or((false, false), |def| (def.workflow, def.blocking));
        let this = self.clone();
        // Boxed, because a spawned future is moved several times.
        self.worker.tracker.spawn(in_process(boxed(async move {
            let (role, host) = if is_workflow {
                let host = Arc::new(WorkflowHost::new(this.clone(), delivery.clone(), history, running, is_resumption));
                (Some(Role::Workflow(host.clone())), Some(host))
            } else {
                (
                    this.worker
                        .slots
                        .of(delivery.lease.task_id.queue())
                        .occupy(running, is_blocking, functions)
                        .map(Role::Task),
                    None,
                )
            };
            let attempt = panics::catch(this.attempt(&delivery, token, role)).await;
            // Code outside of the handler can panic too, and the lease must still be settled. That uses the default
            // backoff, because the task's own backoff function may be what has panicked.
            let mut transition = attempt.unwrap_or_else(|panicked| this.decide(&delivery, &Backoff::DEFAULT, panicked));
            let last_write = host.as_ref().and_then(|host| lock(&host.last_write).take());
            if let Some(write) = last_write.filter(|_| matches!(transition, Transition::Suspend(_))) {
                return boxed(this.suspend(write, Settlement { delivery, transition }, unsettled)).await;
            }
            let may_have_steps = may_be_workflow && !host.is_some_and(|host| host.leaves_no_steps());
            if may_have_steps && transition.status(delivery.policy.dead_letter).is_terminal() {
                transition = boxed(this.end_workflow(&delivery, transition)).await;
            }
            this.finish(delivery, transition, Some(unsettled));
        })));
    }

    /// Sends the last write of a workflow's attempt, and suspends the workflow.
    async fn suspend(&self, write: AdvanceRequest, settlement: Settlement, unsettled: UnsettledPermit) {
        let worker = &*self.worker;
        let sent = worker.abort.run_until_cancelled(worker.store().advance_and_settle(write, &settlement)).await;
        let Settlement { delivery, transition } = settlement;
        let transition = match sent {
            Some(Ok(true)) => {
                self.count_end(&delivery, &transition);
                return worker.leases.remove(&delivery.lease);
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

    fn count_end(&self, delivery: &Delivery, transition: &Transition) {
        if let Some(task) = self.worker.registry.get(&delivery.task) {
            self.worker.counts.ended(delivery, task.def.name, transition);
        }
    }

    /// Counts the end of an attempt, and passes it to the settler.
    pub(super) fn finish(&self, delivery: Delivery, transition: Transition, unsettled: Option<UnsettledPermit>) {
        self.count_end(&delivery, &transition);
        // The receiver outlives the executor. If it did not, the lease would expire and the task would run again.
        let _ = self.finished.send(Finished { settlement: Settlement { delivery, transition }, unsettled });
    }

    /// Returns a task that did not run to its queue, unless it was cancelled.
    pub(super) fn release(&self, delivery: Delivery) {
        let transition = self.cancelled(&delivery).unwrap_or(Transition::Release);
        self.finish(delivery, transition, None);
    }

    /// Asks the store which of these tasks may still start after they waited. None may if the worker stops first.
    pub(super) async fn may_start(&self, deliveries: Vec<Delivery>) -> Vec<bool> {
        let mut outage = self.worker.outage("check tasks before starting them");
        let check = outage.until_answered(|| self.worker.store().may_start(deliveries.clone()));
        match self.worker.stopping.run_until_cancelled(check).await {
            Some(Ok(replies)) => replies,
            Some(Err(error)) => {
                // The tasks start anyway. If they were released, they would be claimed and fail this check without end.
                tracing::error!(%error, tasks = deliveries.len(),
                    "tasks could not be checked before starting; starting them anyway");
                vec![true; deliveries.len()]
            }
            None => vec![false; deliveries.len()],
        }
    }

    /// Runs one attempt and returns its transition.
    async fn attempt(&self, delivery: &Delivery, token: CancellationToken, role: Option<Role<'_>>) -> Transition {
        let Some(registration) = self.worker.registry.get(&delivery.task) else {
            return boxed(self.worker.unknown_tasks.transition(self.worker.store(), delivery)).await;
        };
        // Only a redelivery after a lost reply can bring more plain functions than the claim has threads for.
        let Some(role) = role else { return Transition::Release };
        match self.run(delivery, &[], registration, token, role).await {
            Some(ended) => {
                let ended = self.worker.plan_postponement(delivery, ended).await;
                self.decide(delivery, &registration.def.backoff, ended)
            }
            // If the lease is lost, the store rejects this settlement.
            None => self.cancelled(delivery).unwrap_or(Transition::Release),
        }
    }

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
            self.worker.head_start.record(&transition);
            log_failure(delivery, &failure, &transition);
        }
        transition
    }

    /// Returns the transition for a task whose cancellation was requested. A workflow decides itself, because it may
    /// compensate first.
    fn cancelled(&self, delivery: &Delivery) -> Option<Transition> {
        if self.worker.registry.get(&delivery.task).is_some_and(|task| task.def.workflow) {
            return None;
        }
        self.worker.leases.cancellation(&delivery.lease).map(|reason| Transition::Cancelled { reason })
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
