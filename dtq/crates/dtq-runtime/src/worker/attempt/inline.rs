//! Gives the attempt of a workflow slots for its inline steps, and runs them.
//!
//! A workflow that an ordinary claim has delivered brings a slot, and takes free ones for its parallel steps. A
//! resumption has passed no limit and brings no slot, so it [yields](dtq_core::store::SuspensionKind::Yield) before
//! an inline step. The backlog thus stays in the store, where priorities and limits apply to it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{boxed, lock};
use dtq_core::store::{AdvanceRequest, ShortHistory, Transition};
use dtq_core::types::{Backoff, Delivery, ErrorKind, Failure, Lease, Timestamp};
use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tracing::Instrument;

use super::executor::Executor;
use super::run::Role;
use crate::handler::inline::{InlineCall, InlineEnd, InlineHost, InlineSlot};
use crate::handler::panics;
use crate::secret::POSTPONE_DELAY;
use crate::task::outcome::AttemptOutcome;
use crate::worker::state::capacity::RunningPermit;
use crate::worker::state::isolation::PROBATION;

/// A history also tells the time, so a delivered one is useless if middleware has delayed the attempt.
const MAX_HISTORY_AGE: Duration = Duration::from_millis(20);

pub(super) struct WorkflowHost {
    executor: Executor,
    delivery: Delivery,
    running: Mutex<Option<RunningPermit>>,
    history: Mutex<Option<Box<ShortHistory>>>,
    is_resumption: bool,
    leaves_no_steps: AtomicBool,
    pub(super) last_write: Mutex<Option<AdvanceRequest>>,
}

dtq_core::impl_debug!(WorkflowHost { .. });

impl WorkflowHost {
    pub(super) fn new(
        executor: Executor,
        delivery: Delivery,
        history: Option<Box<ShortHistory>>,
        running: RunningPermit,
        is_resumption: bool,
    ) -> Self {
        Self {
            is_resumption,
            running: Mutex::new(Some(running)),
            history: Mutex::new(history),
            leaves_no_steps: AtomicBool::new(false),
            last_write: Mutex::default(),
            executor,
            delivery,
        }
    }

    pub(super) fn leaves_no_steps(&self) -> bool {
        self.leaves_no_steps.load(Ordering::Relaxed)
    }
}

impl InlineHost for WorkflowHost {
    fn was_reclaimed(&self) -> bool {
        // The attempt that has reclaimed it may have ended without a write, for example because it was blocked.
        self.delivery.reclaimed || self.delivery.crashes > 0
    }

    fn is_stopping(&self) -> bool {
        self.executor.worker.stopping.is_cancelled()
    }

    fn served_since(&self, now: Timestamp) -> Option<Timestamp> {
        self.executor.worker.contact.served_since(self.delivery.lease.task_id.queue(), now)
    }

    fn may_start(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.executor.may_start(vec![self.delivery.clone()]).await == [true] })
    }

    fn acquire_slot(&self) -> BoxFuture<'_, Option<InlineSlot>> {
        Box::pin(async {
            let slots = self.executor.worker.slots.of(self.delivery.lease.task_id.queue());
            if self.is_resumption {
                return None;
            } else if let Some(own) = lock(&self.running).take() {
                return Some(slots.occupy_inline(own));
            }
            slots.acquire_unless_busy(self.executor.slot_patience).await
        })
    }

    fn isolate(&self) -> Option<Box<dyn Send + Sync>> {
        // A workflow that is a suspect itself already has the guard.
        Some(if self.delivery.suspect { Box::new(()) } else { Box::new(self.executor.worker.isolation.try_start()?) })
    }

    fn start(&self, call: InlineCall) {
        let InlineCall { attempt, task, .. } = &call;
        // The store never sees this delivery. It lets the step run like any task.
        let delivery = Delivery {
            lease: Lease { task_id: attempt.step.id.clone(), attempt: attempt.number, ..self.delivery.lease.clone() },
            task: task.task.clone(),
            payload: task.payload.clone(),
            policy: task.policy,
            metadata: task.metadata.clone(),
            expires_at: None,
            ready_at: self.delivery.claimed_at,
            resumes: false,
            ..self.delivery.clone()
        };
        let run = self.executor.clone().run_inline(delivery, call).in_current_span();
        self.executor.worker.tracker.spawn(in_process(boxed(run)));
    }

    fn leave_no_steps(&self) {
        self.leaves_no_steps.store(true, Ordering::Relaxed);
    }

    fn take_history(&self) -> Option<Box<ShortHistory>> {
        lock(&self.history).take().filter(|history| history.received_at.elapsed() < MAX_HISTORY_AGE)
    }

    fn write_with_suspension(&self, write: AdvanceRequest) {
        *lock(&self.last_write) = Some(write);
    }
}

impl Executor {
    async fn run_inline(self, mut delivery: Delivery, call: InlineCall) {
        let InlineCall { attempt, token, slot, isolation, ends, .. } = call;
        let transition = if let Some(registration) = self.worker.registry.get(&delivery.task) {
            let def = &registration.def;
            delivery.policy.timeout = delivery.policy.timeout_or(def.policy.timeout);
            let attempt = panics::catch(async {
                let ended = self.run(&delivery, &[], registration, token.clone(), Role::InlineStep(attempt)).await;
                // The workflow knows why it has stopped the step.
                let is_stopped = |ended: &AttemptOutcome| {
                    token.is_cancelled()
                        && !matches!(ended, AttemptOutcome::Succeeded(_))
                        && ended.failure().is_none_or(|failure| failure.kind != ErrorKind::Timeout)
                };
                let ended = ended.filter(|ended| !is_stopped(ended));
                ended.map_or(Transition::Release, |ended| self.decide(&delivery, &def.backoff, ended))
            });
            let mut attempt = std::pin::pin!(attempt);
            let early = if isolation.is_some() { timeout(PROBATION, &mut attempt).await.ok() } else { None };
            drop(isolation);
            let ended = if let Some(ended) = early { ended } else { attempt.await };
            ended.unwrap_or_else(|panicked| self.decide(&delivery, &Backoff::DEFAULT, panicked))
        } else {
            let message = "the worker of its workflow lacks its function: register it there, or remove `inline`";
            Transition::Postpone { delay: POSTPONE_DELAY, failure: Failure::new(ErrorKind::UnknownTask, message) }
        };

        let step = delivery.lease.task_id.clone();
        self.finish_without_settler(delivery, &transition);
        // If the attempt of the workflow has ended, nobody needs the outcome.
        let _ = ends.send(InlineEnd { step, transition, slot: Some(slot) });
    }
}
