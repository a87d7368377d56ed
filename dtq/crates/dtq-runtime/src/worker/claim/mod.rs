//! The claim loop. It claims at most as many tasks as the worker has capacity for.
//!
//! The loop acquires permits ([`Capacity`]), chooses the queues that may have work ([`activity`]), and claims from them
//! until the permits are used up. One such pass is a [`round`]. When no queue has ready tasks, the loop waits for a
//! notification from the store. While it has no capacity, [`checks`] keep schedules and delayed tasks on time.

mod activity;
mod checks;
mod functions;
pub(crate) mod queue;
mod round;
pub(crate) mod schedule_runs;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use activity::Activity;
use dtq_core::internal::boxed;
use dtq_core::store::{BATCH, ClaimKind, Result, WaitRequest};
use functions::{Functions, ThreadRequest};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use queue::{Queue, REDELIVERY_INTERVAL};
use round::{ClaimOptions, Round};
use schedule_runs::RunState;
use tokio::time::Instant;

use super::attempt::executor::Executor;
use super::health::outage::Outage;
use super::health::readiness::LoopMonitor;
use super::state::WorkerState;
use super::state::capacity::Capacity;
use crate::environment::worker_config::QueueOrder;
use crate::worker::health::observer::CallObserver;

pub(crate) struct ClaimLoop {
    kind: ClaimKind,
    executor: Executor,
    observer: CallObserver,
    capacity: Capacity,
    functions: Functions,
    queues: Vec<Queue>,
    run_state: RunState,
    /// True while the loop has capacity, but no ready tasks. It then claims by itself when a schedule is due.
    pub(crate) idle: Arc<AtomicBool>,
}

/// The maximum number of concurrent claim rounds while the queues are long.
const MAX_ROUNDS: usize = 4;

/// How long a stopping worker tries to notify another one.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);

impl ClaimLoop {
    /// Creates the claim loops of a worker. Each pool of slots has one for the queues that have only plain functions,
    /// and one for the others. The first claims only when a thread is free, so that the store need not skip any task.
    /// A worker with workflows has another loop for their resumptions, which must not wait for a slot.
    pub(crate) fn all(executor: &Executor, monitor: &LoopMonitor, has_subscribers: bool) -> Vec<Self> {
        let WorkerState { config, registry, slots: pools, .. } = &*executor.worker;
        let rejections: Vec<_> = config.queues.iter().map(|_| Arc::default()).collect();
        let queues = || {
            let queues = config.queues.iter().zip(&rejections);
            queues.map(|((name, weight), rejections)| Queue::new(name.clone(), *weight, registry, rejections))
        };
        let threads = &pools.shared.functions;
        let claim_loop = |kind: ClaimKind, queues: Vec<Queue>, capacity: Capacity| Self {
            kind,
            executor: executor.clone(),
            observer: CallObserver::new(monitor, &executor.worker.liveness),
            capacity,
            functions: Functions::new(kind, registry, threads.clone()),
            queues,
            run_state: RunState::default(),
            idle: Arc::default(),
        };
        let mut loops = Vec::new();
        for slots in pools.all() {
            // It allows two finished tasks for each slot: one whose settlement is in flight, and one that is queued
            // behind it.
            let capacity = Capacity::new(slots.free.clone(), slots.count(), slots.count().saturating_mul(2));
            let capacity = capacity.shared(has_subscribers && Arc::ptr_eq(slots, &pools.shared));
            let (functions, others): (Vec<_>, Vec<_>) = queues()
                .filter(|queue| Arc::ptr_eq(slots, pools.of(&queue.name)))
                .partition(|queue| registry.has_only_functions(queue.name.as_str()));
            if !functions.is_empty() {
                let capacity = capacity.for_functions(threads.clone(), config.threads);
                loops.push(claim_loop(ClaimKind::Tasks, functions, capacity));
            }
            if !others.is_empty() {
                loops.push(claim_loop(ClaimKind::Tasks, others, capacity));
            }
        }
        if registry.has_workflows() && !config.queues.is_empty() {
            loops.push(claim_loop(ClaimKind::Resumptions, queues().collect(), Capacity::for_resumptions()));
        }
        loops
    }

    fn worker(&self) -> &WorkerState {
        &self.executor.worker
    }

    /// Returns true if this loop claims tasks. The loop for resumptions ignores schedules, limits, threads and lost
    /// tasks.
    fn claims_tasks(&self) -> bool {
        self.kind == ClaimKind::Tasks
    }

    /// Returns the names of the tasks that a claim would skip now.
    fn skipped_names(&self, lacks_threads: bool) -> Vec<String> {
        let mut names = self.worker().unknown_tasks.names();
        if lacks_threads {
            names.extend_from_slice(&self.functions.names);
        }
        names
    }

    /// Claims tasks and starts the runs of schedules, from the first heartbeat until the worker stops.
    pub(crate) async fn run(&self) {
        let WorkerState { stopping, can_renew, .. } = self.worker();
        let Some(()) = stopping.run_until_cancelled(can_renew.cancelled()).await else { return };
        let schedules = async {
            if self.claims_tasks() {
                boxed(self.watch_due_work()).await;
            }
        };
        tokio::join!(boxed(self.claim_tasks()), stopping.run_until_cancelled(schedules));
    }

    /// Claims tasks until the worker stops.
    ///
    /// A round claims once from each queue that may have work. Finished tasks free capacity for the next round
    /// meanwhile. If the queues are long, several rounds run concurrently to hide the round trip time. A pending claim
    /// is never dropped, because its tasks would wait until their leases expire. For the same reason, this loop awaits
    /// nothing outside of its `select!` while a round is pending.
    async fn claim_tasks(&self) {
        let stopping = &self.worker().stopping;
        let mut state = LoopState::new(self);
        let mut rounds = FuturesUnordered::new();

        loop {
            self.idle.store(false, Ordering::Relaxed);
            // The tasks of a pending claim would look lost, so the pause begins after the last round.
            let is_pausing = self.worker().giving_way.is_pausing();
            if is_pausing && rounds.is_empty() && !stopping.is_cancelled() {
                boxed(self.release_lost_deliveries(Instant::now())).await;
                stopping.run_until_cancelled(tokio::time::sleep(REDELIVERY_INTERVAL)).await;
                state.activity.look_up_all();
                continue;
            }
            let redeliver = self.plan_redelivery(&mut state);

            let sizes = self.capacity.overlapping_claims();
            let min_permits = if rounds.is_empty() { 1 } else { *sizes.start() };
            let max_permits = if state.max_rounds == 1 { BATCH } else { *sizes.end() };
            let lingers = state.lingers;
            let permits = async {
                if lingers {
                    self.capacity.acquire_lingering(max_permits).await
                } else {
                    self.capacity.acquire(min_permits, max_permits).await
                }
            };
            let round = tokio::select! {
                biased;
                () = stopping.cancelled() => break,
                Some(round) = rounds.next() => round,
                Some(mut permits) = permits, if rounds.len() < state.max_rounds && !is_pausing => {
                    self.functions.reserve(&mut permits, &mut state.thread, &self.capacity);
                    let visits = state.activity.plan_round(std::mem::take(&mut state.follows_wait));
                    rounds.push(boxed(self.round(permits, visits, redeliver)));
                    continue;
                }
            };
            self.finish_round(&mut state, round, rounds.is_empty()).await;
        }

        while let Some(round) = rounds.next().await {
            state.record(&round);
        }
        let last_calls = async {
            self.release_lost_deliveries(Instant::now() + REDELIVERY_INTERVAL).await;
            self.hand_over(&mut state).await;
        };
        let _ = tokio::time::timeout(NOTIFY_TIMEOUT, boxed(last_calls)).await;
    }

    /// Releases the tasks whose delivery was lost, in the queues that would request them again by a time.
    async fn release_lost_deliveries(&self, by: Instant) {
        for queue in self.queues.iter().filter(|queue| queue.redelivery_is_due(by)) {
            self.check(queue, ClaimOptions::release_unlisted()).await;
        }
    }

    /// Returns true if the next round must request tasks whose delivery was lost.
    fn plan_redelivery(&self, state: &mut LoopState) -> bool {
        let now = Instant::now();
        let mut is_due = false;
        for (position, _) in self.queues.iter().enumerate().filter(|(_, queue)| queue.redelivery_is_due(now)) {
            is_due = true;
            state.activity.mark_ready(position);
            // Such a round runs alone, because the tasks of another pending claim would look lost, too.
            state.max_rounds = 1;
        }
        is_due
    }

    /// Records the result of a round. If it was the last pending one and the queues are empty, waits for new tasks, or
    /// pauses after a failure.
    async fn finish_round(&self, state: &mut LoopState, round: Round, is_last: bool) {
        state.record(&round);
        if round.is_exhausted {
            self.hand_over(state).await;
        }
        state.notified = None;

        let idle = is_last && !state.activity.has_ready();
        self.idle.store(idle, Ordering::Relaxed);
        let result = match round.failed {
            Some(error) => Err(error),
            None if idle && round.pause.is_none() => self.wait(state).await,
            None => Ok(()),
        };
        let pause = match result {
            Ok(()) => {
                state.outage.record_success();
                round.pause
            }
            Err(error) => Some(state.outage.record_failure(&error)),
        };
        // A failing queue must not hold up the backlog of another.
        if idle && let Some(pause) = pause {
            // The loop receives no notifications during the pause.
            state.activity.look_up_all();
            self.worker().stopping.run_until_cancelled(tokio::time::sleep(pause)).await;
        }
    }

    /// Called when the worker stops, has no capacity left, or gives others a head start. If it has just been idle, it
    /// passes its unused notifications and its due times on to other workers. No round is pending then.
    async fn hand_over(&self, state: &mut LoopState) {
        let Some(mut queues) = state.notified.take() else { return };
        queues.extend(state.activity.take_watched());
        self.check_all(queues).await;
    }

    /// Waits for a notification, a due time, a poll or the requested thread, or until the worker can claim a suspect or
    /// stops.
    async fn wait(&self, state: &mut LoopState) -> Result<()> {
        let worker = self.worker();
        let timeout = state.activity.max_wait();
        let queues = self.queues.iter().map(|queue| queue.name.clone()).collect();
        let wait =
            WaitRequest { kind: self.kind, queues, timeout, unknown: self.skipped_names(state.thread.is_started()) };

        // Returns the names of the notified queues, or `None` if something else ended the wait. In that case the
        // store's wait may not even have begun, so the loop may have missed notifications.
        let woken = async {
            tokio::select! {
                biased;
                () = state.thread.granted() => Ok(None),
                () = worker.isolation.wait_to_claim_suspect(), if state.activity.has_suspects() => Ok(None),
                waited = worker.store().wait(wait) => waited.map(Some),
            }
        };

        let wait = worker.stopping.run_until_cancelled(woken).map(Option::transpose);
        let waited = self.observer.observe_blocking("wait for tasks", timeout, wait).await?;
        let Some(names) = waited else {
            // The worker is stopping.
            return Ok(());
        };

        let positions =
            names.iter().flatten().filter_map(|name| self.queues.iter().position(|queue| queue.name == *name));
        let follows_wait = names.is_some() && self.capacity.free() > 0;
        state.record_wake_up(positions.collect(), follows_wait);
        worker.head_start.give(self.hand_over(state)).await;
        Ok(())
    }
}

/// What the claim loop carries from one round to the next.
struct LoopState {
    outage: Outage,
    /// How many rounds may be pending.
    max_rounds: usize,
    /// True if rounds may run concurrently. They do not on a store where their claims would wait for each other's
    /// locks.
    may_overlap: bool,
    /// True if the queues are long and rounds may not overlap. Each round should then be as large as possible.
    lingers: bool,
    activity: Activity,
    /// From the end of a wait to the end of the next round: the notified queues that the round has not reached.
    notified: Option<Vec<usize>>,
    /// True if the next round starts as soon as the store's wait has returned.
    follows_wait: bool,
    thread: ThreadRequest,
}

impl LoopState {
    fn new(claim_loop: &ClaimLoop) -> Self {
        let worker = claim_loop.worker();
        let is_strict = claim_loop.claims_tasks() && worker.config.order == QueueOrder::Strict;
        Self {
            outage: worker.outage("claim tasks"),
            max_rounds: 1,
            lingers: false,
            may_overlap: !worker.store().location().has_remote_locks,
            activity: Activity::new(claim_loop.queues.len(), is_strict, worker.config.poll_interval()),
            notified: None,
            follows_wait: false,
            thread: claim_loop.functions.request(),
        }
    }

    fn record(&mut self, round: &Round) {
        self.max_rounds = if round.has_backlog && self.may_overlap { MAX_ROUNDS } else { 1 };
        self.lingers = round.has_backlog && !self.may_overlap;
        if round.needs_threads {
            self.thread.start();
        }
        for &(position, next_work) in &round.lookups {
            self.activity.record_lookup(position, next_work);
        }
        for &(position, queue) in &round.claims {
            self.activity.record_claim(position, queue);
            if let Some(notified) = &mut self.notified {
                notified.retain(|&other| other != position);
            }
        }
    }

    fn record_wake_up(&mut self, notified: Vec<usize>, follows_wait: bool) {
        for &position in &notified {
            self.activity.mark_ready(position);
        }
        self.notified = Some(notified);
        self.follows_wait = follows_wait;
        self.max_rounds = 1;
    }
}
