//! The claim loop. It claims at most as many tasks as the worker has capacity for.

mod functions;
mod queue;
pub(crate) mod schedule_runs;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::attempt::execute::Executor;
use super::config::{QueueOrder, WorkerConfig};
use super::health::outage::Outage;
use super::health::readiness::LoopMonitor;
use super::state::WorkerState;
use super::state::capacity::{Capacity, Permits};
use crate::internal::{failpoint, lock};
use crate::store::{
    BATCH, Claim, ClaimKind, ClaimReply, DueSchedule, FunctionLimit, LostAttempt, Result, StoreError, WaitRequest,
};
use crate::types::{Delivery, QueueName, Status, WorkerId};
use functions::{Functions, ThreadRequest, needs_thread};
use queue::{Queue, SCHEDULE_INTERVAL};
use schedule_runs::FailedRuns;

pub(crate) struct ClaimLoop {
    kind: ClaimKind,
    executor: Executor,
    monitor: LoopMonitor,
    capacity: Capacity,
    functions: Functions,
    queues: Vec<Queue>,
    failed_runs: FailedRuns,
    /// True while the loop has capacity, but no ready tasks. It then claims by itself when a schedule is due.
    idle: AtomicBool,
}

/// The maximum number of concurrent claim rounds while the queues are long.
const MAX_ROUNDS: usize = 4;

/// How long a stopping worker tries to notify another one.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// An idle worker that has just blocked a workflow gives the others a head start. One of them may have the right version for its
/// quick retry.
const RECENTLY_BLOCKED: Duration = Duration::from_millis(500);
const HEAD_START: Duration = Duration::from_millis(50);

impl ClaimLoop {
    /// Creates the claim loops of a worker: one for the queues that have only plain functions, and one for the others. The
    /// first claims only when a thread is free, so that the store need not skip any task. A worker with workflows has a third
    /// loop for their resumptions, which must not wait for a slot.
    pub(crate) fn all(executor: &Executor, monitor: &LoopMonitor, capacity: Capacity) -> Vec<Self> {
        let WorkerState { config, registry, .. } = &*executor.worker;
        let queues = || config.queues.iter().map(|(name, weight)| Queue::new(name.clone(), *weight, registry));
        let (functions, others): (Vec<_>, Vec<_>) =
            queues().partition(|queue| registry.has_only_functions(queue.name.as_str()));
        let for_functions = capacity.for_functions(executor.worker.slots.functions.clone());
        let with_workflows = queues().filter(|_| registry.has_workflows()).collect();
        let loops = [
            (ClaimKind::Tasks, functions, for_functions),
            (ClaimKind::Tasks, others, capacity),
            (ClaimKind::Resumptions, with_workflows, Capacity::for_resumptions()),
        ];
        let used = loops.into_iter().filter(|(_, queues, _)| !queues.is_empty());

        let claim_loop = |(kind, queues, capacity)| Self {
            kind,
            executor: executor.clone(),
            monitor: monitor.for_another_loop(),
            capacity,
            functions: Functions::new(registry, executor.worker.slots.functions.clone()),
            queues,
            failed_runs: FailedRuns::default(),
            idle: AtomicBool::new(false),
        };
        used.map(claim_loop).collect()
    }

    fn worker(&self) -> &WorkerState {
        &self.executor.worker
    }

    /// Returns false for the loop that claims resumptions. It leaves schedules, limits, threads and lost tasks to the others.
    fn claims_tasks(&self) -> bool {
        self.kind == ClaimKind::Tasks
    }

    /// Claims tasks and starts the runs of schedules until the worker stops.
    pub(crate) async fn run(&self) {
        let with_schedules = self.queues.iter().filter(|_| self.claims_tasks());
        let schedules = join_all(with_schedules.map(|queue| self.watch_schedules(queue)));
        tokio::join!(self.claim_tasks(), self.worker().stopping.run_until_cancelled(schedules));
    }

    /// Claims tasks until the worker stops.
    ///
    /// A round claims from each queue once. Finished tasks free capacity for the next round meanwhile. If the
    /// queues are long, several rounds run concurrently to hide the round trip time. A pending claim is never
    /// dropped, because its tasks would wait until their leases expire. For the same reason, this loop awaits
    /// nothing outside of its `select!` while a round is pending.
    async fn claim_tasks(&self) {
        let stopping = &self.worker().stopping;
        let mut state = LoopState::new(self.worker().outage("claim tasks"), self.functions.request());
        let mut rounds = FuturesUnordered::new();

        loop {
            self.idle.store(false, Ordering::Relaxed);
            let redeliver = self.queues.iter().any(|queue| queue.redelivery_is_due(Instant::now()));
            if redeliver {
                // Such a round runs alone.
                state.max_rounds = 1;
            }

            let min_permits = if rounds.is_empty() { 1 } else { BATCH };
            let round = tokio::select! {
                biased;
                () = stopping.cancelled() => break,
                Some(round) = rounds.next() => round,
                Some(mut permits) = self.capacity.acquire(min_permits, BATCH), if rounds.len() < state.max_rounds => {
                    if self.claims_tasks() {
                        self.functions.reserve(&mut permits, &mut state.thread, &self.capacity);
                    }
                    rounds.push(self.round(permits, redeliver, std::mem::take(&mut state.notified)));
                    continue;
                }
            };
            self.finish_round(&mut state, round, rounds.is_empty()).await;
        }

        while rounds.next().await.is_some() {}
        if state.notified {
            let _ = tokio::time::timeout(NOTIFY_TIMEOUT, self.check_all(self.queues.iter())).await;
        }
    }

    /// Records the result of a round. If it was the last pending one and the queues are empty, waits for new tasks, or pauses
    /// after a failure.
    async fn finish_round(&self, state: &mut LoopState, round: Round, is_last: bool) {
        state.record(&round);
        let idle = is_last && !state.remaining.more;
        self.idle.store(idle, Ordering::Relaxed);

        let result = match round.failed {
            Some(error) => Err(error),
            None if idle => self.wait(&state.remaining, &mut state.thread).await.map(|woken| state.notified = woken),
            None => Ok(()),
        };
        match result {
            Ok(()) => state.outage.record_success(),
            Err(error) => {
                let pause = state.outage.record_failure(&error);
                // A failing queue must not delay the others.
                if idle {
                    self.worker().stopping.run_until_cancelled(tokio::time::sleep(pause)).await;
                }
            }
        }

        if is_last {
            state.remaining = Remaining::default();
        }
    }

    /// Waits for a notification, a timeout or the requested thread, or until the worker can claim a suspect. Returns false
    /// if the worker stops first.
    async fn wait(&self, remaining: &Remaining, thread: &mut ThreadRequest) -> Result<bool> {
        let worker = self.worker();
        let poll = worker.config.poll_interval();
        let timeout = remaining.next_due.unwrap_or(poll).min(poll);
        let queues = self.queues.iter().map(|queue| queue.name.clone()).collect();
        let mut wait = WaitRequest { kind: self.kind, queues, timeout, unknown: worker.unknown_tasks.names() };
        if thread.is_started() {
            wait.unknown.extend_from_slice(&self.functions.names);
        }

        let woken = async {
            tokio::select! {
                biased;
                () = thread.granted() => Ok(()),
                () = worker.isolation.free(), if remaining.suspects => Ok(()),
                waited = worker.store().wait(wait) => waited,
            }
        };

        self.monitor.call_started(Instant::now() + timeout);
        let _pending = worker.liveness.blocking_call("wait for tasks", timeout);
        let waited = worker.stopping.run_until_cancelled(woken).await.transpose()?;
        self.monitor.call_succeeded();
        if !self.claims_tasks() && lock(&worker.blocked_at).is_some_and(|at| at.elapsed() < RECENTLY_BLOCKED) {
            tokio::time::sleep(HEAD_START).await;
        }
        Ok(waited.is_some())
    }

    /// Checks a queue's schedules when no round has reached it lately, for example because there is no capacity.
    async fn watch_schedules(&self, queue: &Queue) {
        loop {
            let mut pause = queue.next_schedule_check();
            if pause.is_zero() {
                if !self.idle.load(Ordering::Relaxed) {
                    self.check(queue).await;
                }
                pause = SCHEDULE_INTERVAL;
            }
            // A round may find the queue's first schedule meanwhile, which shortens the interval.
            tokio::time::sleep(pause.min(SCHEDULE_INTERVAL)).await;
        }
    }

    async fn check_all<'a>(&self, queues: impl Iterator<Item = &'a Queue>) {
        join_all(queues.map(|queue| self.check(queue))).await;
    }

    /// Claims zero tasks from a queue. This starts the runs of schedules that are due, and notifies another worker if
    /// tasks are ready.
    async fn check(&self, queue: &Queue) {
        match self.claim(queue, ClaimOptions::default()).await {
            Ok(claimed) => drop(self.start_runs(&claimed.due_schedules).await),
            // The claims of the main loop report outages.
            Err(error) => tracing::debug!(queue = %queue.name, %error, "schedules could not be checked; retrying"),
        }
    }

    /// Starts the runs of due schedules. Returns true if there were any.
    async fn start_runs(&self, due: &[DueSchedule]) -> bool {
        let worker = self.worker();
        for schedule in due {
            let _pending = worker.liveness.call("start scheduled runs");
            schedule_runs::start(worker.store(), schedule, &self.failed_runs).await;
        }
        !due.is_empty()
    }

    /// Claims from each queue until `permits` are used up, which are at most a batch.
    ///
    /// `redeliver`: also requests tasks whose delivery was lost. No other round may be pending then, because
    /// the store compares the leases that the worker holds. `notified`: the worker may have taken a notification before.
    async fn round(&self, mut permits: Permits, redeliver: bool, notified: bool) -> Round {
        let mut round = Round::default();
        let mut queues = self.order().into_iter();
        while let Some(queue) = queues.next() {
            // A redelivery may return a suspect, too. The guard lasts until the claimed tasks have guards of their own.
            let redeliver = redeliver && queue.redelivery_is_due(Instant::now());
            let isolation = if redeliver || !self.claims_tasks() { None } else { self.worker().isolation.try_claim() };
            let functions = self.functions.limit(&permits).filter(|_| self.claims_tasks());
            let options =
                ClaimOptions { max: permits.count(), functions, accepts_suspect: isolation.is_some(), redeliver };
            match self.claim(queue, options).await {
                Ok(claimed) => {
                    // If the claim accepted a suspect and got no reclaimed task, the suspects wait for a limit.
                    let has_reclaimed = claimed.deliveries.iter().any(|delivery| delivery.reclaimed);
                    let is_limited = isolation.is_some() && !has_reclaimed;
                    round.remaining.suspects |= claimed.has_suspects && !is_limited;
                    round.remaining.more |= claimed.more;
                    round.needs_threads |= claimed.needs_threads;
                    round.full |= claimed.more && claimed.deliveries.len() == BATCH;
                    round.remaining.next_due =
                        earliest([round.remaining.next_due, claimed.next_due, claimed.next_upkeep]);
                    self.start(claimed.deliveries, &mut permits);
                    drop(isolation);
                    // A run of a schedule creates a ready task, which this worker may claim next.
                    round.remaining.more |= self.start_runs(&claimed.due_schedules).await;
                }
                Err(error) => round.failed = Some(error),
            }
            if permits.count() == 0 {
                // This worker has no capacity for the remaining queues. If it was notified, it notifies
                // another worker.
                round.remaining.more = true;
                if notified {
                    self.check_all(queues).await;
                }
                break;
            }
        }
        round
    }

    fn start(&self, deliveries: Vec<Delivery>, permits: &mut Permits) {
        for delivery in deliveries {
            let is_function = self.worker().registry.get(&delivery.task).is_some_and(|task| needs_thread(&task.def));
            // The store must not deliver more than requested. If it does, the lease of the rest expires, and
            // it is reclaimed.
            let Some(one) = permits.split(is_function) else { break };
            self.executor.start(delivery, one);
        }
    }

    async fn claim(&self, queue: &Queue, options: ClaimOptions) -> Result<ClaimReply> {
        let ClaimOptions { max, functions, accepts_suspect, redeliver } = options;
        let worker = self.worker();
        self.monitor.call_started(Instant::now());
        let _pending = worker.liveness.call("claim tasks");
        if self.claims_tasks() {
            queue.declare_limits(worker.store()).await?;
            failpoint::reach("claim", "before");
        }

        // A worker without capacity could not run what it reclaims, and the owner may still come back.
        let reclaim_until = worker.contact.reclaims_until(&queue.name).filter(|_| max > 0 && self.claims_tasks());
        let claim = Claim {
            kind: self.kind,
            reclaim_until,
            holding: redeliver.then(|| worker.leases.of_queue(&queue.name)),
            unknown: worker.unknown_tasks.names(),
            accepts_suspect,
            functions,
            ..claim_request(&worker.config, &worker.id, &queue.name, max)
        };
        let claimed = worker.store().claim(claim).await;
        if reclaim_until.is_some() {
            failpoint::reach("reclaim", "applied");
        }

        match &claimed {
            Ok(claimed) => {
                self.monitor.call_succeeded();
                if self.claims_tasks() {
                    queue.claimed(claimed);
                }
                log_lost(&claimed.lost);
                claimed.lost.iter().for_each(|attempt| worker.counts.lost(attempt));
                if redeliver {
                    queue.redelivered(Instant::now());
                }
            }
            Err(error) if error.may_be_applied() => queue.reply_lost(worker.config.lease, Instant::now()),
            Err(_) => {}
        }
        claimed
    }

    /// Returns the order of the queues in this round.
    fn order(&self) -> Vec<&Queue> {
        let queues = self.queues.iter().collect();
        match self.worker().config.order {
            // A busy queue must not starve the workflows of the others.
            _ if !self.claims_tasks() => weighted(queues, |_| 1, fastrand::f64),
            QueueOrder::Strict => queues,
            QueueOrder::Weighted => weighted(queues, |queue| queue.weight, fastrand::f64),
        }
    }
}

/// Logs attempts whose worker is gone: one line for all tasks that run again, and one for each that does not.
fn log_lost(lost: &[LostAttempt]) {
    let (again, ended): (Vec<_>, Vec<_>) = lost.iter().partition(|attempt| attempt.status == Status::Queued);
    if let Some(LostAttempt { task: id, name: task, attempt, reason, .. }) = again.first() {
        tracing::warn!(%id, task, attempt, reason, tasks = again.len(), "attempt lost; the task runs again");
    }
    for LostAttempt { task: id, name: task, attempt, status, reason } in ended {
        tracing::error!(%id, task, attempt, %status, reason, "attempt lost; the task does not run again");
    }
}

/// Returns a request to claim up to `max` tasks. It reclaims none.
pub(crate) fn claim_request(config: &WorkerConfig, worker: &WorkerId, queue: &QueueName, max: usize) -> Claim {
    Claim {
        kind: ClaimKind::Tasks,
        queue: queue.clone(),
        worker: worker.clone(),
        max,
        lease: config.lease,
        heartbeat_timeout: config.heartbeat_timeout(),
        reclaim_until: None,
        sweep: false,
        holding: None,
        unknown: Vec::new(),
        accepts_suspect: false,
        functions: None,
    }
}

/// What the claim loop carries from one round to the next.
struct LoopState {
    outage: Outage,
    /// How many rounds may be pending.
    max_rounds: usize,
    /// The combined results of the rounds that overlapped.
    remaining: Remaining,
    /// True after a wait, which may have taken a notification, until the next round.
    notified: bool,
    thread: ThreadRequest,
}

impl LoopState {
    fn new(outage: Outage, thread: ThreadRequest) -> Self {
        Self { outage, max_rounds: 1, remaining: Remaining::default(), notified: false, thread }
    }

    fn record(&mut self, round: &Round) {
        self.max_rounds = if round.full { MAX_ROUNDS } else { 1 };
        if round.needs_threads {
            self.thread.start();
        }
        self.remaining.add(&round.remaining);
    }
}

/// The tasks that one claim asks for; none by default. [`Claim`] describes the fields.
#[derive(Default)]
struct ClaimOptions {
    max: usize,
    functions: Option<FunctionLimit>,
    accepts_suspect: bool,
    /// Also requests the tasks whose delivery was lost.
    redeliver: bool,
}

/// The result of a claim round.
#[derive(Default)]
struct Round {
    remaining: Remaining,
    /// A claim returned a whole batch, and more tasks are ready.
    full: bool,
    /// A claim skipped plain functions, because no thread was free.
    needs_threads: bool,
    /// The error of the last claim that failed.
    failed: Option<StoreError>,
}

/// The work that claims have left in their queues.
#[derive(Default)]
struct Remaining {
    /// More tasks may be ready.
    more: bool,
    /// Suspects wait for a worker that holds no reclaimed task.
    suspects: bool,
    /// The time until the next task is due.
    next_due: Option<Duration>,
}

impl Remaining {
    fn add(&mut self, other: &Self) {
        self.more |= other.more;
        self.suspects |= other.suspects;
        self.next_due = earliest([self.next_due, other.next_due]);
    }
}

fn earliest<const N: usize>(times: [Option<Duration>; N]) -> Option<Duration> {
    times.into_iter().flatten().min()
}

/// Returns a random order. Each queue's chance to be next is its share of the remaining weights.
fn weighted<T>(mut left: Vec<T>, weight: impl Fn(&T) -> u32, mut roll: impl FnMut() -> f64) -> Vec<T> {
    let mut order = Vec::with_capacity(left.len());
    while !left.is_empty() {
        let total: f64 = left.iter().map(|one| f64::from(weight(one))).sum();
        let mut point = roll() * total;
        let chosen = left.iter().position(|one| {
            point -= f64::from(weight(one));
            point < 0.0
        });
        order.push(left.remove(chosen.unwrap_or(left.len() - 1)));
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weighted_order_names_every_queue_once_and_follows_the_weights() {
        let order =
            |roll| weighted(vec![("a", 1), ("b", 3)], |queue| queue.1, move || roll).into_iter().map(|queue| queue.0);
        assert!(order(0.2).eq(["a", "b"]));
        assert!(order(0.3).eq(["b", "a"]));
        assert_eq!(order(1.0).count(), 2);
    }
}
