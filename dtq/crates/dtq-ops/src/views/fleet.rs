//! Views of the whole store: its overview, workers, checks, events and audit log.

use dtq_core::types::{AuditEntry, Event, QueueName, RelayInfo, RunningTask, TaskId, Timestamp, WorkerId, WorkerInfo};
use serde::Serialize;

use super::{QueueView, millis};
use crate::common::overview::{Overview, QueueState};
use crate::common::unknown_tasks::UnknownTasks;

/// The store with all its queues and workers.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Overview))]
pub(crate) struct OverviewView {
    store: StoreView,
    /// The store's current time.
    at: Timestamp,
    queues: Vec<QueueOverviewView>,
    /// The queues that could not be read. `@fleet` means that the list of queues is unavailable, so others may be
    /// missing, too.
    unavailable: Vec<String>,
    workers: Vec<WorkerView>,
    relays: Vec<RelayView>,
}

/// A live outbox relay. All relays of an outbox count the same rows. The counts are `null` if the relay cannot count
/// them.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Relay))]
struct RelayView {
    id: String,
    /// The number of rows waiting for a relay or for the store.
    pending: Option<u64>,
    /// The age of the oldest pending row.
    oldest_ms: Option<u64>,
    /// The number of rows that could not be applied.
    failing: Option<u64>,
    /// The error of the newest failing row. Always `null` for the `read` role.
    row_error: Option<String>,
    /// Why the relay cannot use its database. Always `null` for the `read` role.
    database_error: Option<String>,
}

impl RelayView {
    fn new(relay: &RelayInfo) -> Self {
        let backlog = relay.backlog.as_ref();
        Self {
            id: relay.id.clone(),
            pending: backlog.map(|backlog| backlog.pending),
            oldest_ms: backlog.map(|backlog| millis(backlog.oldest)),
            failing: backlog.map(|backlog| backlog.failing),
            row_error: backlog.and_then(|backlog| backlog.last_error.clone()),
            database_error: relay.database_problem.as_ref().map(|problem| problem.message.clone()),
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Store))]
struct StoreView {
    /// `null` for the `read` role.
    address: Option<String>,
    product: String,
    version: String,
}

#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = QueueOverview))]
struct QueueOverviewView {
    #[serde(flatten)]
    queue: QueueView,
    /// How long the oldest ready task has waited.
    oldest_queued_ms: Option<u64>,
    unknown_tasks: Vec<UnknownTasksView>,
}

/// Unfinished tasks that no live worker can run.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = UnknownTasks))]
struct UnknownTasksView {
    task: String,
    count: usize,
    /// How long ago the oldest one was enqueued.
    oldest_ms: u64,
}

impl OverviewView {
    pub(crate) fn new(overview: &Overview) -> Self {
        Self {
            store: StoreView {
                address: Some(overview.address.clone()),
                product: overview.store.product.to_string(),
                version: overview.store.version.clone(),
            },
            at: overview.now(),
            queues: overview.queues.iter().map(|queue| QueueOverviewView::new(queue, overview.now())).collect(),
            unavailable: overview.missing().map(|(name, _)| name.to_owned()).collect(),
            workers: overview.workers.iter().map(WorkerView::new).collect(),
            relays: overview.relays.iter().map(RelayView::new).collect(),
        }
    }
}

impl QueueOverviewView {
    fn new(queue: &QueueState, now: Timestamp) -> Self {
        let unknown_tasks = |tasks: &UnknownTasks| UnknownTasksView {
            task: tasks.task.clone(),
            count: tasks.count,
            oldest_ms: millis(tasks.age(now)),
        };
        Self {
            queue: QueueView::new(&queue.name, &queue.stats),
            oldest_queued_ms: queue.oldest.map(millis),
            unknown_tasks: queue.unknown.iter().map(unknown_tasks).collect(),
        }
    }
}

/// A live worker.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Worker))]
pub(crate) struct WorkerView {
    id: String,
    queues: Vec<QueueName>,
    /// The names and aliases of its task functions.
    tasks: Vec<String>,
    concurrency: u32,
    running: u32,
    /// The maximum number of plain functions that it runs at once.
    threads: u32,
    /// The number of plain functions that it is running, excluding those that hang.
    busy_threads: u32,
    /// The number of slots used by blocking functions that kept running after their attempt ended.
    hanging: u32,
    /// If the worker is stalled, the operation that is stuck.
    stalled: Option<String>,
    version: String,
    longest_running: Vec<RunningTask>,
    started_at: Timestamp,
    last_heartbeat_at: Timestamp,
}

impl WorkerView {
    pub(crate) fn new(worker: &WorkerInfo) -> Self {
        Self {
            id: worker.id.to_string(),
            queues: worker.queues.clone(),
            tasks: worker.tasks.clone(),
            concurrency: worker.concurrency,
            running: worker.running,
            threads: worker.threads,
            busy_threads: worker.busy_threads,
            hanging: worker.hanging,
            stalled: worker.stalled.clone(),
            version: worker.version.clone(),
            longest_running: worker.longest_running.clone(),
            started_at: worker.started_at,
            last_heartbeat_at: worker.last_heartbeat_at,
        }
    }
}

/// A task or worker event.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Event))]
pub(crate) struct EventView {
    /// The event name, such as `TASK_SUCCEEDED`.
    kind: &'static str,
    at: Timestamp,
    task_id: Option<TaskId>,
    queue: Option<QueueName>,
    attempt: Option<u32>,
    worker: Option<String>,
}

impl EventView {
    pub(crate) fn new(event: &Event) -> Self {
        Self {
            kind: event.kind.as_str(),
            at: event.at,
            task_id: event.task.clone(),
            queue: event.task.as_ref().map(|id| id.queue().clone()),
            attempt: if event.task.is_some() { Some(event.attempt) } else { None },
            worker: event.worker.as_ref().map(WorkerId::to_string),
        }
    }
}

/// A manual action.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = AuditEntry))]
pub(crate) struct AuditEntryView {
    at: Timestamp,
    queue: QueueName,
    action: &'static str,
    /// A task id, a queue, a schedule, or a filter.
    target: String,
    /// The number of tasks that the action changed.
    tasks: u64,
    actor: String,
    reason: String,
}

impl AuditEntryView {
    pub(crate) fn new(entry: &AuditEntry) -> Self {
        Self {
            at: entry.at,
            queue: entry.queue.clone(),
            action: entry.action.as_str(),
            target: entry.target.clone(),
            tasks: entry.tasks,
            actor: entry.actor.name.clone(),
            reason: entry.actor.reason.clone(),
        }
    }
}
