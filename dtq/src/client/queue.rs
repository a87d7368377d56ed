//! One queue: its counts, limits, keys, schedules and audit log.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Client, ScheduleInfo};
use crate::store::{AuditQuery, LimitsRequest, PauseRequest, PruneReport, PruneRequest, StoreError};
use crate::types::{
    AuditEntry, LimitChanges, NameError, QueueLimits, QueueName, QueueStats, TaskId, Timestamp, check_task_name,
};

/// One queue: see [`Client::queue`].
#[derive(Debug, Clone)]
pub struct Queue {
    pub(crate) client: Client,
    pub(crate) name: Result<QueueName, NameError>,
}

impl Client {
    /// Returns a queue by name. It need not exist yet. When the name is invalid, each call on the queue fails with
    /// [`StoreError::Name`].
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
    pub(crate) fn name(&self) -> Result<&QueueName, StoreError> {
        self.name.as_ref().map_err(|error| error.clone().into())
    }

    /// Pauses the queue: workers start no more tasks of it. Running tasks finish, and tasks can still be enqueued.
    /// Returns false when the queue is paused already; the first reason is then kept.
    pub async fn pause(&self, reason: impl Into<String>) -> Result<bool, StoreError> {
        self.set_paused(true, reason.into()).await
    }

    /// Resumes the paused queue at once. Also lets tasks start that wait because of
    /// [`TaskError::rate_limited`](crate::TaskError::rate_limited). Returns false when neither was the case.
    pub async fn resume(&self, reason: impl Into<String>) -> Result<bool, StoreError> {
        self.set_paused(false, reason.into()).await
    }

    async fn set_paused(&self, pause: bool, reason: String) -> Result<bool, StoreError> {
        let request = PauseRequest { queue: self.name()?.clone(), pause, actor: self.client.actor(reason) };
        self.client.store().pause(request).await
    }

    /// Returns the number of tasks by status.
    pub async fn stats(&self) -> Result<QueueStats, StoreError> {
        self.client.store().stats(self.name()?).await
    }

    /// Returns since when the oldest ready task of any priority is ready; `None` if no task is ready.
    pub async fn oldest_ready(&self) -> Result<Option<Timestamp>, StoreError> {
        self.client.store().oldest_ready(self.name()?).await
    }

    /// Returns the limits of the queue, their current use, and whether the queue is paused.
    pub async fn limits(&self) -> Result<QueueLimits, StoreError> {
        self.client.store().limits(self.name()?).await
    }

    /// Changes the limits of the queue, for all workers and at once. Limits that `changes` does not name keep their
    /// value.
    pub async fn set_limits(&self, changes: LimitChanges, reason: impl Into<String>) -> Result<(), StoreError> {
        changes.task_names().try_for_each(check_task_name)?;
        let request = LimitsRequest { queue: self.name()?.clone(), changes, actor: self.client.actor(reason) };
        self.client.store().set_limits(request).await
    }

    /// Deletes the records of succeeded tasks, with their payloads and results, until about `keep` bytes of them remain.
    /// The records that expire soonest are deleted first. Workers do the same by themselves: see
    /// [`WorkerConfig::retention_size`](crate::WorkerConfig::retention_size).
    ///
    /// A task that has an idempotency key or a unique key loses only its payload, so that duplicate calls still find it.
    /// Tasks that were requeued, and tasks with any other status, are not affected.
    ///
    /// ```
    /// # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let pruned = client.queue("default").prune(10 << 20, "the server is nearly full").await?;
    /// println!("{} records pruned", pruned.tasks);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns an error when the store fails. What was deleted until then stays deleted.
    pub async fn prune(&self, keep: u64, reason: impl Into<String>) -> Result<PruneReport, StoreError> {
        let request = PruneRequest {
            queue: self.name()?.clone(),
            keep,
            min_age: Duration::ZERO,
            actor: Some(self.client.actor(reason)),
        };
        request.complete(&**self.client.store()).await
    }

    /// Returns the schedules of the queue, ordered by name. [`Client::schedules`] changes them.
    pub async fn schedules(&self) -> Result<Vec<ScheduleInfo>, StoreError> {
        let found = self.client.store().schedules(self.name()?).await?;
        Ok(found.schedules.into_iter().map(ScheduleInfo::of).collect())
    }

    /// Returns the latest `limit` manual actions on the queue, newest first. To read older ones, pass the `position` of
    /// the last entry as `before`.
    pub async fn audit(&self, before: Option<String>, limit: usize) -> Result<Vec<AuditEntry>, StoreError> {
        self.client.store().audit(AuditQuery { queue: self.name()?.clone(), before, limit }).await
    }

    /// Returns the tasks with an idempotency key, finished or not, ordered by id. Each task name has its own keys, so
    /// there can be several. A program that has the task function can use its [`by_key`](super::KeyLookup) instead.
    pub async fn find_by_key(&self, key: &str) -> Result<Vec<TaskId>, StoreError> {
        let by_name = self.client.store().find_by_key(self.name()?, key).await?;
        // A task holds its key under each of its aliases, too.
        Ok(Vec::from_iter(BTreeSet::from_iter(by_name.into_values())))
    }
}
