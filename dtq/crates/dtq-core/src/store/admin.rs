//! Inspection and manual control of queues. `listing.rs` and `actions.rs` have the types of listings and bulk actions.

use std::time::Duration;

use async_trait::async_trait;

use super::actions::{ActionOutcome, ActionRequest, TaskAction};
use super::errors::Result;
use super::listing::{ListedTasks, TaskQuery};
#[cfg(doc)]
use super::{MAX_SCAN, StoreError, TaskStore, Transition};
use crate::types::{Actor, AuditEntry, LimitChanges, NonExhaustive, QueueLimits, QueueName, Status, TaskId};

/// The default size of the records of finished tasks in one queue, in bytes.
pub const DEFAULT_RETENTION_SIZE: u64 = 512 << 20;

/// The approximate size of a record without its payload and its result, in bytes.
pub const RECORD_OVERHEAD: u64 = 150;

/// A task with a key keeps a payload of up to this many bytes.
pub const SMALL_PAYLOAD: u32 = 256;

/// The operations that list tasks, act on them by hand, and control queues.
#[async_trait]
pub trait AdminStore: Send + Sync {
    /// Returns the names of all queues that ever held a task, or were paused or limited, sorted by name.
    async fn queues(&self) -> Result<Vec<QueueName>>;

    /// Lists the tasks that have one queue and status. The order, which can be reversed, is:
    ///
    /// - queued: the order in which they will be claimed
    /// - running: enqueued or claimed first, depending on the store
    /// - delayed, retrying, waiting: due first
    /// - dead letters, without the discarded ones: failed first
    /// - other finished tasks: end of retention first
    ///
    /// A task whose status does not change between pages appears on exactly one page. One call examines at most
    /// [`MAX_SCAN`] tasks, unless the status has no [index](AdminStore::has_index).
    ///
    /// # Errors
    /// Returns [`StoreError::InvalidCursor`] if the store did not write [`TaskQuery::after`].
    async fn list(&self, query: TaskQuery) -> Result<ListedTasks>;

    /// Returns false if each call that lists tasks with this status scans all keys of the server, in small steps.
    fn has_index(&self, _status: Status) -> bool {
        true
    }

    /// Applies a manual action to tasks of one queue. Replies are in the order of the targets.
    ///
    /// Each action applies to the task's status in this transition. If two concurrent actions exclude each other, one
    /// succeeds and the other gets the new status in its reply. A transition that changed something is one entry in the
    /// audit log. Event of a requeue: `Requeued`. Discard and purge have no event.
    async fn act(&self, request: ActionRequest) -> Result<Vec<ActionOutcome>>;

    /// Cancels a task. A task in the backlog is cancelled immediately (event: `Cancelled`). For a running task the
    /// cancellation is requested: its worker learns of it from [`TaskStore::cancellations`] or the next renewal.
    ///
    /// After the request, the task ends as succeeded if its function succeeds, and as cancelled otherwise. Settlements
    /// by its worker and reclaims do not change that. The first reason is kept. The audit log records each call that
    /// changed something.
    ///
    /// The default implementation calls [`AdminStore::act`] for one task. Stores do not override it.
    async fn cancel(&self, request: CancelRequest) -> Result<CancelOutcome> {
        let CancelRequest { id, actor } = request;
        let request = ActionRequest {
            queue: id.queue().clone(),
            description: id.to_string(),
            targets: vec![id.into()],
            action: TaskAction::Cancel { statuses: Vec::new(), force: false },
            actor,
            dry_run: false,
        };
        Ok(self.act(request).await?.first().map_or(CancelOutcome::NotFound, CancelOutcome::from))
    }

    /// Pauses or resumes a queue. Returns false if the queue is already in that state. Resuming notifies the workers
    /// that wait for the queue, and releases the tasks that [`Transition::RateLimited`] holds.
    async fn pause(&self, request: PauseRequest) -> Result<bool>;

    /// Changes the limits of a queue. Running tasks continue, even if they exceed a lower limit. Skipped tasks start as
    /// soon as a new limit permits them. The audit log records each call that changed something.
    async fn set_limits(&self, request: LimitsRequest) -> Result<()>;

    /// Returns the limits of a queue and whether it is paused.
    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits>;

    /// Deletes records of finished tasks while they use more than [`PruneRequest::keep`] bytes, starting with those
    /// that expire soonest. One call deletes about a thousand at most. No event.
    ///
    /// Duplicate calls need the record of a task with an idempotency key or a unique key. So only its payload counts,
    /// if that is larger than [`SMALL_PAYLOAD`], and it is replaced with a JSON string: `pruned:` and its hash. Dead
    /// letters are not pruned. Neither are tasks that were requeued, nor child workflows that did not succeed, because a
    /// workflow may need them.
    async fn prune(&self, request: PruneRequest) -> Result<PruneReport>;

    /// Returns the default for [`WorkerConfig::retention_size`] in a queue. It
    /// may depend on how full the store is.
    ///
    /// [`WorkerConfig::retention_size`]: https://docs.rs/dtq/latest/dtq/struct.WorkerConfig.html#method.retention_size
    async fn default_retention_size(&self, _queue: &QueueName) -> Result<u64> {
        Ok(DEFAULT_RETENTION_SIZE)
    }

    /// Returns the audit log of a queue, newest first. At least [`AuditEntry::MAX_KEPT`] entries are kept. Each entry
    /// is written in the transition that it describes.
    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>>;
}

/// A request to cancel a task.
#[derive(Debug, Clone)]
pub struct CancelRequest {
    /// The id of the task.
    pub id: TaskId,
    /// Who cancels the task, and why. The record keeps the reason, the audit log keeps both.
    pub actor: Actor,
}

/// The result of [`Client::cancel`].
///
/// [`Client::cancel`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.cancel
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelOutcome {
    /// The task is cancelled and will not run.
    Cancelled,
    /// Cancellation was requested. A running task is notified and may still succeed. A workflow that has started ends
    /// once its steps have ended.
    Requested,
    /// The task was already finished, with this status.
    AlreadyFinished(Status),
    /// No such task.
    NotFound,
}

/// Converts the outcome of [`TaskAction::Cancel`] for any unfinished status.
impl From<&ActionOutcome> for CancelOutcome {
    fn from(outcome: &ActionOutcome) -> Self {
        match outcome {
            ActionOutcome::Done => Self::Cancelled,
            ActionOutcome::Requested => Self::Requested,
            ActionOutcome::InvalidStatus(status) => Self::AlreadyFinished(*status),
            _ => Self::NotFound,
        }
    }
}

/// A request to pause or resume a queue.
#[derive(Debug, Clone)]
pub struct PauseRequest {
    /// The queue; it may not exist yet.
    pub queue: QueueName,
    /// True to pause the queue, false to resume it.
    pub pause: bool,
    /// Who pauses or resumes the queue, and why.
    pub actor: Actor,
}

/// A request to change the limits of a queue.
#[derive(Debug, Clone)]
pub struct LimitsRequest {
    /// The queue; it may not exist yet.
    pub queue: QueueName,
    /// The limits to change.
    pub changes: LimitChanges,
    /// Who changes the limits, and why.
    pub actor: Actor,
}

/// A query for a page of a queue's audit log.
#[derive(Debug, Clone)]
pub struct AuditQuery {
    /// The queue.
    pub queue: QueueName,
    /// The `position` of the last entry of the previous page.
    pub before: Option<String>,
    /// The maximum number of entries.
    pub limit: usize,
}

/// A request to prune the records of one queue.
#[derive(Debug, Clone)]
pub struct PruneRequest {
    /// The queue.
    pub queue: QueueName,
    /// How many bytes of prunable records may remain.
    pub keep: u64,
    /// Records of tasks that finished less than this long ago stay.
    pub min_age: Duration,
    /// Who acts, and why. A worker has none, and its calls are not in the audit log.
    pub actor: Option<Actor>,
}

/// The result of [`Queue::prune`].
///
/// [`Queue::prune`]: https://docs.rs/dtq/latest/dtq/struct.Queue.html#method.prune
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PruneReport {
    /// The number of pruned records.
    pub tasks: u64,
    /// The approximate space that this has freed, in bytes.
    pub freed_bytes: u64,
    /// The approximate size of the records that could still be pruned, in bytes.
    pub kept_bytes: u64,
    #[doc(hidden)]
    pub _non_exhaustive: NonExhaustive,
}

impl PruneRequest {
    /// Repeats the request until it frees nothing more, or has freed the excess that it found at first. A busy queue
    /// therefore cannot keep it running.
    pub async fn complete(self, store: &dyn AdminStore) -> Result<PruneReport> {
        let mut part = store.prune(self.clone()).await?;
        let mut total = part;
        let excess = (part.freed_bytes + part.kept_bytes).saturating_sub(self.keep);

        while part.freed_bytes > 0 && part.kept_bytes > self.keep && total.freed_bytes < excess {
            part = store.prune(self.clone()).await?;
            total = PruneReport {
                tasks: total.tasks + part.tasks,
                freed_bytes: total.freed_bytes + part.freed_bytes,
                kept_bytes: part.kept_bytes,
                _non_exhaustive: NonExhaustive,
            };
        }
        Ok(total)
    }

    /// Returns the target that the audit log shows.
    pub fn description(&self) -> String {
        format!("succeeded, over the limit of {} bytes", self.keep)
    }
}
