//! One group of a queue: its pause and its own limits.

use dtq_core::store::{BATCH, OverrideQuery, QueueChange, StoreError};
use dtq_core::types::{GroupOverride, LimitChanges, LimitOverrides};

use super::Queue;
use super::validation::has_valid_key_length;

/// A handle to one group of a queue, such as a tenant, for pausing it and giving it its own limits.
///
/// [`Queue::group`] returns it. A change applies to the tasks of every name that are in this group, including future
/// ones. It is recorded in the queue's [audit log](Queue::audit), and survives deployments until you undo it.
///
/// # Examples
/// ```
/// use dtq::types::limits::LimitChanges;
///
/// # async fn example(client: &dtq::Client) -> Result<(), dtq::StoreError> {
/// let hooks = client.queue("hooks");
/// hooks.group("3").pause("their endpoint is down").await?;
/// hooks.group("7").set_limits(LimitChanges::new().concurrency(20), "premium plan").await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Group {
    queue: Queue,
    name: String,
}

impl Queue {
    /// Returns a handle to the group with this name, such as `"7"` for `group = "{tenant}"`. It need not have any
    /// tasks.
    pub fn group(&self, name: impl Into<String>) -> Group {
        Group { queue: self.clone(), name: name.into() }
    }

    /// Returns up to `limit` groups that are paused or have their own limits, ordered by name.
    ///
    /// To read the next page, pass the last group as `after`.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn group_overrides(&self, after: Option<&str>, limit: usize) -> Result<Vec<GroupOverride>, StoreError> {
        let mut all: Vec<GroupOverride> = Vec::new();
        while all.len() < limit {
            let last = all.last().map(|last| last.group.as_str()).or(after).unwrap_or_default().to_owned();
            let page = self.overrides_from(last.clone(), BATCH).await?;
            let is_last_page = page.len() < BATCH;
            // A page begins with `last` itself, if that group has overrides.
            all.extend(page.into_iter().filter(|found| found.group != last));
            if is_last_page {
                break;
            }
        }
        all.truncate(limit);
        Ok(all)
    }

    async fn overrides_from(&self, from: String, limit: usize) -> Result<Vec<GroupOverride>, StoreError> {
        self.client.store().group_overrides(OverrideQuery { queue: self.name()?.clone(), from, limit }).await
    }
}

impl Group {
    /// Pauses the group, so that workers start none of its tasks. The other groups continue.
    ///
    /// Running tasks and started workflows finish, and new tasks can still be enqueued. They stay `queued`, use no
    /// attempts, and count towards the queue's depth limit. Returns false, and keeps the first reason, if the group was
    /// already paused.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] or [`StoreError::InvalidGroup`] if a name is invalid, or another [`StoreError`] if
    /// the store fails.
    pub async fn pause(&self, reason: impl Into<String>) -> Result<bool, StoreError> {
        self.queue.change(Some(self.name()?), QueueChange::Paused(true), reason.into()).await
    }

    /// Resumes the group. It keeps its own limits.
    ///
    /// This also lifts any delay that [`TaskError::rate_limited`](crate::TaskError::rate_limited) has imposed on the
    /// group. Returns false if it was neither paused nor delayed in this way.
    ///
    /// # Errors
    /// See [`Group::pause`].
    pub async fn resume(&self, reason: impl Into<String>) -> Result<bool, StoreError> {
        self.queue.change(Some(self.name()?), QueueChange::Paused(false), reason.into()).await
    }

    /// Changes the limits of the group, with immediate effect on all workers.
    ///
    /// [`concurrency`](LimitChanges::concurrency) and [`rate`](LimitChanges::rate) replace the `group_concurrency` and
    /// the `group_rate` of the queue. If it has neither, they replace those of every task, and each task name is
    /// counted separately. [`task_concurrency`](LimitChanges::task_concurrency) and
    /// [`task_rate`](LimitChanges::task_rate) do so for one task. The limits of task names and of the whole queue still
    /// apply.
    ///
    /// # Errors
    /// See [`Group::pause`]. [`StoreError::InvalidGroup`] refuses a depth limit, and a limit for one task if the queue
    /// has group limits.
    pub async fn set_limits(&self, changes: LimitChanges, reason: impl Into<String>) -> Result<(), StoreError> {
        if changes.overrides().depth.is_some() {
            return Err(self.invalid("a group has no depth limit; set it for the whole queue"));
        }
        let LimitOverrides { tasks, rates, .. } = changes.overrides();
        let limits_one_task = tasks.values().any(Option::is_some) || rates.values().any(Option::is_some);
        if limits_one_task && self.queue.limits().await?.declared.groups.has_any() {
            return Err(self.invalid("in this queue, all tasks of a group share its limits; leave out the task's name"));
        }
        self.queue.change(Some(self.name()?), QueueChange::Limits(changes), reason.into()).await.map(drop)
    }

    /// Returns the pause and the limits that are set for the group, or `None` if only the declared limits apply.
    ///
    /// # Errors
    /// See [`Group::pause`].
    pub async fn overrides(&self) -> Result<Option<GroupOverride>, StoreError> {
        let first = self.queue.overrides_from(self.name()?, 1).await?.pop();
        Ok(first.filter(|first| first.group == self.name))
    }

    fn name(&self) -> Result<String, StoreError> {
        if !has_valid_key_length(&self.name) {
            return Err(
                self.invalid("the name is empty or too long; pass the text that the task's `group` option produces")
            );
        }
        Ok(self.name.clone())
    }

    fn invalid(&self, rule: &'static str) -> StoreError {
        StoreError::invalid_group(self.name.clone(), rule)
    }
}
