//! The state that all loops and attempts of a worker share.

pub(crate) mod capacity;
mod head_start;
pub(crate) mod isolation;
pub(crate) mod leases;
pub(crate) mod manifest;
pub(crate) mod postponements;
pub(crate) mod slots;
pub(crate) mod unknown_tasks;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dtq_core::build;
use dtq_core::internal::ids;
use dtq_core::store::{Store, StoreError};
use dtq_core::types::{QueueName, Timestamp, WorkerId, WorkerInfo};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::head_start::HeadStart;
use self::isolation::Isolation;
use self::leases::OwnedLeases;
use self::manifest::Manifest;
use self::postponements::Postponements;
use self::slots::{SlotPools, Slots};
use self::unknown_tasks::UnknownTasks;
use super::health::contact::StoreContact;
use super::health::counts::AttemptMetrics;
use super::health::giving_way::GivingWay;
use super::health::liveness::Liveness;
use super::health::outage::{Outage, SharedOutage};
use super::pruning::Pruner;
use crate::client::Client;
use crate::context::failing_since::FailingSince;
use crate::context::once::GivesWay;
use crate::context::progress::PendingReports;
use crate::context::shared_state::States;
use crate::environment::worker_config::WorkerConfig;
use crate::registry::Registry;
use crate::workflow::runtime::{Host, Runtime};

#[derive(Debug)]
pub(crate) struct WorkerState {
    /// Random for each start.
    pub(crate) id: WorkerId,
    pub(crate) config: WorkerConfig,
    /// The client that handlers enqueue through, unless they name another.
    pub(crate) client: Client,
    pub(crate) registry: Registry,
    pub(crate) manifest: Manifest,
    pub(crate) states: Arc<States>,
    pub(crate) leases: OwnedLeases,
    pub(crate) isolation: Isolation,
    /// The attempts that wait for a key of `ctx.once` or a permit for a batch, which another lease owns.
    pub(crate) key_waiters: TaskTracker,
    pub(crate) slots: Arc<SlotPools>,
    pub(crate) pending_reports: Arc<PendingReports>,
    pub(crate) unknown_tasks: UnknownTasks,
    postponements: Postponements,
    pub(crate) contact: StoreContact,
    pub(crate) giving_way: GivingWay,
    pub(crate) counts: Arc<AttemptMetrics>,
    pub(crate) shared_outage: Arc<SharedOutage>,
    pub(crate) liveness: Liveness,
    pub(crate) pruner: Pruner,
    pub(crate) head_start: HeadStart,
    /// Attempts, and other work that a shutdown waits for.
    pub(crate) tracker: TaskTracker,
    /// Fires at the first successful heartbeat, which shows that the connection for lease renewals works.
    pub(crate) can_renew: CancellationToken,
    /// Fires when shutdown begins. Attempts that have not started release their tasks.
    pub(crate) stopping: CancellationToken,
    /// Fires when the drain timeout is over. Running handlers are dropped, and their tasks are released.
    pub(crate) abort: CancellationToken,
    /// Fires at the end of the shutdown. The worker then removes itself from the store.
    pub(crate) leaving: CancellationToken,
    /// Set when an attempt or a message could not be settled.
    pub(crate) settlement_failed: AtomicBool,
}

impl WorkerState {
    /// Returns an error if the operating system cannot start threads for plain functions.
    pub(crate) fn new(
        client: Client,
        registry: Registry,
        mut states: States,
        mut config: WorkerConfig,
        host: Host,
    ) -> io::Result<Arc<Self>> {
        let slots = config.queue_slots.values().fold(config.concurrency, |sum, slots| sum.saturating_add(*slots));
        config.threads = config.threads.min(slots).min(Semaphore::MAX_PERMITS);
        if registry.has_workflows() {
            states.put(Runtime::new(config.workflow_cache, host)?.with_max_result(config.max_result));
        }
        let unknown_tasks =
            UnknownTasks::new(config.unknown_task_timeout, registry.unimplemented(&config.queue_names()));
        Ok(Arc::new(Self {
            id: ids::worker_id(&config.version),
            manifest: Manifest::new(&client, &registry, &config.queue_names()),
            client,
            registry,
            states: Arc::new(states),
            leases: OwnedLeases::default(),
            isolation: Isolation::default(),
            key_waiters: TaskTracker::new(),
            slots: SlotPools::new(&config)?,
            pending_reports: Arc::default(),
            unknown_tasks,
            postponements: Postponements::default(),
            contact: StoreContact::new(config.heartbeat_timeout()),
            giving_way: GivingWay::new(config.heartbeat_interval()),
            counts: Arc::new(AttemptMetrics::new(&config.version)),
            shared_outage: Arc::default(),
            liveness: Liveness::new(config.stall_timeout),
            pruner: Pruner::new(config.retention_size),
            head_start: HeadStart::default(),
            tracker: TaskTracker::new(),
            can_renew: CancellationToken::new(),
            stopping: CancellationToken::new(),
            abort: CancellationToken::new(),
            leaving: CancellationToken::new(),
            settlement_failed: AtomicBool::new(false),
            config,
        }))
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &**self.client.store()
    }

    /// Returns what the next heartbeat reports.
    pub(crate) fn info(&self) -> WorkerInfo {
        let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
        build!(WorkerInfo {
            id: self.id.clone(),
            queues: self.config.queue_names(),
            tasks: self.registry.all_names().take(WorkerInfo::MAX_TASKS).map(str::to_owned).collect(),
            concurrency: count(self.slots.sum(Slots::count)),
            running: count(self.slots.sum(Slots::taken)),
            threads: count(self.config.threads),
            busy_threads: count(self.slots.sum(Slots::busy_threads)),
            hanging: count(self.slots.sum(Slots::hanging)),
            stalled: self.liveness.stalled().or_else(|| self.giving_way.failing_operation()).map(str::to_owned),
            version: self.config.version.clone(),
            longest_running: self.leases.longest(),
            manifest: self.manifest.hash.clone(),
            // The store sets both times from its own clock.
            started_at: Timestamp::default(),
            last_heartbeat_at: Timestamp::default(),
        })
    }

    /// Returns the outage state of one loop. `operation` names its store call in log lines.
    pub(crate) fn outage(&self, operation: &'static str) -> Outage {
        Outage::new(operation, &self.shared_outage)
    }

    /// Repeats a call for claimed tasks until the store answers it. If the worker must give way instead, this returns
    /// the latest error.
    pub(crate) async fn call_or_give_way<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        operation: &'static str,
        queue: &QueueName,
        call: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let failing_since = FailingSince::default();
        let gives_way = |error: &StoreError| self.giving_way.record_failure(operation, queue, &failing_since, error);
        let call = || async {
            match call().await {
                Err(error) if !gives_way(&error) => Err(error),
                reply => Ok(reply),
            }
        };
        let reply = self.outage(operation).until_answered(call).await?;
        reply.inspect(|_| self.giving_way.record_success(operation))
    }
}

impl GivesWay for WorkerState {
    fn must_give_way(
        &self,
        operation: &'static str,
        queue: &QueueName,
        since: &FailingSince,
        error: &StoreError,
    ) -> bool {
        self.giving_way.record_failure(operation, queue, since, error)
    }

    fn record_success(&self, operation: &'static str) {
        self.giving_way.record_success(operation);
    }
}
