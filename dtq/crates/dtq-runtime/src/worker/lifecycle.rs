//! Starts and stops a worker.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{boxed, join_boxed, lock, sorted_distinct, suggest};
use dtq_core::store::StoreError;
use dtq_core::types::{DatabaseProblem, QueueName, WorkerId};
use futures_util::future::join;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::app::App;
use super::attempt::executor::Executor;
use super::attempt::settle;
use super::claim::ClaimLoop;
use super::errors::WorkerError;
use super::health::liveness::Liveness;
use super::health::readiness::{LoopMonitor, Readiness};
use super::health::subscriber_stats::SubscriberStats;
use super::health::supervise::supervise;
use super::idle::IdleCheck;
use super::leases::renewal;
use super::services::Service;
use super::state::WorkerState;
use super::state::slots::{SlotPools, Slots};
use super::subscriptions::{self, Subscriptions};
use crate::client::{Client, RuntimeUser};
use crate::context::shared_state::States;
use crate::environment::worker_config::WorkerConfig;
use crate::handler::panics;
use crate::outbox::Outbox;
use crate::registry::Registry;
use crate::workflow::runtime::Host;

/// The maximum number of task names in the first log line of a worker.
const MAX_LOGGED_NAMES: usize = 100;

/// A worker that is configured but not yet running.
///
/// A worker claims tasks from its queues, runs them, and stores their outcomes. It owns a lease on each running task,
/// so that other workers can reclaim its tasks if it dies. It keeps running through an outage of
/// the store. A dedicated thread renews the leases, so a task that blocks the runtime does not lose its lease.
///
/// Use this type to embed a worker in your own program. It installs no signal handlers and no `tracing` subscriber. For
/// a standalone worker program, use [`#[dtq::main]`](https://docs.rs/dtq/latest/dtq/attr.main.html).
///
/// # Outages
/// The worker retries the store with a backoff of at most one second, and resumes within two seconds of its return. It
/// stops claiming when its running and unsettled tasks reach three times its concurrency. If it is killed, all of them
/// run again. On Postgres and on a Redis Cluster, the tasks of a queue that has not responded for a second do not
/// count, so the other queues continue.
///
/// If the store rejects the claims from one queue, for example because its data is damaged, the worker logs that once
/// and keeps trying. Meanwhile, tasks in its other queues can start a second late.
///
/// A worker reclaims tasks only after its own heartbeats have reached the store for 8 seconds without a gap, also after
/// its start. With the default lease, an outage of less than 4 seconds is not a gap. If another worker's shorter lease
/// expires during such an outage, its task runs again, so shorten the lease for all workers of a queue.
///
/// # Giving way
/// If a worker's heartbeats arrive while its claims or settlements keep failing for about ten seconds, it logs
/// `giving way to other workers`, and does the following:
///
/// - It returns the tasks that it has not received to their queues, without using an attempt.
/// - It stops renewing the leases of attempts that it cannot settle, so those tasks run again.
/// - It drops the reports that it cannot send, so `ctx.flush` fails. So does a `ctx.once` that cannot reach the store.
/// - It pauses its claims for two seconds, and twice as long each time, up to a minute. If it cannot settle, it claims
///   nothing until it can.
///
/// # Functions that do not stop
/// If a plain function outlasts its timeout, or the grace period after a cancellation, the worker settles the attempt,
/// but the function keeps its slot until it returns. Some tasks must run one at a time: those that are `ordered`,
/// `unique` or debounced, or that have a concurrency limit of 1 for themselves, their groups or their queue. Such a
/// task stays `running` until its function returns or its worker stops, and the next one waits for it.
///
/// A timeout cannot interrupt an async function until it reaches an `.await` that yields. If the function returns
/// before that, its result counts even though the timeout has passed.
///
/// # Examples
/// ```no_run
/// use dtq::{App, Client, Worker, WorkerConfig};
///
/// #[dtq::task]
/// async fn greet(#[state] greeting: &String, name: String) {
///     println!("{greeting}, {name}!");
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let client = Client::connect("sqlite:tasks.db")?;
///     let mut app = App::new();
///     app.state(String::from("Hello"));
///     let worker = Worker::new(client, app, WorkerConfig::new())?.start().await?;
///
///     // The worker runs in the background, and its client is now the default.
///     greet::enqueue("Ada".into()).await?;
///
///     dtq::shutdown_signal().await;
///     if !worker.stop().await.drained {
///         eprintln!("some tasks were interrupted and will run again");
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct Worker {
    client: Client,
    registry: Registry,
    subscriptions: Subscriptions,
    outboxes: Vec<Outbox>,
    services: Vec<Service>,
    states: States,
    config: WorkerConfig,
}

impl Worker {
    /// Creates a worker and validates its tasks, state and settings. This does not contact the store.
    ///
    /// # Errors
    /// - [`WorkerError::Registry`] if there is nothing to run, two tasks have the same name, a schedule or the
    ///   [configuration](crate::Config) is invalid, `app` lacks a task's state or has it twice, or a task has
    ///   a secret and the client has no key ring.
    /// - [`WorkerError::Config`] if a setting is out of range.
    /// - `WorkerError::Subscriber` if a subscriber is invalid or has no server to read from.
    /// - [`WorkerError::Store`] if the [URL for subscribers](WorkerConfig::subscribe_url) is invalid.
    pub fn new(client: Client, mut app: App, mut config: WorkerConfig) -> Result<Self, WorkerError> {
        let outboxes = app.outboxes();
        let services = std::mem::take(&mut app.services);
        let (registry, subscribers, states) = app.checked()?;
        if config.queues.is_empty() {
            config = config.weighted_queues(registry.queues().into_iter().map(|queue| (queue, 1)));
        }
        config.check().map_err(WorkerError::Config)?;
        registry.check_configured_names()?;
        registry.check_key_ring(&client)?;
        let subscriptions = Subscriptions::new(subscribers, &states, &client, &config)?;
        keep_used_slots(&mut config, &registry, !subscriptions.is_empty()).map_err(WorkerError::Config)?;
        Ok(Self { client, registry, subscriptions, outboxes, services, states, config })
    }

    /// Starts the worker in the background on the current Tokio runtime.
    ///
    /// If the store is unreachable, the worker still starts and keeps retrying: see [`RunningWorker::readiness`].
    /// Calls that name no client now use the worker's store. If the process has several stores, see
    /// [`Client::current`].
    ///
    /// # Errors
    /// Returns [`WorkerError::Store`] if the store returns a permanent error, for example because its configuration
    /// does not work with dtq. Returns [`WorkerError::Thread`] if a thread cannot be spawned, and
    /// [`WorkerError::ForeignOutbox`] if an outbox belongs to another store.
    ///
    /// # Panics
    /// Panics if it is polled outside a Tokio runtime.
    pub async fn start(self) -> Result<RunningWorker, WorkerError> {
        self.probe().await?;
        for outbox in &self.outboxes {
            if let Some(problem) = outbox.find_other_owner(&**self.client.store()).await {
                return Err(WorkerError::ForeignOutbox(problem));
            }
        }
        if cfg!(panic = "abort") {
            tracing::warn!(
                "built with panic = \"abort\": a panic in one task aborts this process and all its running tasks"
            );
        }
        self.warn_of_misspelt_queues();
        panics::install_hook();
        // Futures that a handler spawns leave its scope, and must not use another store.
        self.client.use_on_runtime(RuntimeUser::Worker);
        let worker = WorkerState::new(self.client, self.registry, self.states, self.config, Host::Worker)
            .map_err(WorkerError::Thread)?;
        tracing::info!(worker = %worker.id, store = worker.store().location().address.as_str(),
            tasks = worker.registry.names(MAX_LOGGED_NAMES),
            queues = worker.config.queue_list(), concurrency = worker.slots.sum(Slots::count),
            threads = worker.config.threads, lease = %humantime::format_duration(worker.config.lease),
            "worker started");
        RunningWorker::launch(worker, &self.subscriptions, self.outboxes, self.services).map_err(WorkerError::Thread)
    }

    /// This is not an error, because a call can name a queue that the program does not declare.
    fn warn_of_misspelt_queues(&self) {
        let declared = self.registry.queues();
        let served = self.config.queue_names();
        let unserved = Vec::from_iter(declared.iter().filter(|queue| !served.contains(queue)).map(QueueName::as_str));
        for queue in served.iter().filter(|queue| !declared.contains(queue)) {
            if let Some(did_you_mean) = suggest::nearest(queue.as_str(), &unserved) {
                tracing::warn!(%queue, did_you_mean, "no task of this program names the queue");
            }
        }
    }

    async fn probe(&self) -> Result<(), StoreError> {
        self.subscriptions.probe().await?;
        match self.client.check().await {
            Ok(warnings) => {
                warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                Ok(())
            }
            Err(error) if error.is_transient() => {
                // The worker loops log a warning about the outage.
                tracing::info!(%error, "store not ready; the worker will wait for it");
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the tasks that this worker runs.
    #[doc(hidden)]
    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}

/// Removes the slots that nothing would use, so that the worker does not report them as free. Workers with different
/// queues can share a setting, so only a queue that the program does not know is an error.
fn keep_used_slots(config: &mut WorkerConfig, registry: &Registry, has_subscribers: bool) -> Result<(), String> {
    let served = config.queue_names();
    let known = sorted_distinct(registry.queues().into_iter().chain(served.clone()));
    if let Some(unknown) = config.queue_slots.keys().find(|queue| !known.contains(*queue)) {
        let hint = suggest::hint(unknown.as_str(), &Vec::from_iter(known.iter().map(QueueName::as_str)));
        return Err(format!("queue {unknown:?} has slots, but no task names it, and it is not in `queues`: {hint}"));
    }
    config.queue_slots.retain(|queue, _| served.contains(queue));
    if !has_subscribers && !served.is_empty() && served.iter().all(|queue| config.queue_slots.contains_key(queue)) {
        config.concurrency = 0;
    }
    Ok(())
}

/// The result of [`RunningWorker::stop`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// True if all running tasks finished and were settled. False if some tasks were released unfinished or
    /// could not be settled, or if a subscriber or a [service](App::service) was still running at the drain timeout.
    pub drained: bool,
    /// True if a [service](App::service) has returned an error or panicked, or if [`RunningWorker::idle`] has found
    /// that an outbox belongs to another store.
    pub service_failed: bool,
}

/// A handle to a running worker, returned by [`Worker::start`].
///
/// Dropping the handle does not stop the worker. Call [`RunningWorker::stop`] for a graceful shutdown.
#[derive(Debug)]
pub struct RunningWorker {
    worker: Arc<WorkerState>,
    claim: JoinHandle<()>,
    settle: JoinHandle<()>,
    relays: Vec<JoinHandle<()>>,
    /// Resolves when the renewal thread has ended.
    renewal_ended: oneshot::Receiver<()>,
    readiness: Readiness,
    running_subscriptions: subscriptions::Running,
    service_failed: CancellationToken,
    idle: IdleCheck,
}

/// What can be observed of a worker, also after it has stopped.
#[allow(missing_docs, reason = "the types of the fields describe them")]
pub struct Observed {
    pub registry: Registry,
    pub readiness: Readiness,
    pub liveness: Liveness,
    pub counts: Arc<super::health::counts::AttemptMetrics>,
    pub subscribers: Vec<Arc<std::sync::Mutex<SubscriberStats>>>,
    slots: Arc<SlotPools>,
}

impl Observed {
    /// Returns the number of slots, and how many of them are in use.
    pub fn slots(&self) -> (usize, usize) {
        (self.slots.sum(Slots::count), self.slots.sum(Slots::taken))
    }
}

/// How long the last settlements may take after the drain, so that an unreachable store does not delay the
/// exit.
const FINAL_SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Relays an outbox until the worker stops.
async fn relay(worker: Arc<WorkerState>, outbox: Outbox) {
    let WorkerState { client, registry, config, stopping, .. } = &*worker;
    supervise("relay", || outbox.relay(client.clone(), registry.clone(), config.outbox_poll, stopping.cancelled()))
        .await;
}

impl RunningWorker {
    fn launch(
        worker: Arc<WorkerState>,
        subscriptions: &Subscriptions,
        outboxes: Vec<Outbox>,
        services: Vec<Service>,
    ) -> std::io::Result<Self> {
        let monitor = LoopMonitor::new(worker.config.ready_threshold);
        let readiness = monitor.readiness();
        let renewal_ended = renewal::start(worker.clone(), readiness.clone())?;
        // Without this guard, the renewal thread would continue after a runtime shutdown, and renew the
        // leases of tasks that no longer run.
        let ends_renewal = worker.leaving.clone().drop_guard();

        let running_subscriptions = subscriptions.launch(&worker, &monitor)?;

        let (finished, when_finished) = mpsc::unbounded_channel();
        let max_batch_wait = Duration::MAX;
        let executor = Executor::new(worker.clone(), finished, max_batch_wait);
        let subscribers_share_slots = !subscriptions.is_empty();
        let claim_loops = ClaimLoop::all(&executor, &monitor, subscribers_share_slots);
        let idle = IdleCheck {
            worker: worker.clone(),
            claim_loops: claim_loops.iter().map(|claim_loop| claim_loop.idle.clone()).collect(),
            outboxes: outboxes.clone(),
        };
        let claim = tokio::spawn(in_process(boxed(async move {
            // Keep an executor until the worker stops, because the settler ends when the last one is dropped. The claim
            // loops have their own, but a worker that only has subscribers has no claim loop.
            let executor = executor;
            join_boxed(claim_loops.iter().map(|claim_loop| supervise("claim", || claim_loop.run()))).await;
            executor.worker.stopping.cancelled().await;
        })));

        let watching = worker.clone();
        worker.tracker.spawn(in_process(boxed(async move {
            let monitors = Vec::from_iter(watching.slots.all().skip(1).map(|_| monitor.for_another_loop()));
            let pools = watching.slots.all().zip(monitors.into_iter().chain([monitor]));
            let pools = join_boxed(pools.map(|(slots, monitor)| slots.watch(monitor, &watching.liveness)));
            let watch = join(pools, watching.liveness.watch_runtime());
            watching.stopping.run_until_cancelled(watch).await;
        })));

        let settling = worker.clone();
        let settle = tokio::spawn(in_process(boxed(async move {
            let _ends_renewal = ends_renewal;
            // The mutex lets a restarted settler borrow the same receiver.
            let when_finished = Mutex::new(when_finished);
            supervise("settle", || async { settle::run(&settling, &mut *when_finished.lock().await).await }).await;
            // Subscribers' messages are settled by their own tokio tasks, and need heartbeats until then.
            settling.tracker.close();
            settling.tracker.wait().await;
        })));

        let relays =
            outboxes.into_iter().map(|outbox| tokio::spawn(in_process(boxed(relay(worker.clone(), outbox))))).collect();
        let service_failed = CancellationToken::new();
        for service in services {
            service.start(&worker, service_failed.clone());
        }
        Ok(Self {
            worker,
            claim,
            settle,
            relays,
            renewal_ended,
            readiness,
            running_subscriptions,
            service_failed,
            idle,
        })
    }

    /// Waits until a [service](App::service) fails. The caller should then [stop](Self::stop) the worker.
    pub async fn service_failed(&self) {
        self.service_failed.cancelled().await;
    }

    /// Waits until no task in the worker's queues is ready or running, and its outboxes are relayed. The worker keeps
    /// running until you [stop](Self::stop) it.
    ///
    /// This includes tasks behind a rate limit, and tasks that other workers run or have left behind in a crash. It
    /// does not wait for delayed tasks, retries, suspended workflows, paused queues and groups, tasks that this program
    /// does not know, subscribers or services. During an outage of the store, it keeps waiting.
    ///
    /// If it finds that an outbox belongs to another store, it returns, and the worker counts that as a
    /// [failed service](ShutdownReport::service_failed).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn idle(&self) {
        if let Err(DatabaseProblem { message, remedy, .. }) = boxed(self.idle.wait()).await {
            tracing::error!(error = message, remedy, "outbox cannot be relayed");
            self.service_failed.cancel();
        }
    }

    /// Counts the dead letters that the worker's queues have gained since `began`.
    #[doc(hidden)]
    pub async fn dead_letters_since(&self, began: std::time::Instant) -> Result<u64, StoreError> {
        let since = self.worker.store().now().await?.minus(began.elapsed());
        let mut count = 0;
        for queue in self.worker.config.queue_names() {
            count += self.worker.client.queue(queue).dead_letters().finished_since(since).count().await?;
        }
        Ok(count)
    }

    /// Returns the worker's id, which is random for each start.
    pub fn id(&self) -> &WorkerId {
        &self.worker.id
    }

    /// Returns a handle that reports whether the worker is ready. The handle remains valid after the worker
    /// has stopped.
    pub fn readiness(&self) -> Readiness {
        self.readiness.clone()
    }

    /// Returns a handle that reports whether the worker is stalled.
    pub fn liveness(&self) -> Liveness {
        self.worker.liveness.clone()
    }

    /// Returns the message counters of each subscriber since the worker started.
    pub fn subscriber_stats(&self) -> Vec<SubscriberStats> {
        self.running_subscriptions.counters().iter().map(|counters| *lock(counters)).collect()
    }

    /// Shuts the worker down gracefully.
    ///
    /// The worker stops claiming, and waits for its running tasks for up to the [drain
    /// timeout](WorkerConfig::drain_timeout), 25 s by default. It returns unfinished tasks to their queues without
    /// using up an attempt, and then removes itself from the store. These last two phases take at most four seconds,
    /// even if the store is unreachable.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. If you drop the future early, the worker stops claiming but may not release its
    /// running tasks. To limit the wait, set the drain timeout.
    pub async fn stop(mut self) -> ShutdownReport {
        let worker = &self.worker;
        tracing::info!(worker = %worker.id, "worker stopping; waiting for running tasks");
        // Phase 1, `stopping`: claims end, and running work may finish. The tracker's `wait` returns once it is closed
        // and empty.
        worker.stopping.cancel();

        let drain = async {
            let _ = (&mut self.claim).await;
            worker.tracker.close();
            worker.tracker.wait().await;
        };
        let finished = tokio::time::timeout(worker.config.drain_timeout, drain).await.is_ok();

        // Phase 2, `abort`: unfinished attempts are released. The drain may have timed out before it closed the
        // tracker.
        worker.tracker.close();
        worker.abort.cancel();
        let final_settlements = async {
            // The settler ends when the claim loops and all attempts have dropped their senders. So the tasks of a
            // pending claim are released too.
            worker.tracker.wait().await;
            let _ = (&mut self.settle).await;
        };
        let settled = tokio::time::timeout(FINAL_SETTLE_TIMEOUT, final_settlements).await.is_ok();
        if !settled {
            tracing::warn!(worker = %worker.id,
                "some attempts were not settled before shutdown; other workers will reclaim their tasks");
        }
        self.claim.abort();
        self.settle.abort();

        // Phase 3, `leaving`: the renewal thread, the subscribers and the relays remove themselves from the store.
        worker.leaving.cancel();
        let deregistered = async {
            (&mut self.renewal_ended).await.ok();
            self.running_subscriptions.deregistered().await;
            join_boxed(self.relays).await;
        };
        let _ = tokio::time::timeout(FINAL_SETTLE_TIMEOUT, deregistered).await;

        let drained = finished && settled && !worker.settlement_failed.load(Ordering::Acquire);
        tracing::info!(worker = %worker.id, drained, "worker stopped");
        ShutdownReport { drained, service_failed: self.service_failed.is_cancelled() }
    }

    /// Returns what the HTTP API shows of the worker.
    #[doc(hidden)]
    pub fn observed(&self) -> Observed {
        let counts = self.worker.counts.clone();
        let slots = self.worker.slots.clone();
        Observed {
            registry: self.worker.registry.clone(),
            readiness: self.readiness(),
            liveness: self.liveness(),
            subscribers: self.running_subscriptions.counters(),
            counts,
            slots,
        }
    }
}
