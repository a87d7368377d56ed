//! Starts and stops a worker.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinHandle;

use super::app::App;
use super::attempt::execute::Executor;
use super::attempt::settle;
use super::claim::ClaimLoop;
use super::config::WorkerConfig;
use super::errors::WorkerError;
use super::health::liveness::Liveness;
use super::health::readiness::{LoopMonitor, Readiness};
use super::health::subscriber_stats::SubscriberStats;
use super::health::supervise::supervise;
use super::leases::renewal;
use super::state::WorkerState;
use super::state::capacity::Capacity;
use super::subscriptions::{self, Subscriptions};
use crate::client::Client;
use crate::context::shared_state::States;
use crate::handler::panics;
use crate::internal::lock;
use crate::outbox::{Outbox, Relay};
use crate::registry::Registry;
use crate::store::StoreError;
use crate::types::WorkerId;

/// The maximum number of task names in the first log line of a worker.
const MAX_LOGGED_NAMES: usize = 100;

/// A worker whose tasks, state and settings were checked. Call [`Worker::start`].
#[derive(Debug)]
pub struct Worker {
    client: Client,
    registry: Registry,
    subscriptions: Subscriptions,
    outboxes: Vec<Outbox>,
    states: States,
    config: WorkerConfig,
}

impl Worker {
    /// Creates a worker. Checks its tasks, state and settings.
    ///
    /// # Errors
    /// Returns an error if no task is registered, two tasks have the same name, state is missing, or a
    /// setting is not valid.
    pub fn new(client: Client, app: App, mut config: WorkerConfig) -> Result<Self, WorkerError> {
        let outboxes = app.outboxes();
        let (registry, subscribers, states) = app.checked()?;
        if config.queues.is_empty() {
            config.queues = registry.queues().into_iter().map(|queue| (queue, 1)).collect();
        }
        config.check().map_err(WorkerError::Config)?;
        let subscriptions = Subscriptions::new(subscribers, &states, &client, &config)?;
        Ok(Self { client, registry, subscriptions, outboxes, states, config })
    }

    /// Returns the tasks that this worker runs.
    #[doc(hidden)]
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Connects to the store and starts the worker. If the store is unreachable, the worker starts and
    /// retries.
    ///
    /// The worker's client becomes the default client of the process, unless there already is one.
    ///
    /// # Errors
    /// Returns an error if the store cannot be used, or if no thread can be started.
    pub async fn start(self) -> Result<RunningWorker, WorkerError> {
        self.probe().await?;
        if cfg!(panic = "abort") {
            tracing::warn!(
                "built with panic = \"abort\": a panic in one task ends this process and all its running tasks"
            );
        }
        panics::install_hook();
        // Tasks that a handler spawns do not inherit its client. They must use the same store.
        self.client.make_current();
        let worker = WorkerState::new(self.client, self.registry, self.states, self.config)?;
        tracing::info!(worker = %worker.id, store = worker.store().address(), tasks = worker.registry.names(MAX_LOGGED_NAMES),
            queues = worker.config.queue_list(), concurrency = worker.config.concurrency,
            threads = worker.config.threads, "worker starts");
        Ok(RunningWorker::launch(worker, &self.subscriptions, self.outboxes)?)
    }

    async fn probe(&self) -> Result<(), StoreError> {
        self.subscriptions.probe().await?;
        match self.client.check().await {
            Ok(warnings) => {
                warnings.iter().for_each(|warning| tracing::warn!("{}", warning.message));
                Ok(())
            }
            Err(error) if error.is_transient() => {
                // The worker loops log a warning about the outage.
                tracing::info!(%error, "the store is not ready; the worker starts and waits for it");
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

/// The result of [`RunningWorker::stop`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// True if all running tasks finished and were settled. False if some tasks were released unfinished, or
    /// could not be settled.
    pub drained: bool,
}

/// A running worker. Dropping it does not stop the worker: call [`RunningWorker::stop`].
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
}

/// What can be observed of a worker, also after it has stopped.
#[cfg(feature = "web")]
pub(crate) struct Observed {
    pub(crate) registry: Registry,
    pub(crate) readiness: Readiness,
    pub(crate) liveness: Liveness,
    pub(crate) counts: Arc<super::health::counts::AttemptMetrics>,
    pub(crate) subscribers: Vec<Arc<std::sync::Mutex<SubscriberStats>>>,
    pub(crate) slots: Arc<super::state::slots::Slots>,
    pub(crate) concurrency: usize,
}

/// How long the last settlements may take after the drain, so that an unreachable store does not delay the
/// exit.
const FINAL_SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Relays an outbox until the worker stops.
async fn relay(worker: Arc<WorkerState>, outbox: Outbox) {
    let relay = Relay::with_registry(outbox, worker.client.clone(), worker.registry.clone());
    let relay = relay.poll_interval(worker.config.outbox_poll);
    supervise("relay", || relay.clone().run_until(worker.stopping.cancelled())).await;
}

impl RunningWorker {
    fn launch(worker: Arc<WorkerState>, subscriptions: &Subscriptions, outboxes: Vec<Outbox>) -> std::io::Result<Self> {
        let monitor = LoopMonitor::new(worker.config.ready_threshold);
        let readiness = monitor.readiness();
        let renewal_ended = renewal::start(worker.clone(), readiness.clone())?;
        // Without this guard, the renewal thread would continue after a runtime shutdown, and renew the
        // leases of tasks that no longer run.
        let ends_renewal = worker.leaving.clone().drop_guard();

        // Created before a message can take a slot. One round of finished tasks is being settled, and the next waits for that.
        let capacity = Capacity::new(worker.slots.free.clone(), worker.config.concurrency.saturating_mul(2));
        let running_subscriptions = subscriptions.launch(&worker, &monitor)?;

        let (finished, when_finished) = mpsc::unbounded_channel();
        let executor = Executor::new(worker.clone(), finished, Duration::MAX);
        let claim_loops = ClaimLoop::all(&executor, &monitor, capacity.shared(!subscriptions.is_empty()));
        let claim = tokio::spawn(async move {
            // The settler ends when the last executor is dropped, and a worker that only has subscribers has no claim loop.
            let executor = executor;
            join_all(claim_loops.iter().map(|claim_loop| supervise("claim", || claim_loop.run()))).await;
            executor.worker.stopping.cancelled().await;
        });

        let watching = worker.clone();
        worker.tracker.spawn(async move {
            let watch = join(watching.slots.watch(monitor, &watching.liveness), watching.liveness.watch_runtime());
            watching.stopping.run_until_cancelled(watch).await;
        });

        let settling = worker.clone();
        let settle = tokio::spawn(async move {
            let _ends_renewal = ends_renewal;
            let when_finished = Mutex::new(when_finished);
            supervise("settle", || async { settle::run(&settling, &mut *when_finished.lock().await).await }).await;
            // Messages are settled by their own tokio tasks, and need heartbeats until then.
            settling.tracker.close();
            settling.tracker.wait().await;
        });

        let relays = outboxes.into_iter().map(|outbox| tokio::spawn(relay(worker.clone(), outbox))).collect();
        Ok(Self { worker, claim, settle, relays, renewal_ended, readiness, running_subscriptions })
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

    /// Returns what the HTTP API shows of the worker.
    #[cfg(feature = "web")]
    pub(crate) fn observed(&self) -> Observed {
        let counts = self.worker.counts.clone();
        let slots = self.worker.slots.clone();
        Observed {
            registry: self.worker.registry.clone(),
            readiness: self.readiness(),
            liveness: self.liveness(),
            subscribers: self.running_subscriptions.counters(),
            counts,
            slots,
            concurrency: self.worker.config.concurrency,
        }
    }

    /// Returns the message counters of each subscriber since the worker started.
    pub fn subscriber_stats(&self) -> Vec<SubscriberStats> {
        self.running_subscriptions.counters().iter().map(|counters| *lock(counters)).collect()
    }

    /// Stops the worker. It claims no more tasks, and waits for running ones up to the drain timeout.
    ///
    /// Unfinished tasks are released to their queues, and the attempt does not count. Then the worker removes
    /// itself from the store.
    pub async fn stop(mut self) -> ShutdownReport {
        let worker = &self.worker;
        tracing::info!(worker = %worker.id, "worker stops: no more claims, waiting for running tasks");
        worker.stopping.cancel();

        let drain = async {
            let _ = (&mut self.claim).await;
            worker.tracker.close();
            worker.tracker.wait().await;
        };
        let drained = tokio::time::timeout(worker.config.drain_timeout, drain).await.is_ok();

        worker.tracker.close();
        worker.abort.cancel();
        self.claim.abort();
        let last = async {
            // The settler ends when the claim loops and all attempts have dropped their senders.
            worker.tracker.wait().await;
            let _ = (&mut self.settle).await;
        };
        let settled = tokio::time::timeout(FINAL_SETTLE_TIMEOUT, last).await.is_ok();
        if !settled {
            tracing::warn!(worker = %worker.id, "the last attempts were not settled; other workers reclaim their tasks");
        }
        self.settle.abort();

        worker.leaving.cancel();
        // The renewal thread removes the worker from the store. Do not wait longer than this.
        let left = async {
            (&mut self.renewal_ended).await.ok();
            self.running_subscriptions.left().await;
            join_all(self.relays).await;
        };
        let _ = tokio::time::timeout(FINAL_SETTLE_TIMEOUT, left).await;

        tracing::info!(worker = %worker.id, drained, "worker stopped");
        ShutdownReport { drained: drained && settled && !worker.settlement_failed.load(Ordering::Acquire) }
    }
}
