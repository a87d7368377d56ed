//! The state of all queues and workers at one time.

use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::join_boxed;
use dtq_core::store::{Fleet, QueueStatus, ScheduleQuery, StoreError, StoreInfo};
use dtq_core::types::{
    AttemptCounts, Backlog, Limit, ProgramVersion, QueueLimits, QueueName, QueueStats, RelayInfo, SeriesPoint,
    SeriesSpan, TaskLimit, Timestamp, WorkerInfo,
};
use dtq_runtime::admin::unavailable::{FLEET, Unavailable};
use dtq_runtime::client::{Client, ScheduleInfo};
use futures_util::FutureExt;
use tokio::time::Instant;

use crate::common::groups::GroupBacklogs;
use crate::common::unknown_tasks::{self, UnknownTasks};
use crate::text::phrases::{count, duration, number};

/// The number of queues that are read at the same time.
const CONCURRENT_READS: usize = 32;

/// How many tasks the checks of a queue read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckDepth {
    /// 1,000 of each queue, for a command that runs once.
    Full,
    /// About 200 of all queues together, for a view that is refreshed.
    Light,
}

/// All queues and workers of a store.
pub(crate) struct Overview {
    pub(crate) store: StoreInfo,
    /// The address of the store, without its password.
    pub(crate) address: String,
    /// How long the store took to describe itself.
    pub(crate) latency: Duration,
    /// Sorted by name.
    pub(crate) queues: Vec<QueueState>,
    /// The queues whose data is damaged, or whose cluster node is down. They are not in `queues`.
    pub(crate) unreadable: Vec<(QueueName, StoreError)>,
    /// Set if the node with the lists of queues and workers is down. There are then no workers, relays and versions,
    /// and the other queues of that node are missing.
    pub(crate) fleet_error: Option<StoreError>,
    pub(crate) workers: Vec<WorkerInfo>,
    pub(crate) relays: Vec<RelayInfo>,
    /// Oldest first.
    pub(crate) versions: Vec<ProgramVersion>,
    pub(crate) depth: CheckDepth,
    /// The number of tasks that a check reads in each queue.
    pub(crate) sample_size: usize,
}

/// One queue.
pub(crate) struct QueueState {
    pub(crate) name: QueueName,
    pub(crate) stats: QueueStats,
    pub(crate) limits: QueueLimits,
    pub(crate) groups: GroupBacklogs,
    /// How long the oldest ready task has waited; `None` if no task is ready.
    pub(crate) oldest: Option<Duration>,
    /// For how long the task that has been failing longest has done so.
    pub(crate) failing_for: Option<Duration>,
    /// The time until a task or a schedule is due.
    pub(crate) next_due: Option<Duration>,
    /// The last hour.
    pub(crate) minutes: Vec<SeriesPoint>,
    /// The schedules that are due first, up to a page of them.
    pub(crate) schedules: Vec<ScheduleInfo>,
    /// The next tasks that no live worker has.
    pub(crate) unknown: Vec<UnknownTasks>,
}

impl QueueState {
    /// Returns the depth limit if the backlog has reached it.
    pub(crate) fn reached_depth_limit(&self) -> Option<u64> {
        self.limits.max_depth.map(u64::from).filter(|limit| self.limits.depth >= *limit)
    }

    /// Returns the limits of the task names whose concurrency limit is 0.
    pub(crate) fn stopped_tasks(&self) -> impl Iterator<Item = &TaskLimit> {
        self.limits.tasks.iter().filter(|limit| limit.concurrency() == Limit::AtMost(0))
    }

    /// Returns the attempts of the last complete minute.
    pub(crate) fn last_minute(&self) -> AttemptCounts {
        self.minutes.iter().nth_back(1).map(|point| point.counts.clone()).unwrap_or_default()
    }
}

impl Overview {
    /// Reads the state from the store.
    pub(crate) async fn read(client: &Client, depth: CheckDepth) -> Result<Self, StoreError> {
        let mut unavailable = Unavailable::default();
        let names = unavailable.queues(client).await?;
        let fleet_error = unavailable.0.pop().map(|(_, error)| error);
        let Fleet { workers, relays, versions } = match fleet_error {
            None => client.store().fleet().await?,
            Some(_) => Default::default(),
        };
        let began = Instant::now();
        let mut overview = Self {
            store: client.store().describe().await?,
            latency: began.elapsed(),
            address: client.store().location().address.clone(),
            queues: Vec::new(),
            unreadable: Vec::new(),
            fleet_error,
            workers,
            relays,
            versions,
            depth,
            sample_size: match depth {
                CheckDepth::Full => 1000,
                CheckDepth::Light => (200 / names.len().max(1)).clamp(1, 100),
            },
        };
        // An outage of the whole store becomes the outer error, which ends the reads. Damaged data and the outage of
        // one cluster node stay in the inner result, so that they do not hide the other queues.
        let is_outage = |error: &StoreError| error.is_transient() && !client.is_node_outage(error);
        let split_errors = |state| match state {
            Err(error) if is_outage(&error) => Err(error),
            state => Ok(state),
        };
        let states = read_each(&names, |name| overview.read_queue(client, name).map(split_errors)).await;
        for (name, state) in names.into_iter().zip(states) {
            match state? {
                Ok(state) => overview.queues.push(state),
                Err(error) => overview.unreadable.push((name, error)),
            }
        }
        Ok(overview)
    }

    async fn read_queue(&self, client: &Client, name: &QueueName) -> Result<QueueState, StoreError> {
        let queue = client.queue(name);
        // A queue with damaged charts can still be operated.
        let minutes = async {
            queue
                .series(SeriesSpan::Hour)
                .await
                .or_else(|error| if error.is_transient() { Err(error) } else { Ok(Vec::new()) })
        };
        let (status, limits, minutes, schedules) = tokio::try_join!(
            client.store().queue_status(name),
            queue.limits(),
            minutes,
            client.store().schedules(name, ScheduleQuery::Soonest)
        )?;
        let QueueStatus { stats, oldest_ready, failing_since, next_due } = status;
        let oldest = oldest_ready.map(|at| self.now().since(at));
        let groups = GroupBacklogs::read(&queue, &limits).await?;
        let unknown = unknown_tasks::find(client, name, &stats, &self.workers, self.sample_size).await?;
        Ok(QueueState {
            name: name.clone(),
            stats,
            limits,
            groups,
            oldest,
            failing_for: failing_since.map(|since| self.now().since(since)),
            next_due,
            minutes,
            schedules: schedules.schedules.into_iter().map(ScheduleInfo::of).collect(),
            unknown,
        })
    }

    /// Returns what could not be read: queues, and [`FLEET`].
    pub(crate) fn missing(&self) -> impl Iterator<Item = (&str, &StoreError)> {
        let queues = self.unreadable.iter().map(|(queue, error)| (queue.as_str(), error));
        self.fleet_error.iter().map(|error| (FLEET, error)).chain(queues)
    }

    /// Returns the live workers that serve a queue.
    pub(crate) fn workers_of<'a>(&'a self, queue: &'a QueueName) -> impl Iterator<Item = &'a WorkerInfo> {
        self.workers.iter().filter(move |worker| worker.queues.contains(queue))
    }

    /// Returns when the state was read, by the store's clock.
    pub(crate) fn now(&self) -> Timestamp {
        self.store.now
    }

    /// Returns the largest numbers that any relay reports, because the relays of one outbox count the same rows.
    /// Returns `None` if no relay has counted its rows.
    pub(crate) fn backlog(&self) -> Option<Backlog> {
        let largest = |one: Backlog, other: Backlog| {
            build!(Backlog {
                pending: one.pending.max(other.pending),
                oldest: one.oldest.max(other.oldest),
                failing: one.failing.max(other.failing),
                last_error: if one.failing >= other.failing { one.last_error } else { other.last_error },
            })
        };
        self.relays.iter().filter_map(|relay| relay.backlog.clone()).reduce(largest)
    }

    /// Describes the relays and their backlog, such as `2 relays, 5 rows pending, 0 failing`.
    pub(crate) fn outbox_summary(&self) -> String {
        let relays = count(self.relays.len() as u64, "relay");
        let Some(Backlog { pending, oldest, failing, .. }) = self.backlog() else { return relays };
        let oldest = if pending > 0 { format!(" for up to {}", duration(oldest)) } else { String::new() };
        format!("{relays}, {} pending{oldest}, {} failing", count(pending, "row"), number(failing))
    }

    /// Returns the bytes of memory that the store uses, and its limit, if it has one.
    pub(crate) fn memory(&self) -> Option<(u64, u64)> {
        let setting = |name| self.store.settings.iter().find(|(key, _)| *key == name)?.1.parse::<u64>().ok();
        let used = setting("used_memory")?;
        let limit = setting("maxmemory")?;
        if limit > 0 { Some((used, limit)) } else { None }
    }
}

/// Calls `read` for each item, several at the same time. Returns the results in order. They end early if the store does
/// not reply.
pub(crate) async fn read_each<'a, I, T: Send, F: Future<Output = Result<T, StoreError>> + Send>(
    items: &'a [I],
    read: impl Fn(&'a I) -> F,
) -> Vec<Result<T, StoreError>> {
    let mut results = Vec::with_capacity(items.len());
    for items in items.chunks(CONCURRENT_READS) {
        let reads: Vec<_> = items.iter().map(&read).collect();
        results.extend(join_boxed(reads).await);
        if matches!(results.last(), Some(Err(error)) if error.is_transient()) {
            break;
        }
    }
    results
}
