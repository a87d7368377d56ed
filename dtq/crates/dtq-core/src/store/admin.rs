//! Manual control of tasks and queues. `actions.rs` has the types of actions on tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;

use super::actions::{ActionOutcome, ActionRequest};
use super::errors::Result;
#[cfg(doc)]
use super::{TaskStore, Transition};
use crate::types::{Actor, GroupOverride, LimitChanges, QueueLimits, QueueName, TaskId, buildable};

/// The default size of the records of finished tasks in one queue, in bytes.
pub const DEFAULT_RETENTION_SIZE: u64 = 512 << 20;

/// The size in bytes up to which a task with a key keeps its data when it is pruned, see [`AdminStore::prune`].
pub const SMALL_PAYLOAD: u32 = 256;

/// What replaces the result of a task with a key when it is pruned.
pub const PRUNED_RESULT: &[u8] = br#"{"$pruned":true}"#;

/// The operations that find tasks by their keys, act on them by hand, and control queues.
#[async_trait]
pub trait AdminStore: Send + Sync {
    /// Returns the tasks that have a key as their idempotency key or their unique key.
    async fn find_by_key(&self, queue: &QueueName, key: &str) -> Result<KeyMatches>;

    /// Applies a manual action to tasks of one queue. Replies are in the order of the targets.
    ///
    /// Each action applies to the task's status in this transition. If two concurrent actions exclude each other, one
    /// succeeds and the other gets the new status in its reply. A transition that changed something is one entry in the
    /// audit log. Event of a requeue: `Requeued`. Discard and purge have no event.
    ///
    /// A task in the backlog is cancelled immediately (event: `Cancelled`). For a running task the cancellation is
    /// requested: its worker learns of it from [`TaskStore::cancellations`] or the next renewal. The task then ends as
    /// succeeded if its function succeeds, and as cancelled otherwise. The first reason is kept.
    async fn act(&self, request: ActionRequest) -> Result<Vec<ActionOutcome>>;

    /// Pauses, resumes or limits a queue or one of its groups. Returns true if that changed something, which the audit
    /// log then records.
    async fn change_queue(&self, request: QueueRequest) -> Result<bool>;

    /// Returns the limits of a queue and whether it is paused.
    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits>;

    /// Returns the overrides of a queue's groups, in the order of the groups' bytes.
    async fn group_overrides(&self, query: OverrideQuery) -> Result<Vec<GroupOverride>>;

    /// Deletes records of finished tasks while they use more than [`PruneRequest::keep`] bytes, starting with those
    /// that expire soonest. One call deletes about a thousand at most. No event.
    ///
    /// The size of a record includes its metadata, its failures and its *details*: the progress, the log, the
    /// checkpoint and the history.
    ///
    /// The record of a task with a key stays, because duplicate calls need it. Pruning deletes its details, replaces
    /// its payload with the JSON string `"pruned:<hash>"`, and replaces a result of more than [`SMALL_PAYLOAD`] bytes
    /// with [`PRUNED_RESULT`]. Only these parts count, and only if together they exceed [`SMALL_PAYLOAD`].
    ///
    /// Only a record with the default retention is pruned, which for a task with a key includes
    /// [`Idempotency::DEFAULT_KEEP`](crate::types::Idempotency::DEFAULT_KEEP). Any other is a user's choice.
    ///
    /// Dead letters are not pruned. Neither are requeued tasks or unsuccessful child workflows, because a workflow may
    /// still need them.
    async fn prune(&self, request: PruneRequest) -> Result<PruneReply>;

    /// Returns the approximate size of the records that [`prune`](Self::prune) could delete. It only reads.
    async fn prunable_bytes(&self, queue: &QueueName) -> Result<u64>;
}

/// The tasks that have a key, by task name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyMatches {
    /// The task with this idempotency key, finished or not, unless the retention of the key is over.
    pub idempotent: BTreeMap<String, TaskId>,
    /// The unfinished tasks with this unique key, newest first, and a succeeded one whose period has not ended.
    pub unique: BTreeMap<String, Vec<TaskId>>,
}

impl KeyMatches {
    /// Returns the tasks by name. If both kinds of key match for a name, the idempotency key wins.
    pub fn by_name(self) -> BTreeMap<String, Vec<TaskId>> {
        let mut all = self.unique;
        all.extend(self.idempotent.into_iter().map(|(name, id)| (name, vec![id])));
        all
    }
}

/// A request to pause, resume or limit a queue.
#[derive(Debug, Clone)]
pub struct QueueRequest {
    /// The queue; it may not exist yet.
    pub queue: QueueName,
    /// The group to change instead of the whole queue; it may have no tasks yet. A group has no depth limit.
    pub group: Option<String>,
    /// The change.
    pub change: QueueChange,
    /// Who requests it, and why.
    pub actor: Actor,
}

impl QueueRequest {
    /// Returns the target that the audit log shows.
    pub fn description(&self) -> String {
        match (&self.group, &self.change) {
            (None, QueueChange::Paused(_)) => self.queue.to_string(),
            (None, QueueChange::Limits(changes)) => changes.to_string(),
            (Some(group), QueueChange::Paused(_)) => format!("group {group}"),
            (Some(group), QueueChange::Limits(changes)) => format!("group {group}: {changes}"),
        }
    }
}

/// A query for a page of the overrides of a queue's groups.
#[derive(Debug, Clone)]
pub struct OverrideQuery {
    /// The queue.
    pub queue: QueueName,
    /// The page begins at this group, inclusive. Empty for the first page.
    pub from: String,
    /// The maximum number of groups.
    pub limit: usize,
}

/// A manual change to a queue or a group.
#[derive(Debug, Clone)]
pub enum QueueChange {
    /// Pauses the queue, or resumes it if false. Resuming notifies the workers that wait for the queue, and releases
    /// the tasks in a cooldown after [`Transition::RateLimited`].
    Paused(bool),
    /// Changes limits. Running tasks continue, even if they exceed a lower limit. Skipped tasks start as soon as a new
    /// limit permits them.
    Limits(LimitChanges),
}

/// A request to prune the records of one queue.
#[derive(Debug, Clone)]
pub struct PruneRequest {
    /// The queue.
    pub queue: QueueName,
    /// How many bytes of prunable records may remain. `None` means the store's default, which may depend on how full it
    /// is.
    pub keep: Option<u64>,
    /// Records of tasks that finished less than this long ago stay.
    pub min_age: Duration,
    /// Who acts, and why. A worker has none, and its calls are not in the audit log.
    pub actor: Option<Actor>,
}

buildable!(
    /// The result of [`Queue::prune`].
    ///
    /// [`Queue::prune`]: https://docs.rs/dtq/latest/dtq/struct.Queue.html#method.prune
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    #[non_exhaustive]
    pub struct PruneReport {
        /// The number of pruned records.
        pub tasks: u64,
        /// The approximate space that this has freed, in bytes.
        pub freed_bytes: u64,
        /// The approximate size of the records that could still be pruned, in bytes.
        pub kept_bytes: u64,
    }
);

/// The reply to a [`PruneRequest`].
#[derive(Debug, Clone, Copy)]
pub struct PruneReply {
    /// What was pruned, and what is left.
    pub report: PruneReport,
    /// The limit that applied, in bytes.
    pub keep: u64,
}

impl PruneRequest {
    /// Repeats the request until there is nothing left to prune. It also stops once it has freed the excess that the
    /// first call found, so that a busy queue cannot keep it running forever.
    pub async fn complete(self, store: &dyn AdminStore) -> Result<PruneReply> {
        let PruneReply { report: mut part, keep } = store.prune(self.clone()).await?;
        let mut total = part;
        let excess = (part.freed_bytes + part.kept_bytes).saturating_sub(keep);

        while part.freed_bytes > 0 && part.kept_bytes > keep && total.freed_bytes < excess {
            part = store.prune(Self { keep: Some(keep), ..self.clone() }).await?.report;
            total.tasks += part.tasks;
            total.freed_bytes += part.freed_bytes;
            total.kept_bytes = part.kept_bytes;
        }
        Ok(PruneReply { report: total, keep })
    }

    /// Returns the target that the audit log shows.
    pub fn description(keep: u64) -> String {
        format!("finished, over the limit of {keep} bytes")
    }
}
