//! Starts the attempt of a delivery, or adds it to its batch.
//!
//! Rare paths are awaited through `boxed`, to keep the future of an ordinary attempt small.

use std::sync::Arc;
use std::time::Duration;

use dtq_core::internal::boxed;
use dtq_core::internal::simulation::in_process;
use dtq_core::store::{Settlement, ShortHistory, Transition};
use dtq_core::types::{Backoff, Delivery};
use tokio_util::sync::CancellationToken;

use super::executor::Executor;
use super::inline::WorkflowHost;
use super::run::Role;
use crate::handler::panics;
use crate::task::definition::TaskDef;
use crate::worker::state::capacity::Permits;
use crate::worker::state::isolation::IsolationGuard;
use crate::workflow::deadline::{self, Decision};

/// How long a step waits if its deadline could not be checked.
const DEADLINE_CHECK_DELAY: Duration = Duration::from_secs(2);

impl Executor {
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
            let transition = attempt.unwrap_or_else(|panicked| this.decide(&delivery, &Backoff::DEFAULT, panicked));
            this.conclude(Settlement { delivery, transition }, host, may_be_workflow, unsettled).await;
        })));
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
}
