//! Runs the tasks that are ready, in a test.

use std::collections::HashMap;
use std::future::Future;
use std::panic::Location;
use std::time::{Duration, Instant};

use dtq_core::internal::clock::Clock;
use dtq_core::internal::lock;
use dtq_core::store::EventQuery;
use dtq_core::types::{Delivery, ErrorKind, EventCursor, EventKind, Lease, TaskId};
use futures_util::future::BoxFuture;

use super::outbox::assert_no_row_fails;
use super::report::{AttemptReport, DrainReport};
use super::{TestApp, format_duration};
use crate::client::RuntimeUser;
use crate::context::shared_state::States;
use crate::registry::{Registry, RegistryError};
use crate::worker::{Amount, Claimed, ManualWorker, WorkerConfig};

/// How long handlers may run, in real time, before the test fails.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check for new tasks while handlers run, because handlers may wait for them.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often [`TestApp::run_to_end`] may advance the clock.
const MAX_CLOCK_ADVANCES: usize = 1_000;

/// The line of the test that called, for the message of a panic: a future does not know its caller.
pub(super) type Caller = &'static Location<'static>;

#[allow(clippy::panic, reason = "a test fails by panicking")]
impl TestApp {
    /// Runs every ready task, and the tasks that those enqueue, until no task is ready.
    ///
    /// As on a worker, up to 64 tasks run at once, and groups, ordering and limits apply. Delayed tasks, retries and
    /// rate-limited tasks stay in the store: see [`TestApp::advance`] and [`TestApp::run_to_end`]. Outbox rows are
    /// [relayed](TestApp::relay) before each round.
    ///
    /// # Panics
    /// Panics when a task takes shared state that the test did not provide, when two tasks have the same name, or when
    /// handlers still run after a minute of real time.
    #[track_caller]
    pub fn drain(&self) -> impl Future<Output = DrainReport> + '_ {
        self.drain_within(DRAIN_TIMEOUT)
    }

    /// Drains like [`TestApp::drain`], but allows `limit` of real time instead of one minute.
    ///
    /// # Panics
    /// See [`TestApp::drain`].
    #[track_caller]
    pub fn drain_within(&self, limit: Duration) -> impl Future<Output = DrainReport> + '_ {
        let caller = Location::caller();
        self.run_tasks(Amount::All, limit, caller)
    }

    /// Runs one attempt of the next ready task or inline step, and returns its report. Returns `None` if none is ready.
    ///
    /// Queues are served in the order of their names. Within a queue, tasks run in the order in which a worker claims
    /// them, and then the workflows that can resume. A batch function gets only this one task. A workflow that ends
    /// right after an inline step is reported by the next call.
    ///
    /// ```standalone_crate
    /// # use dtq::prelude::*;
    /// #[dtq::task]
    /// async fn double(n: u32) -> u32 { 2 * n }
    ///
    /// # async fn test(t: &TestApp) {
    /// double::enqueue_many([1, 2]).on(t.client()).await.unwrap();
    /// assert_eq!(t.run_next().await.unwrap().result::<u32>(), 2);
    /// assert_eq!(t.run_next().await.unwrap().result::<u32>(), 4);
    /// assert!(t.run_next().await.is_none());
    /// # }
    /// # tokio::runtime::Runtime::new().unwrap().block_on(test(&TestApp::new()));
    /// ```
    ///
    /// # Panics
    /// See [`TestApp::drain`]. No other task runs meanwhile, so a task that waits for one never ends.
    #[track_caller]
    pub fn run_next(&self) -> impl Future<Output = Option<AttemptReport>> + '_ {
        let run = self.run_tasks(Amount::One, DRAIN_TIMEOUT, Location::caller());
        async {
            if let Some(ended) = lock(&self.unreported).take() {
                return Some(ended);
            }
            // Attempt 0 stands for a task that ended without running.
            let mut ran = run.await.ran.into_iter().filter(|report| report.attempt > 0);
            let first = ran.next();
            *lock(&self.unreported) = ran.next_back().filter(|workflow| workflow.status.is_terminal());
            first
        }
    }

    /// Runs all ready tasks, advances the clock to the next delayed task or retry, and repeats this until no task is
    /// left. The report contains every attempt.
    ///
    /// # Panics
    /// See [`TestApp::drain`]. Also panics if a workflow is blocked, if a started schedule has further runs, or if
    /// tasks remain after the clock has been advanced 1,000 times.
    #[track_caller]
    pub fn run_to_end(&self) -> impl Future<Output = DrainReport> + '_ {
        let caller = Location::caller();
        async move {
            let mut all = self.run_tasks(Amount::All, DRAIN_TIMEOUT, caller).await;
            for _ in 0..MAX_CLOCK_ADVANCES {
                let is_blocked = |ran: &&AttemptReport| {
                    ran.failure.as_ref().is_some_and(|failure| failure.kind == ErrorKind::Blocked)
                };
                if let Some(AttemptReport { task, failure: Some(failure), .. }) = all.ran.iter().find(is_blocked) {
                    panic!("{caller}: the workflow `{task}` is blocked: {}", failure.message);
                }
                let Some(next) = all.next_due() else { return all };
                if self.schedules.are_started()
                    && let Some(info) =
                        ok(self.client.schedules().list().await, caller).iter().find(|info| info.next.is_some())
                {
                    let id = &info.schedule.spec.id;
                    panic!("{caller}: the schedule {id} never ends: call t.advance(..) and t.drain() instead");
                }
                self.advance(next).await;
                let more = self.run_tasks(Amount::All, DRAIN_TIMEOUT, caller).await;
                all.ran.extend(more.ran);
                all.next_due = more.next_due;
                all.left_over = more.left_over;
            }
            panic!(
                "{caller}: there are still tasks to run after advancing the clock {MAX_CLOCK_ADVANCES} times; does a \
                 task snooze forever?\n{all}"
            )
        }
    }

    /// Simulates a worker that claims all ready tasks and then crashes. Returns the ids of those tasks.
    ///
    /// Advance the clock past the 10 s lease, and the next drain reclaims them for another attempt.
    ///
    /// # Panics
    /// Panics when the store fails.
    pub async fn crash_worker(&self) -> Vec<TaskId> {
        let worker = self.worker(Amount::All, Location::caller());
        let mut lost = Vec::new();
        loop {
            let claimed = self.claimed(&worker, Amount::All, Location::caller()).await;
            if claimed.tasks.is_empty() && !claimed.more {
                return lost;
            }
            let mut call_log = self.call_log();
            for (delivery, _) in claimed.tasks {
                call_log.record_delivery(&delivery);
                lost.push(delivery.lease.task_id);
            }
        }
    }

    /// Boxes the future, because each test program would otherwise compile its own copy of the worker.
    fn run_tasks(&self, amount: Amount, limit: Duration, caller: Caller) -> BoxFuture<'_, DrainReport> {
        Box::pin(self.run_ready_tasks(amount, limit, caller))
    }

    async fn run_ready_tasks(&self, amount: Amount, limit: Duration, caller: Caller) -> DrainReport {
        *lock(&self.unreported) = None;
        let began = Instant::now();
        let states = self.app().states();
        let mut worker = self.worker(amount, caller);
        let (_, log) = self.events(EventCursor::end(), caller).await;
        let mut running: HashMap<Lease, String> = HashMap::new();
        let mut report = DrainReport::default();

        loop {
            assert_no_row_fails(&self.relay_outboxes(caller).await, caller);
            let clock_guard = self.clock_lock.lock().await;
            let has_started = !running.is_empty() || !report.ran.is_empty();
            let claimed = if amount == Amount::One && has_started {
                Claimed::default()
            } else {
                self.claimed(&worker, amount, caller).await
            };
            let has_work = claimed.more || !claimed.tasks.is_empty();
            for (delivery, permits) in claimed.tasks {
                self.check_state(&delivery, &states, caller);
                self.call_log().record_delivery(&delivery);
                running.insert(delivery.lease.clone(), delivery.task.clone());
                worker.start(delivery, permits);
            }
            if running.is_empty() && !has_work {
                report.next_due = claimed.next_due;
                break;
            }
            if began.elapsed() >= limit {
                panic!("{}", hanging(caller, limit, running.values()));
            }
            // Renews leases after the claim: a lease that expired when the clock was advanced is then reclaimed, as if
            // this worker had been paused.
            ok(worker.renew().await, caller);
            drop(clock_guard);
            // The wait is short, because handlers may wait for tasks that they enqueued, or for the cancellation of
            // their own task.
            for (settlement, reply) in ok(worker.settle(POLL_INTERVAL).await, caller) {
                if running.remove(&settlement.delivery.lease).is_none() {
                    // It is an inline step, which no claim has delivered.
                    self.check_state(&settlement.delivery, &states, caller);
                    self.call_log().record_delivery(&settlement.delivery);
                }
                report.ran.push(AttemptReport::of(settlement, reply));
            }
        }

        self.add_tasks_without_attempt(&mut report, log, caller).await;
        for queue in ok(self.client.queues().await, caller) {
            let stats = ok(self.client.queue(queue).stats().await, caller);
            report.left_over += stats.queued + stats.waiting;
        }
        report
    }

    pub(super) fn registry(&self, caller: Caller) -> Registry {
        match self.app().registry() {
            Ok(registry) => registry,
            // Then no task can run. Stored tasks end as unknown tasks, and their error explains what to do.
            Err(RegistryError::Empty) => Registry::default(),
            Err(error) => panic!("{caller}: {error}"),
        }
    }

    fn worker(&self, amount: Amount, caller: Caller) -> ManualWorker {
        self.client.use_on_runtime(RuntimeUser::Test);
        let registry = self.registry(caller);
        #[cfg(feature = "test-util")]
        let registry = match self.run.clone() {
            Some(run) => run.wrap(registry, lock(&self.mocks).keys().copied().collect()),
            None => registry,
        };
        // An unknown task fails at once, because no other program can run it. Threads are not limited to the cores, so
        // that plain functions can wait for each other on any machine.
        let config = WorkerConfig::new().unknown_task_timeout(Duration::ZERO).threads(usize::MAX);
        // Each resumption replays its workflow, so that a test finds code that is not deterministic.
        let config = config.workflow_cache(0);
        // With one slot, parallel inline steps also run one at a time.
        let config = if amount == Amount::One { config.concurrency(1) } else { config };
        let clock = Clock::Manual(self.clock.clone());
        let worker = ManualWorker::new(self.client.clone(), registry, self.app().states(), config, clock, amount);
        worker
            .unwrap_or_else(|error| panic!("{caller}: the threads for the test's tasks could not be started: {error}"))
    }

    fn check_state(&self, delivery: &Delivery, states: &States, caller: Caller) {
        let Ok(registry) = self.app().registry() else { return };
        let Some(task) = registry.get(&delivery.task) else { return };
        if lock(&self.mocks).contains_key(task.def.name) {
            return;
        }
        if let Some(missing) = task.state.iter().find(|state| !states.contains(state)) {
            let name = task.def.name;
            let state = missing.name();
            panic!(
                "{caller}: task `{name}` takes #[state] of type {state}, but the test provides none: call t.state(..) \
                 first, with exactly that type"
            );
        }
    }

    /// Claims the ready tasks of all queues.
    async fn claimed(&self, worker: &ManualWorker, amount: Amount, caller: Caller) -> Claimed {
        let queues = ok(self.client.queues().await, caller);
        ok(worker.claim(&queues, amount).await, caller)
    }

    /// Adds the tasks that ended without an attempt to the report: expired ones, and ones whose last attempt lost its
    /// worker.
    async fn add_tasks_without_attempt(&self, report: &mut DrainReport, log: EventCursor, caller: Caller) {
        let (ended, _) = self.events(log, caller).await;
        for (id, kind) in ended {
            if report.ran.iter().any(|ran| ran.id == id) {
                continue;
            }
            let record = ok(self.client.get(&id).await, caller);
            report.ran.push(AttemptReport::without_attempt(id, kind, record));
        }
    }

    /// Returns the tasks that ended after a position in the event log, and the position of the latest event.
    async fn events(&self, mut after: EventCursor, caller: Caller) -> (Vec<(TaskId, EventKind)>, EventCursor) {
        let queues = ok(self.client.queues().await, caller);
        let mut ends = Vec::new();
        loop {
            let query = EventQuery::new(queues.clone(), after.clone());
            let page = ok(self.client.events(query).await, caller);
            after = page.next;
            if page.events.is_empty() {
                return (ends, after);
            }
            let ended = page.events.into_iter().filter(|event| event.kind.is_terminal());
            ends.extend(ended.filter_map(|event| Some((event.task?, event.kind))));
        }
    }
}

#[allow(clippy::panic, reason = "a test fails by panicking")]
pub(super) fn ok<T>(reply: dtq_core::store::Result<T>, caller: Caller) -> T {
    reply.unwrap_or_else(|error| panic!("{caller}: {error}"))
}

fn hanging<'a>(caller: Caller, limit: Duration, running: impl Iterator<Item = &'a String>) -> String {
    let mut names: Vec<_> = running.map(|name| format!("`{name}`")).collect();
    if names.is_empty() {
        names.push("plain functions whose attempts have ended, while other tasks wait for their threads".into());
    }
    format!(
        "{caller}: handlers are still running after {} of real time: {}; are they waiting for something that the test \
         never does? (the test clock does not affect `timeout` or sleeps)",
        format_duration(limit),
        names.join(", ")
    )
}
