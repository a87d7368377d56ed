//! A selection of tasks: list or count them, or apply an action to all of them.

use std::sync::Arc;

use dtq_core::internal::times::TimeBound;
use dtq_core::store::{ListOrder, MAX_SCAN, StoreError, TaskSearch};
use dtq_core::types::{ErrorKind, NameError, QueueName, Status, TaskSummary};

use super::bulk::{Action, BulkAction, BulkError, BulkReport};
use super::filter::TaskFilter;
use super::scan::{Progress, Scan, TaskPage};
use crate::client::action_call::{Place, Targets};
use crate::client::changes::TaskChanges;
use crate::client::{ActionCall, Client, Queue};

/// The tasks that match a [`TaskFilter`]. Start with [`Client::tasks`], [`Queue::tasks`] or [`Queue::dead_letters`].
///
/// ```
/// # use dtq::types::Status;
/// # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let timeouts = client.tasks().status(Status::Retrying).error_contains("timed out");
/// for task in timeouts.list(50).await? {
///     println!("{} failed in attempt {}", task.id, task.attempt);
/// }
/// timeouts.run_now("the gateway is back").await?;
/// # Ok(()) }
/// ```
///
/// A listing is ordered by status, and within a status by queue. For the order of enqueueing and typed arguments, use a
/// [`TaskList`](crate::TaskList).
///
/// A listing is not a snapshot: a task whose status changes meanwhile may appear twice or not at all. Discarded dead
/// letters never appear. A filter on a task name or a group is the fastest. SQLite and Postgres use an index if the
/// name or the group has fewer than 1,000 tasks. Redis reads the other tasks too, but does not decode them.
///
/// # Bulk actions
///
/// An action applies to the tasks that matched when it began, and skips those whose status has changed since. A task
/// that fails again straight away is not requeued or run a second time. To requeue, discard or purge, the selection
/// needs a status.
///
/// An action works in atomic batches of at most 128 tasks, each of which is one entry in the audit log. After an error,
/// the finished batches stay applied, and the same call continues with the rest.
#[derive(Debug, Clone)]
#[must_use = "a selection does nothing by itself"]
pub struct Tasks {
    pub(super) client: Client,
    pub(super) filter: TaskFilter,
    /// The search of the [`TaskList`](super::TaskList) that this selection was made from. A task must match it too,
    /// because `filter` cannot express aliases or a key. The default matches every task.
    pub(super) typed_search: TaskSearch,
    pub(super) order: ListOrder,
    /// An invalid queue name, which the first call to the store reports.
    pub(super) invalid_queue: Option<NameError>,
    pub(super) progress: Arc<Progress>,
    /// The number of tasks that one call to the store examines at most.
    pub(super) max_scan: usize,
    /// See [`Tasks::force_requeue`].
    pub(super) forces_requeue: bool,
}

impl Client {
    /// Selects the tasks of all queues. The methods of [`Tasks`] set the filter.
    pub fn tasks(&self) -> Tasks {
        Tasks {
            client: self.clone(),
            filter: TaskFilter::default(),
            typed_search: TaskSearch::default(),
            order: ListOrder::OldestFirst,
            invalid_queue: None,
            progress: Arc::default(),
            max_scan: MAX_SCAN,
            forces_requeue: false,
        }
    }
}

impl Queue {
    /// Selects the tasks of this queue. Short for `client.tasks().queue(name)`.
    pub fn tasks(&self) -> Tasks {
        self.client.tasks().add_queue(self.name.clone())
    }

    /// Selects the dead letters of this queue, except for discarded ones. Short for
    /// `tasks().status(Status::DeadLettered)`.
    pub fn dead_letters(&self) -> Tasks {
        self.tasks().status(Status::DeadLettered)
    }
}

/// Setting the filter. [`Tasks::queue`] and [`Tasks::status`] add to a list of alternatives. The others set a
/// condition.
impl Tasks {
    /// Selects tasks in this queue. Further calls add queues.
    pub fn queue(self, name: impl AsRef<str>) -> Self {
        self.add_queue(QueueName::new(name.as_ref()))
    }

    fn add_queue(mut self, name: Result<QueueName, NameError>) -> Self {
        match name {
            Ok(name) => self.filter.queue.push(name),
            Err(error) => self.invalid_queue = Some(error),
        }
        self
    }

    /// Selects tasks with this status. Further calls add statuses, which are listed in the order of the calls.
    pub fn status(mut self, status: Status) -> Self {
        if !self.filter.status.contains(&status) {
            self.filter.status.push(status);
        }
        self
    }

    /// Selects the tasks that are not finished: [`Status::UNFINISHED`].
    pub fn unfinished(self) -> Self {
        Status::UNFINISHED.into_iter().fold(self, Self::status)
    }

    /// Selects the tasks that are neither finished nor running: [`Status::BACKLOG`].
    pub fn backlog(self) -> Self {
        Status::BACKLOG.into_iter().fold(self, Self::status)
    }

    /// Selects tasks with this name.
    pub fn task(mut self, name: impl Into<String>) -> Self {
        self.filter.task = Some(name.into());
        self
    }

    /// Selects the tasks of a group.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.filter.group = Some(group.into());
        self
    }

    /// Selects tasks with this pair in their [metadata](dtq_core::types::Metadata). With several calls, a task must
    /// have all pairs.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.filter.meta.insert(key, value);
        self
    }

    /// Selects tasks with this text in their last error message or in [`TaskSummary::payload_preview`]. Case-sensitive.
    /// It never matches a secret.
    pub fn search(mut self, text: impl Into<String>) -> Self {
        self.filter.search = Some(text.into());
        self
    }

    /// Selects tasks whose last error is of this kind.
    pub fn error_kind(mut self, kind: ErrorKind) -> Self {
        self.filter.error_kind = Some(kind);
        self
    }

    /// Selects tasks whose last error message contains this text. Case-sensitive.
    pub fn error_contains(mut self, text: impl Into<String>) -> Self {
        self.filter.error_contains = Some(text.into());
        self
    }

    /// Selects tasks whose last error message has this pattern, such as `order # not found`. A pattern is the first
    /// line of a message, with `#` for each number or hexadecimal id. HTTP status codes are kept.
    pub fn error_pattern(mut self, pattern: impl Into<String>) -> Self {
        self.filter.error_pattern = Some(pattern.into());
        self
    }

    /// Selects tasks that were enqueued at this time or later. Pass an instant, or an age as a `Duration`.
    pub fn enqueued_since(mut self, time: impl Into<TimeBound>) -> Self {
        self.filter.enqueued_since = Some(time.into());
        self
    }

    /// Selects tasks that were enqueued before this time. Pass an instant, or an age as a `Duration`.
    pub fn enqueued_before(mut self, time: impl Into<TimeBound>) -> Self {
        self.filter.enqueued_before = Some(time.into());
        self
    }

    /// Selects tasks that finished at this time or later. Pass an instant, or an age as a `Duration`.
    pub fn finished_since(mut self, time: impl Into<TimeBound>) -> Self {
        self.filter.finished_since = Some(time.into());
        self
    }

    /// Selects tasks that finished before this time. Pass an instant, or an age as a `Duration`.
    pub fn finished_before(mut self, time: impl Into<TimeBound>) -> Self {
        self.filter.finished_before = Some(time.into());
        self
    }

    /// Reverses the order within each status and queue, so that the newest tasks come first.
    pub fn newest_first(mut self) -> Self {
        self.order = ListOrder::NewestFirst;
        self
    }

    /// Returns the filter of this selection.
    pub fn filter(&self) -> &TaskFilter {
        &self.filter
    }
}

impl Client {
    /// Selects the tasks that match a filter, such as one that was parsed from text.
    pub fn tasks_matching(&self, filter: TaskFilter) -> Tasks {
        Tasks { filter, ..self.tasks() }
    }
}

/// Reading the selected tasks. Each method returns an error if the store fails or a queue name is invalid.
impl Tasks {
    /// Returns the first `limit` tasks, however long the search takes. [`Client::get`] returns the full record of one.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn list(&self, limit: usize) -> Result<Vec<TaskSummary>, StoreError> {
        self.start_scan().await?.take(limit).await
    }

    /// Returns a page of up to `limit` tasks. Pass `None` for the first page, and [`TaskPage::next`] for the following
    /// one.
    ///
    /// A page is full unless it is the last one or is [incomplete](TaskPage::incomplete). A task whose status does not
    /// change between the calls is on exactly one page.
    ///
    /// # Errors
    /// Returns [`StoreError::InvalidCursor`] if `after` is not from this listing, [`StoreError::Name`] if a queue name
    /// is invalid, or another [`StoreError`] if the store fails.
    pub async fn page(&self, after: Option<&str>, limit: usize) -> Result<TaskPage, StoreError> {
        self.start_scan().await?.resume(after)?.page(limit).await
    }

    /// Returns the number of tasks, by reading all of them. [`Queue::stats`] is cheaper if you only select by status.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn count(&self) -> Result<u64, StoreError> {
        let queues = if self.filter.queue.is_empty() { self.client.queues().await? } else { self.filter.queue.clone() };
        let pass = || async { self.start_scan().await?.count().await };
        super::counting::confirmed(&**self.client.store(), &queues, pass).await
    }

    /// Starts a scan that fails if a queue is unavailable.
    async fn start_scan(&self) -> Result<Scan<'_>, StoreError> {
        let unavailable = None;
        Scan::start(self, unavailable).await
    }
}

/// [Bulk actions](Tasks#bulk-actions). Each method returns [`BulkError::InvalidStatus`] if the selection names a status
/// to which its action does not apply.
impl Tasks {
    /// Cancels the tasks, as [`Client::cancel`] does. Without a status, the selection is all unfinished tasks.
    ///
    /// Selecting queued tasks also reaches the `running` tasks that have the `batch` option, because they may still be
    /// waiting for their batch. A batch that has started continues.
    ///
    /// A selection of `running` or `retrying` tasks reaches those that have the status when the action reads them, so
    /// cancel by id if you need an exact set.
    ///
    /// # Errors
    /// Returns [`BulkError::InvalidStatus`] if the action does not apply to the selection, or [`BulkError::Store`] if
    /// the store fails. Tasks that were cancelled before the error stay cancelled.
    pub fn cancel(&self, reason: impl Into<String>) -> ActionCall<Result<BulkReport, BulkError>> {
        let tasks = self.clone();
        ActionCall::cancellation(self.targets(), reason.into(), |reason| async move {
            tasks.apply(Action::Cancel, reason).await
        })
    }

    /// Cancels the tasks like [`Tasks::cancel`], and deletes them, which frees their space and their keys. Without a
    /// status, the selection is the [backlog](Tasks::backlog).
    ///
    /// Running tasks and workflows that have started end later, and keep their records.
    ///
    /// # Errors
    /// Returns [`BulkError::InvalidStatus`] if the action does not apply to the selection, or [`BulkError::Store`] if
    /// the store fails. Batches that finished before the error stay applied.
    pub async fn purge_backlog(&self, reason: impl Into<String>) -> Result<BulkReport, BulkError> {
        let tasks = if self.filter.status.is_empty() { self.clone().backlog() } else { self.clone() };
        tasks.apply(Action::PurgeBacklog, reason.into()).await
    }

    /// Queues delayed and retrying tasks now, as [`Client::run_now`] does. Without a status, the selection is both.
    ///
    /// # Errors
    /// Returns [`BulkError::InvalidStatus`] if the action does not apply to the selection, or [`BulkError::Store`] if
    /// the store fails. Batches that finished before the error stay applied.
    pub async fn run_now(&self, reason: impl Into<String>) -> Result<BulkReport, BulkError> {
        self.apply(Action::RunNow, reason.into()).await
    }

    /// Changes the tasks, as [`Client::change`] does. Without a status, the selection is the [backlog](Tasks::backlog).
    ///
    /// Tasks that already have these options are not counted, and workflows that have started are skipped. Other tasks
    /// that cannot have them are [refused](BulkReport::refused).
    ///
    /// # Errors
    /// Returns [`BulkError::InvalidChanges`] if no option is set or one is out of range, [`BulkError::InvalidStatus`]
    /// if the action does not apply to the selection, or [`BulkError::Store`] if the store fails. Batches that finished
    /// before the error stay applied.
    pub fn change(&self, changes: TaskChanges, reason: impl Into<String>) -> ActionCall<Result<BulkReport, BulkError>> {
        let tasks = self.clone();
        ActionCall::change(self.targets(), changes, reason.into(), |reason| async move {
            tasks.apply(Action::Change(changes.check(&tasks.client)?), reason).await
        })
    }

    /// Returns the selection for an action in a transaction, which supports only one group of one queue.
    /// `to_selection` checks the task name, the group and the statuses.
    ///
    /// `typed_search` is ignored: a `TaskList` has its own `targets`, and uses this selection only outside of
    /// transactions.
    fn targets(&self) -> Targets {
        // Moves the supported conditions out of `rest`. Any condition that remains is unsupported.
        let mut rest = self.filter.clone();
        let queue = rest.queue.pop();
        let statuses = std::mem::take(&mut rest.status);
        let search =
            TaskSearch { names: Vec::from_iter(rest.task.take()), group: rest.group.take(), key: None, statuses };
        let is_supported = queue.is_some() && self.invalid_queue.is_none() && rest == TaskFilter::default();
        Targets {
            place: Place { client: Some(self.client.clone()), queue: queue.unwrap_or_default().to_string() },
            selection: if is_supported { search.to_selection() } else { None },
        }
    }

    /// Requeues the tasks, as [`Client::requeue`] does. Select dead letters, or failed, cancelled or expired tasks.
    /// Steps of workflows are [skipped](BulkReport::skipped_steps), unless they are dead letters themselves.
    ///
    /// ```
    /// # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let timeouts = client.queue("high").dead_letters().task("charge").error_contains("timed out");
    /// println!("{} requeued", timeouts.requeue("deployed the fix").await?.done);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`BulkError::InvalidStatus`] if the action does not apply to the selection, or [`BulkError::Store`] if
    /// the store fails. Batches that finished before the error stay applied.
    pub async fn requeue(&self, reason: impl Into<String>) -> Result<BulkReport, BulkError> {
        self.apply(Action::Requeue, reason.into()).await
    }

    /// Like [`Tasks::requeue`], with [`Requeue::force`](super::Requeue::force). Look at what a plain requeue has
    /// [refused](BulkReport::refused) first.
    ///
    /// # Errors
    /// The same as for [`Tasks::requeue`].
    pub async fn force_requeue(&self, reason: impl Into<String>) -> Result<BulkReport, BulkError> {
        self.clone().with_force(true).requeue(reason).await
    }

    /// Removes the selected dead letters from their list, as [`Client::discard`] does.
    ///
    /// # Errors
    /// Returns [`BulkError::InvalidStatus`] if the action does not apply to the selection, or [`BulkError::Store`] if
    /// the store fails. Batches that finished before the error stay applied.
    pub async fn discard(&self, reason: impl Into<String>) -> Result<BulkReport, BulkError> {
        self.apply(Action::Discard, reason.into()).await
    }

    /// Deletes the selected dead letters and their records, as [`Client::purge_dead_letter`] does.
    ///
    /// # Errors
    /// Returns [`BulkError::InvalidStatus`] if the action does not apply to the selection, or [`BulkError::Store`] if
    /// the store fails. Batches that finished before the error stay applied.
    pub async fn purge(&self, reason: impl Into<String>) -> Result<BulkReport, BulkError> {
        self.apply(Action::Purge, reason.into()).await
    }

    async fn apply(&self, action: Action, reason: String) -> Result<BulkReport, BulkError> {
        let as_of = None; // Now.
        let bulk = BulkAction::begin(self.clone(), action, as_of).await?;
        Ok(bulk.run(&reason).await?)
    }

    /// Returns the counters that scans and actions on this selection update.
    #[doc(hidden)]
    pub fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    /// Sets whether a requeue of this selection is forced.
    #[doc(hidden)]
    pub fn with_force(self, forces_requeue: bool) -> Self {
        Self { forces_requeue, ..self }
    }

    /// Lets each call to the store examine fewer tasks, which bounds the cost of a page.
    #[doc(hidden)]
    pub fn max_scan(self, max_scan: usize) -> Self {
        Self { max_scan, ..self }
    }
}
