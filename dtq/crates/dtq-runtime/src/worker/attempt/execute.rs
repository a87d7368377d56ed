//! Runs one attempt of a task and decides the next status of the task.
//!
//! [`Executor::start`] registers the lease for renewal. From then on, every path must reach [`Executor::finish`], which
//! passes a transition to the settler. Otherwise the worker would renew the lease forever. A single task gets there
//! through `launch`, `attempt`, `run` and `decide`. A batch uses `join_batch` and `run_batch` in place of `attempt`.
//! Only [`Executor::suspend`] may settle an attempt itself.
//!
//! A plain function cannot be stopped, so it may still be running after its attempt has ended. The worker then delays
//! the settlement if that could start work that must not overlap with the function. This applies to a step that its
//! workflow may compensate, and to a task that must run alone, for example because it has a unique key or a concurrency
//! limit of 1.
//!
//! Rare paths are awaited through `boxed`, to keep the future of an ordinary attempt small.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{boxed, lock, sorted_distinct};
use dtq_core::store::{AdvanceRequest, Settlement, ShortHistory, StoreError, Transition};
use dtq_core::types::{Backoff, Delivery, ErrorKind, Failure, Lease, Metadata, Record, Status, StepKind, TaskId};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use tracing::field::Empty;

use super::batches::{Batches, Member, OpenBatch};
use super::blocking::Handler;
use super::inline::WorkflowHost;
use super::settle::Finished;
use super::{policy, run_handler};
use crate::context::completion::Completion;
use crate::context::inline::InlineAttempt;
use crate::context::once::OnceStore;
use crate::context::progress::Reporting;
#[cfg(feature = "task-log")]
use crate::context::task_log::AttemptLogs;
use crate::context::{Context, current};
use crate::environment::traces;
use crate::handler::{ExecutionCall, panics};
use crate::registry::Registration;
use crate::task::definition::{BatchOptions, TaskDef};
use crate::task::outcome::AttemptOutcome;
use crate::worker::health::outage::format_millis;
use crate::worker::state::WorkerState;
use crate::worker::state::capacity::{Permits, UnsettledPermit};
use crate::worker::state::isolation::IsolationGuard;
use crate::worker::state::slots::{Slot, Slots};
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
    batches: Arc<Batches>,
    deadlines: Arc<DeadlineChecker>,
    /// In a test, this collects the attempts of inline steps, which have no settlements.
    pub(crate) inline_attempts: Option<Arc<Mutex<Vec<Settlement>>>>,
}

/// What an attempt is, and what it needs for that.
pub(super) enum Role<'a> {
    Task(Slot<'a>),
    Workflow(Arc<WorkflowHost>),
    /// The caller keeps its slot for the next step.
    InlineStep(Arc<InlineAttempt>),
}

/// The result of reading the checkpoint of an earlier attempt.
enum CheckpointRead {
    /// The attempt starts with this checkpoint, if there is one.
    Done(Option<Bytes>),
    Failed(Failure),
    /// The lease is lost, the task is gone or may no longer start, or the worker is stopping or gives way.
    MustNotStart,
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

        let Permits { running, unsettled, functions } = permits;
        let (is_workflow, is_blocking) = def.map_or((false, false), |def| (def.workflow, def.blocking));
        let this = self.clone();
        // Boxed, because a spawned future is moved several times.
        self.worker.tracker.spawn(in_process(boxed(async move {
            let (role, host) = if is_workflow {
                let host = Arc::new(WorkflowHost::new(this.clone(), delivery.clone(), history, running));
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
    fn finish(&self, delivery: Delivery, transition: Transition, unsettled: Option<UnsettledPermit>) {
        self.count_end(&delivery, &transition);
        // The receiver outlives the executor. If it did not, the lease would expire and the task would run again.
        let _ = self.finished.send(Finished { settlement: Settlement { delivery, transition }, unsettled });
    }

    /// Adds a task to its batch. The first task of a batch starts it.
    fn join_batch(&self, batch: BatchOptions, delivery: Delivery, token: CancellationToken, permits: Permits) {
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

    /// Returns a task that did not run to its queue, unless it was cancelled.
    fn release(&self, delivery: Delivery) {
        let transition = self.cancelled(&delivery).unwrap_or(Transition::Release);
        self.finish(delivery, transition, None);
    }

    fn release_all(&self, members: Vec<Member>) {
        for member in members {
            self.release(member.delivery);
        }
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

    /// Returns how the attempt ended. Returns `None` if it was cancelled or the worker stopped, so that the handler did
    /// not start or was dropped. `rest_of_batch` is empty for a single task.
    pub(super) async fn run(
        &self,
        delivery: &Delivery,
        rest_of_batch: &[Member],
        registration: &Registration,
        token: CancellationToken,
        role: Role<'_>,
    ) -> Option<AttemptOutcome> {
        let worker = &*self.worker;
        let (slot, host, inline) = match role {
            Role::Task(slot) => (Some(slot), None, None),
            Role::Workflow(host) => (None, Some(host as _), None),
            Role::InlineStep(attempt) => (None, None, Some(attempt)),
        };
        let (is_workflow, is_inline) = (host.is_some(), inline.is_some());
        // A workflow must run to carry out its cancellation.
        if worker.stopping.is_cancelled() || token.is_cancelled() && !is_workflow {
            return None;
        }

        let mut checkpoint = None;
        if delivery.resumes {
            checkpoint = match boxed(self.read_checkpoint(delivery, &token)).await {
                CheckpointRead::Done(checkpoint) => checkpoint,
                CheckpointRead::Failed(failure) => return Some(AttemptOutcome::Retry { after: None, failure }),
                CheckpointRead::MustNotStart => return None,
            };
        }

        let ctx = self.context(delivery, registration, token.clone(), checkpoint, inline);
        // Fires when a plain function has returned, which can be long after its attempt has ended.
        let returned = if registration.def.blocking { Some(CancellationToken::new()) } else { None };
        let slots = worker.slots.of(delivery.lease.task_id.queue());
        let thread = slots.threads.thread(returned.as_ref());
        let payloads = rest_of_batch.iter().map(|member| member.delivery.payload.clone()).collect();
        let call =
            ExecutionCall { ctx: ctx.clone(), payload: delivery.payload.clone(), others: payloads, thread, host };

        let lease = &delivery.lease;
        let span = begin_span(registration.def.name, delivery);
        #[cfg(feature = "task-log")]
        let logs = {
            let context_of = |member: &Member| self.context(&member.delivery, registration, token.clone(), None, None);
            AttemptLogs::attach(&span, std::iter::once(ctx.clone()).chain(rest_of_batch.iter().map(context_of)))
        };

        let handler = || current::scope(ctx.clone(), worker.registry.run(registration, call).instrument(span.clone()));
        let began = Instant::now();
        let identity = Handler {
            function: registration.def.name,
            aliases: registration.def.aliases,
            id: &lease.task_id,
            metadata: &delivery.metadata,
        };
        let grace = worker.registry.middleware().timeout_grace();
        let must_stop_now = async {
            // A lost lease cancels the token of a single task, so the leases need no watching before that. A batch has
            // a token of its own, which a lost lease does not cancel.
            if registration.def.batch.is_none() {
                token.cancelled().await;
            }
            !is_inline && boxed(self.has_lost_exclusive_lease(lease, rest_of_batch, &registration.def)).await
        };
        // A cancelled workflow stops its inline steps itself, and a cancelled step that has a compensation keeps
        // running for as long as its workflow does.
        let may_be_dropped = async {
            if is_workflow {
                boxed(worker.leases.wait_until_one_is_lost(&[lease])).await;
            } else if worker.leases.cancellation(lease).is_some() {
                boxed(self.wait_for_workflow(lease, |step| step.step_kind == Some(StepKind::Undoable))).await;
            }
        };
        let mut ended = tokio::select! {
            biased;
            true = must_stop_now => {
                token.cancel();
                None
            }
            ended = run_handler(
                worker,
                identity,
                &token,
                delivery.policy.attempt_timeout(),
                grace,
                may_be_dropped,
                handler
            ) => ended,
        };
        if let Some(result) = ctx.completion().and_then(Completion::latest_result) {
            ended = boxed(self.outcome_after_completion(lease, result, ended)).await;
        }
        traces::attempt_ended(span, ended.as_ref().and_then(AttemptOutcome::failure));
        worker.counts.ran(delivery, registration.def.name, began.elapsed());

        // The slot is free from here on, unless a plain function has not returned.
        if let Some((slot, returned)) = slot.zip(returned.filter(|returned| !returned.is_cancelled())) {
            let id = lease.task_id.to_string();
            slots.keep_while_hanging(slot, returned.clone(), delivery.task.clone(), id, delivery.metadata.clone());
            let mut ids = vec![&lease.task_id];
            ids.extend(rest_of_batch.iter().map(|member| &member.delivery.lease.task_id));
            boxed(self.wait_if_exclusive(&ids, &registration.def, &returned)).await;
            boxed(self.wait_if_cleanup_may_follow(lease, &returned)).await;
        }
        // The store rejects reports of a settled attempt.
        ctx.reports_written().await;
        #[cfg(feature = "task-log")]
        if let Some(logs) = logs {
            logs.written().await;
        }
        ended
    }

    fn context(
        &self,
        delivery: &Delivery,
        task: &Registration,
        token: CancellationToken,
        checkpoint: Option<Bytes>,
        inline: Option<Arc<InlineAttempt>>,
    ) -> Context {
        let WorkerState { client, config, states, pending_reports, key_waiters, .. } = &*self.worker;
        let reporting = Reporting::new(Some(pending_reports.clone()), checkpoint, delivery.metadata.clone())
            .for_workflow(task.def.workflow);
        let can_complete = task.def.batch.is_none() && !task.def.workflow && inline.is_none();
        let result_type = if can_complete { Some((task.result_type)()) } else { None };
        let completion = Completion::new(result_type, config.max_result, client.key_ring().clone());
        let worker = Arc::downgrade(&self.worker);
        let store = OnceStore { store: client.store().clone(), key_waiters: key_waiters.clone(), worker };
        Context::of(
            task.def.name,
            task.def.aliases,
            delivery,
            token,
            states.clone(),
            store,
            reporting,
            completion,
            inline,
        )
    }

    /// Returns the outcome of an attempt that has called [`Context::complete_in`]. The attempt has succeeded if and
    /// only if that transaction was committed, whatever the function returned.
    async fn outcome_after_completion(
        &self,
        lease: &Lease,
        result: Option<Bytes>,
        ended: Option<AttemptOutcome>,
    ) -> Option<AttemptOutcome> {
        let Some(store) = self.worker.store().transactions() else { return ended };
        let mut outage = self.worker.outage("check the completion of a task");
        let has_completed =
            self.worker.abort.run_until_cancelled(outage.until_answered(|| store.has_completed(lease))).await?;
        let message = match has_completed {
            Ok(Some(true)) => {
                if let Some(failure) = ended.as_ref().and_then(AttemptOutcome::failure) {
                    tracing::warn!(id = %lease.task_id, error = ?failure.message,
                        "error after a committed completion; the task has succeeded");
                }
                return Some(AttemptOutcome::Succeeded(result));
            }
            Ok(Some(false)) => {
                if !matches!(ended, Some(AttemptOutcome::Succeeded(_))) {
                    return ended;
                }
                "the transaction of `complete_in` was not committed; commit it before the function returns".to_owned()
            }
            // If it was committed, the store ignores this retry.
            Err(error) => format!("its completion could not be checked: {error}"),
            // The task has been deleted.
            Ok(None) => return ended,
        };
        Some(AttemptOutcome::Retry { after: None, failure: Failure::new(ErrorKind::Error, message) })
    }

    /// Waits for the hanging function of a step, if its settlement could start a compensation or a final step.
    async fn wait_if_cleanup_may_follow(&self, lease: &Lease, returned: &CancellationToken) {
        let selects = |step: &Record| {
            step.cancel_requested || matches!(step.step_kind, Some(StepKind::Undoable | StepKind::Pivot))
        };
        tokio::select! {
            biased;
            () = returned.cancelled() => {}
            () = self.worker.abort.cancelled() => {}
            () = self.wait_for_workflow(lease, selects) => {}
        }
    }

    /// Waits while the task is a running step that `selects` accepts, and its workflow has not ended. Callers use this
    /// to keep the attempt open. Otherwise the step's effect could follow its compensation, or its result could be
    /// lost.
    async fn wait_for_workflow(&self, lease: &Lease, selects: fn(&Record) -> bool) {
        const INTERVAL: Duration = Duration::from_secs(5);
        let store = self.worker.store();
        let is_needed = || async {
            let Some(step) = store.get(&lease.task_id).await? else { return Ok(false) };
            if !selects(&step) || step.status != Status::Running {
                return Ok(false);
            }
            let Some(workflow) = step.parent else { return Ok(false) };
            Ok(store.get(&workflow).await?.is_some_and(|workflow| !workflow.status.is_terminal()))
        };
        let mut outage = self.worker.outage("check whether a step may be stopped");
        while outage.until_answered(is_needed).await.unwrap_or(false) {
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Waits until a lease is lost, and returns true if its task must run alone. Such a task gets no grace period,
    /// because the next one may be running already.
    async fn has_lost_exclusive_lease(&self, first: &Lease, rest_of_batch: &[Member], def: &TaskDef) -> bool {
        let mut leases = vec![first];
        leases.extend(rest_of_batch.iter().map(|member| &member.delivery.lease));
        self.worker.leases.wait_until_one_is_lost(&leases).await;
        let ids: Vec<_> = leases.iter().map(|lease| &lease.task_id).collect();
        self.is_exclusive(&ids, def).await
    }

    /// Returns true if any of the tasks must run alone.
    async fn is_exclusive(&self, ids: &[&TaskId], def: &TaskDef) -> bool {
        if def.is_exclusive() {
            return true;
        }
        let mut outage = self.worker.outage("read the limits of a task");
        outage.until_answered(|| self.is_exclusive_in_store(ids, def)).await.unwrap_or_else(|error| {
            tracing::warn!(id = %ids[0], %error, "limits unknown: assuming that the task must run alone");
            true
        })
    }

    /// Waits for a hanging function if any of its tasks must run alone, because a settlement would let the next task
    /// start.
    async fn wait_if_exclusive(&self, ids: &[&TaskId], def: &TaskDef, returned: &CancellationToken) {
        tokio::select! {
            biased;
            () = returned.cancelled() => {}
            () = self.worker.abort.cancelled() => {}
            // If the result is true, this branch is disabled and the other two keep waiting.
            false = self.is_exclusive(ids, def) => {}
        }
    }

    /// Returns true if any of the tasks has a concurrency limit of 1 or a unique key.
    async fn is_exclusive_in_store(&self, ids: &[&TaskId], def: &TaskDef) -> Result<bool, StoreError> {
        let store = self.worker.store();
        let mut by_queue = HashMap::new();
        for queue in sorted_distinct(ids.iter().map(|id| id.queue())) {
            let limits = store.limits(queue).await?;
            if limits.concurrency == Some(1)
                || limits.tasks.iter().any(|limit| def.has_name(&limit.task) && limit.concurrency().bound() == Some(1))
            {
                return Ok(true);
            }
            by_queue.insert(queue, limits);
        }
        for id in ids {
            let Some(record) = store.get(id).await? else { continue };
            if record.unique_key.is_some() {
                return Ok(true);
            }
            let Some(group) = record.group else { continue };
            let mut own = self.worker.client.queue(id.queue()).group(group).overrides().await?.unwrap_or_default();
            // A pause would hide the limit, and may end while the function still runs.
            own.paused = None;
            if by_queue[id.queue()].in_group(&record.task, &own).concurrency == Some(1) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads the checkpoint of an earlier attempt. An attempt without it would start from the beginning and overwrite
    /// the saved state.
    async fn read_checkpoint(&self, delivery: &Delivery, token: &CancellationToken) -> CheckpointRead {
        let id = &delivery.lease.task_id;
        let read = self.worker.call_or_give_way("read a checkpoint", id.queue(), || self.worker.store().get(id));
        let Some(Some(read)) = self.worker.abort.run_until_cancelled(token.run_until_cancelled(read)).await else {
            return CheckpointRead::MustNotStart;
        };
        // The read may have waited through an outage, during which the task may have expired or lost its lease.
        if self.may_start(vec![delivery.clone()]).await != [true] {
            return CheckpointRead::MustNotStart;
        }
        match read {
            Ok(Some(record)) => CheckpointRead::Done(record.checkpoint),
            Ok(None) => CheckpointRead::MustNotStart,
            // The worker gives way.
            Err(error) if !error.is_call_specific() => CheckpointRead::MustNotStart,
            Err(error) => {
                let message = format!("the last checkpoint cannot be read: {error}");
                CheckpointRead::Failed(Failure::new(ErrorKind::Error, message))
            }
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

/// Creates the span of an attempt, and logs its start.
fn begin_span(task: &'static str, delivery: &Delivery) -> tracing::Span {
    let lease = &delivery.lease;
    // The span has the level `ERROR`, so that log filters keep it. `context/task_log.rs` and the CLI's log filter
    // select it by its target.
    let span = tracing::error_span!(target: "dtq::attempt", parent: traces::parent_of_attempt(), "attempt", task,
        id = %lease.task_id, attempt = lease.attempt, queue = %lease.task_id.queue(),
        meta = delivery.metadata.log_field(), otel.name = Empty, otel.kind = Empty);
    traces::attempt_begins(&span, task, delivery);
    tracing::debug!(id = %lease.task_id, task = %delivery.task, attempt = lease.attempt,
        meta = delivery.metadata.log_field(), "started");
    span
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
