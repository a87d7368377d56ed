//! The settings of a worker.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZero;
use std::time::Duration;

use dtq_core::types::QueueName;

pub(crate) const DEFAULT_OUTBOX_POLL: Duration = Duration::from_millis(100);

/// The number of missed heartbeats after which a worker is no longer listed.
const MISSED_HEARTBEATS: u32 = 4;

/// The settings of a [`Worker`](crate::Worker).
///
/// Start with [`WorkerConfig::new`] and chain the setters. [`Worker::new`](crate::Worker::new)
/// validates the result. A [`#[dtq::main]`](https://docs.rs/dtq/latest/dtq/attr.main.html) program builds its settings
/// from flags, environment variables and `dtq.toml` instead.
///
/// # Poison tasks
/// A task that crashes the process costs every running task an attempt. So a worker runs reclaimed tasks one at a time
/// if they have lost two attempts in a row, or have only one attempt or crash left. Other tasks keep running beside
/// them. After ten minutes, the worker starts the next one anyway, unless one more crash would fail the running one
/// permanently.
///
/// With the default `max_crashes` of five, the poison task and the tasks beside it lose attempts 1 and 2 together. Then
/// those tasks finish one after the other, while the poison task loses attempts 3 to 5 and becomes a dead letter. So
/// does any of the others that had at most two attempts left. A workflow has no limit on its attempts, so it becomes a
/// dead letter after it has lost five in a row.
///
/// # Examples
/// ```
/// use dtq::WorkerConfig;
/// use dtq::types::QueueName;
/// use std::time::Duration;
///
/// let config = WorkerConfig::new()
///     .weighted_queues([(QueueName::new("mail")?, 3), (QueueName::new("default")?, 1)])
///     .concurrency(16)
///     .drain_timeout(Duration::from_secs(60));
/// # Ok::<(), dtq::types::NameError>(())
/// ```
#[derive(Debug, Clone)]
pub struct WorkerConfig {
    pub(crate) queues: Vec<(QueueName, u32)>,
    pub(crate) order: QueueOrder,
    pub(crate) concurrency: usize,
    pub(crate) queue_slots: BTreeMap<QueueName, usize>,
    pub(crate) threads: usize,
    /// The value that [`WorkerConfig::lease()`] sets.
    pub lease: Duration,
    /// The value that [`WorkerConfig::drain_timeout()`] sets.
    pub drain_timeout: Duration,
    /// The value that [`WorkerConfig::cancel_grace()`] sets.
    pub cancel_grace: Duration,
    /// The value that [`WorkerConfig::heartbeat()`] sets.
    pub heartbeat: Duration,
    pub(crate) max_result: usize,
    pub(crate) workflow_cache: usize,
    /// The value that [`WorkerConfig::poll()`] sets.
    pub poll: Duration,
    pub(crate) outbox_poll: Duration,
    pub(crate) ready_threshold: Duration,
    pub(crate) stall_timeout: Duration,
    pub(crate) retention_size: Option<u64>,
    pub(crate) unknown_task_timeout: Duration,
    /// The value that [`WorkerConfig::version()`] sets.
    pub version: String,
    pub(crate) subscribe_url: Option<ServerUrl>,
}

/// A URL that may contain a password. `Debug` does not show it.
#[derive(Clone)]
#[cfg_attr(not(feature = "subscribers"), allow(dead_code, reason = "only subscribers connect to it"))]
pub(crate) struct ServerUrl(pub(crate) String);

impl fmt::Debug for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(not shown)")
    }
}

/// How a worker chooses between its queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueOrder {
    /// Claims from a queue only while all queues before it are empty.
    Strict,
    /// Chooses a random order for each claim round, in proportion to the weights. No queue starves.
    Weighted,
}

impl Default for WorkerConfig {
    fn default() -> Self {
        Self {
            queues: Vec::new(),
            order: QueueOrder::Strict,
            concurrency: 64,
            queue_slots: BTreeMap::new(),
            threads: std::thread::available_parallelism().map_or(1, NonZero::get),
            lease: Duration::from_secs(10),
            drain_timeout: Duration::from_secs(25),
            cancel_grace: Duration::from_secs(10),
            heartbeat: Duration::from_secs(2),
            max_result: 16 * 1024 * 1024,
            workflow_cache: 16 * 1024 * 1024,
            poll: Duration::from_secs(3),
            outbox_poll: DEFAULT_OUTBOX_POLL,
            ready_threshold: Duration::from_secs(10),
            stall_timeout: Duration::from_secs(120),
            retention_size: None,
            unknown_task_timeout: Duration::from_secs(24 * 3600),
            version: super::variable("DTQ_VERSION").unwrap_or_default().display().to_string(),
            subscribe_url: None,
        }
    }
}

impl WorkerConfig {
    /// Creates the default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Claims from these queues in order: from each one only while all queues before it are empty.
    ///
    /// Before each claim, a worker checks up to 32 earlier queues that were empty. It checks any others round-robin, so
    /// a new task in one of those may start after a few claims from later queues.
    ///
    /// By default, the worker uses every queue that a registered task names, and every [declared one](crate::QueueDef)
    /// that no task names, with equal weights so that none of them starves.
    pub fn queues(mut self, queues: impl IntoIterator<Item = QueueName>) -> Self {
        self.queues = queues.into_iter().map(|queue| (queue, 1)).collect();
        self.order = QueueOrder::Strict;
        self
    }

    /// Claims from these queues in proportion to their weights. No queue starves.
    pub fn weighted_queues(mut self, queues: impl IntoIterator<Item = (QueueName, u32)>) -> Self {
        self.queues = queues.into_iter().collect();
        self.order = QueueOrder::Weighted;
        self
    }

    /// Sets the maximum number of tasks that run at once, apart from those of queues with [their own
    /// slots](Self::queue_slots). It must be at least 1; the default is 64.
    pub fn concurrency(mut self, tasks: usize) -> Self {
        self.concurrency = tasks;
        self
    }

    /// Gives these queues their own slots, at least 1 each. Such a queue runs up to that many tasks at once in this
    /// worker, however busy the other queues are. The others share the slots of [`concurrency`](Self::concurrency).
    /// All queues share the [`threads`](Self::threads) for plain functions.
    ///
    /// This does not change which [`queues`](Self::queues) the worker serves.
    ///
    /// # Examples
    /// ```
    /// use dtq::WorkerConfig;
    /// use dtq::types::QueueName;
    ///
    /// let config = WorkerConfig::new().queue_slots([(QueueName::new("video")?, 2), (QueueName::new("mail")?, 50)]);
    /// # Ok::<(), dtq::types::NameError>(())
    /// ```
    pub fn queue_slots(mut self, slots: impl IntoIterator<Item = (QueueName, usize)>) -> Self {
        self.queue_slots = slots.into_iter().collect();
        self
    }

    /// Sets the maximum number of plain functions that run at once. It must be at least 1; the default is the number of
    /// CPU cores. Raise it for functions that mostly wait, such as for a database.
    pub fn threads(mut self, functions: usize) -> Self {
        self.threads = functions;
        self
    }

    /// Sets the largest encoded result in bytes; 16 MiB by default. A larger result fails its task.
    pub fn max_result(mut self, bytes: usize) -> Self {
        self.max_result = bytes;
        self
    }

    /// Sets the size of the cache of suspended [workflows](crate::Flow) in bytes; 16 MiB by default, or about 1,500
    /// workflows. The worker replays the whole history of a workflow that is not cached. Zero turns the cache off.
    pub fn workflow_cache(mut self, bytes: usize) -> Self {
        self.workflow_cache = bytes;
        self
    }

    /// Sets the duration of a lease, from 100 ms to 24 h; 10 s by default. The worker keeps renewing its leases, so
    /// this does not limit how long a task may run.
    ///
    /// The tasks of a dead worker run again after about this time. A worker that is paused for less than two thirds of
    /// it keeps its tasks.
    ///
    /// Each lease carries a fencing token (Kleppmann, *Designing Data-Intensive Applications*, 1st edition, chapter 8).
    /// Once a task has been reclaimed, the store rejects results and reports that carry the old token. Give all workers
    /// of a queue the same lease.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Sets the time between heartbeats, from 100 ms to 24 h; 2 s by default, and at most a quarter of the lease.
    ///
    /// Heartbeats keep the worker in the list of live workers, which it leaves after four missed ones. That has no
    /// effect on its tasks. After its start and after an outage, a worker reclaims no tasks for four intervals, so that
    /// the others can renew their leases first.
    pub fn heartbeat(mut self, interval: Duration) -> Self {
        self.heartbeat = interval;
        self
    }

    /// Sets how long an idle worker waits before it polls the store; 3 s by default. The interval is shorter if
    /// leases or heartbeats are short.
    ///
    /// New tasks and due tasks wake a worker without polling. Polling finds the tasks of workers that died.
    pub fn poll(mut self, interval: Duration) -> Self {
        self.poll = interval;
        self
    }

    /// Sets how long a graceful shutdown waits for running tasks. The default is 25 s, so that the whole shutdown fits
    /// into the 30 s that Kubernetes allows.
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = timeout;
        self
    }

    /// Sets how long an async function may keep running after its task is cancelled or its lease is lost. The default
    /// is 10 s.
    pub fn cancel_grace(mut self, grace: Duration) -> Self {
        self.cancel_grace = grace;
        self
    }

    /// Sets the polling interval of an idle outbox relay, from 1 ms to 24 h. The default is 100 ms.
    pub fn outbox_poll(mut self, interval: Duration) -> Self {
        self.outbox_poll = interval;
        self
    }

    /// Sets how long store calls may fail before the worker is no longer [ready](crate::Readiness), from 100 ms to
    /// 24 h. The default is 10 s.
    pub fn ready_threshold(mut self, threshold: Duration) -> Self {
        self.ready_threshold = threshold;
        self
    }

    /// Sets how long the worker may be stuck before it counts as [stalled](crate::Liveness), from 100 ms to 24 h. The
    /// default is 2 min.
    pub fn stall_timeout(mut self, timeout: Duration) -> Self {
        self.stall_timeout = timeout;
        self
    }

    /// Sets the approximate number of bytes that the records of finished tasks may use in each queue. Beyond that, the
    /// worker [prunes](crate::Queue::prune) the records that would expire soonest.
    ///
    /// The default is 512 MiB. On a Redis server with `maxmemory`, it is a tenth of that memory, or a
    /// hundredth while the server is over 80 % full.
    pub fn retention_size(mut self, bytes: u64) -> Self {
        self.retention_size = Some(bytes);
        self
    }

    /// Sets how long a task may wait for a worker that has its function and can decode it, before it becomes a dead
    /// letter. The default is 24 h.
    ///
    /// A worker that claims a task with an unknown name returns it without using an attempt, and its later claims skip
    /// that name. It makes such a task a dead letter only an hour after it first saw the name (sooner with a shorter
    /// timeout), so after a long outage the programs can start in any order. It never does so while a live worker knows
    /// the name, even if that worker has only its declaration.
    ///
    /// A task whose arguments do not decode is offered to the workers again after a second, and later at least every
    /// five minutes. If it has a rate limit, such offers use at most half of that rate. Meanwhile it keeps its keys,
    /// and holds up its ordered group. A workflow that has already started is blocked instead.
    pub fn unknown_task_timeout(mut self, timeout: Duration) -> Self {
        self.unknown_task_timeout = timeout;
        self
    }

    /// Sets the program version that the dashboard shows. The default is the value of `DTQ_VERSION`.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = version.into();
        self
    }

    /// Sets the server that subscribers read from, as `redis://[USER:PASSWORD@]HOST:PORT[/DB]`. An empty URL
    /// means the store's server, which is the default.
    pub fn subscribe_url(mut self, url: impl Into<String>) -> Self {
        let url: String = url.into();
        self.subscribe_url = if url.is_empty() { None } else { Some(ServerUrl(url)) };
        self
    }

    pub(crate) fn queue_names(&self) -> Vec<QueueName> {
        self.queues.iter().map(|(queue, _)| queue.clone()).collect()
    }

    /// Formats the queues as the setting is written: `high, default`, or `high=3, default=1`.
    pub(crate) fn queue_list(&self) -> String {
        let weighted = self.order == QueueOrder::Weighted && self.queues.len() > 1;
        let show =
            |(name, weight): &(QueueName, u32)| if weighted { format!("{name}={weight}") } else { name.to_string() };
        self.queues.iter().map(show).collect::<Vec<_>>().join(", ")
    }

    /// Returns the time between heartbeats. A lease of 400 ms or more lasts at least four heartbeats. So an outage that
    /// is too short to miss a heartbeat does not end it.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        const MIN_INTERVAL: Duration = Duration::from_millis(100);
        self.heartbeat.min((self.lease / MISSED_HEARTBEATS).max(MIN_INTERVAL))
    }

    /// Returns how long a heartbeat keeps the worker in the list of live workers.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        self.heartbeat_interval().saturating_mul(MISSED_HEARTBEATS)
    }

    /// Returns how long an idle worker waits before it claims without a notification. No worker sends a
    /// notification for the tasks of a dead worker.
    pub(crate) fn poll_interval(&self) -> Duration {
        // This is the ratio of the defaults, 3 s to 2 s, so a shorter lease or heartbeat shortens the poll in
        // proportion.
        self.poll.min(self.heartbeat_interval() * 3 / 2)
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        const MIN_LEASE: Duration = Duration::from_millis(100);
        const MIN_POLL: Duration = Duration::from_millis(1);
        const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);

        if self.concurrency == 0 {
            return Err("concurrency is 0: a worker must run at least 1 task at once".into());
        }
        if let Some((queue, _)) = self.queue_slots.iter().find(|(_, slots)| **slots == 0) {
            return Err(format!("queue {queue:?} has 0 slots: give it at least 1, or leave it out of `queues`"));
        }
        if self.threads == 0 {
            return Err("threads is 0: a worker must run at least 1 plain function at once".into());
        }

        for (name, value, min) in [
            ("lease", self.lease, MIN_LEASE),
            ("heartbeat", self.heartbeat, MIN_LEASE),
            ("poll", self.poll, MIN_POLL),
            ("outbox_poll", self.outbox_poll, MIN_POLL),
            ("ready_threshold", self.ready_threshold, MIN_LEASE),
            ("stall_timeout", self.stall_timeout, MIN_LEASE),
        ] {
            if value < min || value > MAX_DURATION {
                let show = humantime::format_duration;
                let min = show(min);
                let max = show(MAX_DURATION);
                return Err(format!("{name} is {}: it must be between {min} and {max}", show(value)));
            }
        }

        match self.queues.iter().find(|(_, weight)| *weight == 0) {
            Some((queue, _)) => {
                Err(format!("queue {queue:?} has weight 0, so the worker would never claim from it: remove it"))
            }
            None => Ok(()),
        }
    }
}
