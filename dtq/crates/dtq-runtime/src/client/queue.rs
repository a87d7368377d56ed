//! One queue: its counts, limits, keys, schedules and audit log.

use std::time::Duration;

use dtq_core::internal::sorted_distinct;
use dtq_core::store::{AuditQuery, PruneReport, PruneRequest, QueueChange, QueueRequest, ScheduleQuery, StoreError};
use dtq_core::types::{
    AuditEntry, Limit, LimitChanges, LimitOverrides, NameError, QueueLimits, QueueName, QueueStats, TaskId,
    check_task_name,
};

use super::{Client, ScheduleInfo, SchedulePage};

/// A handle to one queue, for reading its statistics, pausing it and changing its limits.
///
/// [`Client::queue`] returns it. Queues need not be declared: a queue exists from its first task, or from the first
/// time that it is paused or limited. Changes apply to all workers, and are recorded with their `reason` in the queue's
/// [audit log](Queue::audit).
///
/// # Examples
/// ```
/// use dtq::types::limits::{LimitChanges, Rate};
///
/// # async fn example(client: &dtq::Client) -> Result<(), dtq::StoreError> {
/// let mail = client.queue("mail");
/// println!("{} tasks in the backlog", mail.stats().await?.backlog());
///
/// let limits = LimitChanges::new().rate(Rate::per_second(50)).depth(100_000);
/// mail.set_limits(limits, "the provider lowered our quota").await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Queue {
    pub(crate) client: Client,
    pub(crate) name: Result<QueueName, NameError>,
}

impl Client {
    /// Returns a handle to the queue with this name, which need not exist yet.
    ///
    /// If the name is invalid, every call on the handle fails with [`StoreError::Name`].
    ///
    /// ```
    /// # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.queue("high").pause("the gateway is down").await?;
    /// # Ok(()) }
    /// ```
    pub fn queue(&self, name: impl AsRef<str>) -> Queue {
        Queue { client: self.clone(), name: QueueName::new(name.as_ref()) }
    }
}

impl Queue {
    /// Returns the name, if it is valid.
    #[doc(hidden)]
    pub fn name(&self) -> Result<&QueueName, StoreError> {
        self.name.as_ref().map_err(|error| error.clone().into())
    }

    /// Pauses the queue, so that workers start none of its tasks.
    ///
    /// Running tasks finish, and new tasks can still be enqueued. Returns false, and keeps the first reason, if the
    /// queue was already paused.
    ///
    /// Due tasks become `queued` only when the queue is resumed. Until then, no task is reclaimed or marked as expired
    /// either. A task whose time to live ends during the pause expires without running.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn pause(&self, reason: impl Into<String>) -> Result<bool, StoreError> {
        self.change(None, QueueChange::Paused(true), reason.into()).await
    }

    /// Resumes the queue and notifies its workers.
    ///
    /// This also lifts any delay imposed by [`TaskError::rate_limited`](crate::TaskError::rate_limited). Returns false
    /// if the queue was neither paused nor delayed in this way. Paused [groups](Queue::group) stay paused.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn resume(&self, reason: impl Into<String>) -> Result<bool, StoreError> {
        self.change(None, QueueChange::Paused(false), reason.into()).await
    }

    /// Changes one group, or the whole queue if `group` is `None`.
    pub(super) async fn change(
        &self,
        group: Option<String>,
        change: QueueChange,
        reason: String,
    ) -> Result<bool, StoreError> {
        if let QueueChange::Limits(changes) = &change {
            changes.task_names().try_for_each(check_task_name)?;
        }
        let request = QueueRequest { queue: self.name()?.clone(), group, change, actor: self.client.actor(reason) };
        self.client.store().change_queue(request).await
    }

    /// Returns the number of tasks by status. This does not get slower with the length of the queue.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn stats(&self) -> Result<QueueStats, StoreError> {
        Ok(self.client.store().queue_status(self.name()?).await?.stats)
    }

    /// Returns how long the oldest ready task has waited, or `None` if no task is waiting for a worker. That includes a
    /// queue whose ready tasks are all paused or in a cooldown.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn latency(&self) -> Result<Option<Duration>, StoreError> {
        let store = self.client.store();
        let status = store.queue_status(self.name()?).await?;
        let Some(since) = status.oldest_ready else { return Ok(None) };
        let limits = self.limits().await?;
        if limits.paused.is_some() || limits.suspended_tasks() >= status.stats.queued {
            return Ok(None);
        }
        Ok(Some(store.now().await?.since(since)))
    }

    /// Returns the limits of the queue, their current use, and whether the queue is paused.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn limits(&self) -> Result<QueueLimits, StoreError> {
        self.client.store().limits(self.name()?).await
    }

    /// Changes the limits of the queue, with immediate effect on all workers.
    ///
    /// Limits that `changes` does not mention keep their values. Lowering a limit does not interrupt running tasks, and
    /// a lower rate applies after the next start. Recent starts still count towards the burst of a new rate. A limit
    /// for a task applies to the tasks that are stored under that name. An override survives deployments.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name or a task name is invalid, or another [`StoreError`] if the store
    /// fails. If the queue has group limits, a task with a group can only be paused: any other limit for it returns
    /// [`StoreError::ConflictingLimit`].
    pub async fn set_limits(&self, changes: LimitChanges, reason: impl Into<String>) -> Result<(), StoreError> {
        self.check_task_limits(changes.overrides()).await?;
        self.change(None, QueueChange::Limits(changes), reason.into()).await.map(drop)
    }

    /// Refuses the limits that `conflict_with_queue` refuses in a task's options.
    async fn check_task_limits(&self, changes: &LimitOverrides) -> Result<(), StoreError> {
        let is_limited = |name: &str| {
            matches!(changes.tasks.get(name), Some(Some(Limit::AtMost(1..))))
                || matches!(changes.rates.get(name), Some(Some(Limit::AtMost(_))))
        };
        if !changes.tasks.keys().chain(changes.rates.keys()).any(|name| is_limited(name)) {
            return Ok(());
        }
        let QueueLimits { declared, tasks, .. } = self.limits().await?;
        match tasks.into_iter().find(|own| own.groups.is_some() && is_limited(&own.task)) {
            Some(own) if declared.groups.has_any() => Err(StoreError::ConflictingLimit(own.task)),
            _ => Ok(()),
        }
    }

    /// Deletes the records of finished tasks, with their logs and histories, until about `keep` bytes of them
    /// remain.
    ///
    /// The records that expire soonest are deleted first. Workers also prune automatically: see
    /// [`WorkerConfig::retention_size`](crate::WorkerConfig::retention_size).
    ///
    /// Only records with the default retention are pruned, so a store that is full of others refuses new tasks. A
    /// record is kept for at least a second, so that a waiting caller gets its result. For a pruned task,
    /// [`Handle::result`](crate::Handle::result) returns `NotFound` or `ResultExpired`.
    ///
    /// A task that has an idempotency key or a unique key keeps its status, errors, metadata and a result of up to 256
    /// bytes, so that duplicate calls still find it. It cannot be requeued. If its result was larger, a step with its
    /// key gets an error.
    ///
    /// Dead letters, tasks that were requeued, child workflows that did not succeed, and the results of
    /// [`Context::once`](crate::Context::once) are not affected. On the command line, run `app queue prune`.
    ///
    /// ```
    /// # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let pruned = client.queue("default").prune(10 << 20, "the server is nearly full").await?;
    /// println!("{} records pruned", pruned.tasks);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails. Records
    /// that were deleted before the error stay deleted.
    pub async fn prune(&self, keep: u64, reason: impl Into<String>) -> Result<PruneReport, StoreError> {
        let request = PruneRequest {
            queue: self.name()?.clone(),
            keep: Some(keep),
            min_age: Duration::ZERO,
            actor: Some(self.client.actor(reason)),
        };
        Ok(request.complete(&**self.client.store()).await?.report)
    }

    /// Returns the schedules of the queue, ordered by name. [`Client::schedules`] changes them.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn schedules(&self) -> Result<Vec<ScheduleInfo>, StoreError> {
        let mut all = self.schedule_page(None).await?;
        while let Some(after) = all.next {
            let page = self.schedule_page(Some(&after)).await?;
            all.schedules.extend(page.schedules);
            all.next = page.next;
        }
        Ok(all.schedules)
    }

    /// Returns the schedules whose names follow `after`, or the first ones.
    ///
    /// # Errors
    /// The same as for [`schedules`](Self::schedules).
    pub async fn schedule_page(&self, after: Option<&str>) -> Result<SchedulePage, StoreError> {
        let query = ScheduleQuery::After(after.unwrap_or_default().to_owned());
        let found = self.client.store().schedules(self.name()?, query).await?;
        Ok(SchedulePage { schedules: found.schedules.into_iter().map(ScheduleInfo::of).collect(), next: found.last })
    }

    /// Returns up to `limit` entries of the queue's audit log, newest first.
    ///
    /// To read older entries, pass the `position` of the last entry as `before`.
    ///
    /// # Errors
    /// Returns [`StoreError::InvalidCursor`] if `before` is not a position in the log, [`StoreError::Name`] if the
    /// queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn audit(&self, before: Option<String>, limit: usize) -> Result<Vec<AuditEntry>, StoreError> {
        self.client.store().audit(AuditQuery { queue: self.name()?.clone(), before, limit }).await
    }

    /// Returns the longest time for which an unfinished task has been failing or rate-limited, or `None` if none is.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn failing_for(&self) -> Result<Option<Duration>, StoreError> {
        let store = self.client.store();
        let Some(since) = store.queue_status(self.name()?).await?.failing_since else { return Ok(None) };
        Ok(Some(store.now().await?.since(since)))
    }

    /// Returns the tasks with an idempotency key or a unique key, ordered by id. Each task name has its own keys, so
    /// there can be several. A program that has the task function can use its [`by_key`](super::KeyLookup) instead.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn find_by_key(&self, key: &str) -> Result<Vec<TaskId>, StoreError> {
        let by_name = self.client.store().find_by_key(self.name()?, key).await?.by_name();
        Ok(sorted_distinct(by_name.into_values().flatten()))
    }
}
