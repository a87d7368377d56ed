//! Lists the tasks of one function with their types, for the application's own pages.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;

use dtq_core::internal::codec;
use dtq_core::store::PRUNED_RESULT;
use dtq_core::store::{ListOrder, SearchRange, StoreError, TaskSearch};
use dtq_core::types::{Record, Status, TaskId};
use serde::de::DeserializeOwned;

use super::{BulkError, BulkReport, TaskChanges, Tasks};
use crate::client::action_call::{Place, Targets};
use crate::client::{ActionCall, Client};
use crate::task::definition::Task;

/// The stored tasks of one function, in the order of their [ids](TaskId), which is by enqueue time. The task's
/// `tasks` function returns it.
///
/// ```
/// #[dtq::task(group = "{project}")]
/// async fn build(project: u64, commit: String) {}
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let builds = build::tasks().group("7").newest_first();
/// let page = builds.page(None, 20).await?;
/// for row in &page.rows {
///     println!("{}: {}", row.args()?.commit, row.status);
/// }
/// println!("{} of {}", page.rows.len(), builds.count().await?);
/// # Ok(()) }
/// ```
///
/// It includes the tasks that are stored under an alias, and finished tasks until their retention ends.
///
/// # Cost
/// SQLite and Postgres have indexes for the name, the group and the key, so a page costs about as much as its rows.
/// They check the status of each task that they find. Redis has no such indexes: each page and each count reads all
/// tasks of the queue that have the selected statuses. With more than a few thousand there, keep the ids in your own
/// database instead.
#[must_use = "a list does nothing by itself"]
pub struct TaskList<T> {
    place: Place,
    search: TaskSearch,
    order: ListOrder,
    task: PhantomData<fn() -> T>,
}

/// Selecting the tasks.
impl<T: Task> TaskList<T> {
    /// Selects all tasks of the function in its own queue, the oldest first.
    #[allow(clippy::new_without_default, reason = "the task's `tasks` function is the usual constructor")]
    pub fn new() -> Self {
        let search = TaskSearch { names: T::DEF.names().map(str::to_owned).collect(), ..TaskSearch::default() };
        Self { place: Place::in_queue(T::DEF.queue), search, order: ListOrder::OldestFirst, task: PhantomData }
    }

    /// Selects the tasks of a group.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.search.group = Some(group.into());
        self
    }

    /// Selects the tasks with this idempotency key or unique key, including earlier ones that no longer own it.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.search.key = Some(key.into());
        self
    }

    /// Selects tasks with this status. Further calls add statuses.
    pub fn status(mut self, status: Status) -> Self {
        self.search.statuses.push(status);
        self
    }

    /// Selects the tasks that are not finished: [`Status::UNFINISHED`].
    pub fn unfinished(self) -> Self {
        Status::UNFINISHED.into_iter().fold(self, Self::status)
    }

    /// Begins with the task that was enqueued last.
    pub fn newest_first(self) -> Self {
        Self { order: ListOrder::NewestFirst, ..self }
    }

    /// Searches this queue instead of the task's own.
    pub fn queue(mut self, name: impl Into<String>) -> Self {
        self.place.queue = name.into();
        self
    }

    /// Uses this client instead of the current one.
    pub fn on(mut self, client: &Client) -> Self {
        self.place.client = Some(client.clone());
        self
    }
}

/// Reading the selected tasks, and acting on them.
impl<T: Task> TaskList<T> {
    /// Returns up to `limit` tasks. Pass `None` for the first page, and [`RowPage::next`] for the following one.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn page(&self, after: Option<&TaskId>, limit: usize) -> Result<RowPage<T>, StoreError> {
        let (client, queue) = self.place.resolve()?;
        // One more task shows whether there is a next page.
        let range = SearchRange { order: self.order, after: after.cloned(), limit: limit.saturating_add(1) };
        let mut records = client.store().search(&queue, &self.search, range).await?;
        let is_last = records.len() <= limit;
        records.truncate(limit);

        let next = if is_last { None } else { records.last().map(|last| last.id.clone()) };
        let row = |record| TaskRow { record, client: client.clone(), task: PhantomData };
        Ok(RowPage { rows: records.into_iter().map(row).collect(), next })
    }

    /// Returns the number of tasks.
    ///
    /// # Errors
    /// See [`TaskList::page`].
    pub async fn count(&self) -> Result<u64, StoreError> {
        let (client, queue) = self.place.resolve()?;
        let pass = || client.store().count(&queue, &self.search);
        super::counting::confirmed(&**client.store(), std::slice::from_ref(&queue), pass).await
    }

    /// Cancels the unfinished tasks. See [`Tasks::cancel`].
    pub fn cancel(&self, reason: impl Into<String>) -> ActionCall<Result<BulkReport, BulkError>> {
        let list = self.clone();
        ActionCall::cancellation(
            self.targets(),
            reason.into(),
            |reason| async move { list.untyped()?.cancel(reason).await },
        )
    }

    /// Changes the tasks that are waiting to run. See [`Tasks::change`].
    pub fn change(&self, changes: TaskChanges, reason: impl Into<String>) -> ActionCall<Result<BulkReport, BulkError>> {
        let list = self.clone();
        ActionCall::change(self.targets(), changes, reason.into(), |reason| async move {
            list.untyped()?.change(changes, reason).await
        })
    }

    fn targets(&self) -> Targets {
        Targets { place: self.place.clone(), selection: self.search.to_selection() }
    }

    fn untyped(&self) -> Result<Tasks, StoreError> {
        let (client, queue) = self.place.resolve()?;
        let mut tasks = client.tasks().queue(queue);
        tasks.filter.group.clone_from(&self.search.group);
        // The filter is what the audit log shows, but it can have only one name.
        if T::DEF.aliases.is_empty() {
            tasks.filter.task = Some(T::DEF.name.to_owned());
        }
        tasks.typed_search = self.search.clone();
        Ok(tasks)
    }
}

/// A page of a [`TaskList`].
#[non_exhaustive]
pub struct RowPage<T> {
    /// The tasks.
    pub rows: Vec<TaskRow<T>>,
    /// The cursor of the next page, or `None` on the last page. It stays valid after its task is deleted.
    pub next: Option<TaskId>,
}

/// A task in a [`TaskList`]. The fields of its [`Record`] are available as its own: `row.status`, `row.progress`.
pub struct TaskRow<T> {
    record: Record,
    client: Client,
    task: PhantomData<fn() -> T>,
}

/// The error for stored arguments or a stored result that this program cannot decode.
#[derive(Debug, Clone, thiserror::Error)]
#[error("task {id} cannot be decoded: {detail}")]
pub struct DecodeError {
    id: TaskId,
    detail: String,
}

impl<T: Task> TaskRow<T> {
    /// Returns the arguments.
    ///
    /// # Errors
    /// Returns an error if another version has stored incompatible arguments, if they were
    /// [pruned](crate::Queue::prune), or if the key of a secret is missing.
    pub fn args(&self) -> Result<T, DecodeError> {
        self.decode(|| T::from_payload(&self.record.payload))
    }

    /// Returns the result, or `None` unless the task has succeeded.
    ///
    /// # Errors
    /// Returns an error if another version has stored an incompatible result, if it was
    /// [pruned](crate::Queue::prune), or if the key of a secret is missing.
    pub fn output(&self) -> Result<Option<T::Output>, DecodeError>
    where
        T::Output: DeserializeOwned,
    {
        if self.record.status != Status::Succeeded {
            return Ok(None);
        }
        self.decode(|| match &self.record.result {
            Some(result) if result == PRUNED_RESULT => Err("its result was pruned".to_owned()),
            result => codec::decode_result(result.as_ref()),
        })
        .map(Some)
    }

    fn decode<V>(&self, decode: impl FnOnce() -> Result<V, String>) -> Result<V, DecodeError> {
        self.client.with_secrets(decode).map_err(|detail| DecodeError { id: self.record.id.clone(), detail })
    }
}

impl<T> Deref for TaskRow<T> {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}

// Deriving these would demand them of the task's type.
impl<T> Clone for TaskList<T> {
    fn clone(&self) -> Self {
        Self { place: self.place.clone(), search: self.search.clone(), ..*self }
    }
}

dtq_core::impl_debug!(TaskList<T>(self.search));

impl<T> fmt::Debug for RowPage<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowPage").field("rows", &self.rows).field("next", &self.next).finish()
    }
}

impl<T> fmt::Debug for TaskRow<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.record.fmt(f)
    }
}
