//! The tasks of a queue: list, count and cancel.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::bulk::Since;
use crate::admin::{BulkPart, BulkReport};
use crate::client::Queue;
use crate::store::{StoreError, Target, TaskAction, TaskPage, TaskQuery};
use crate::types::{ListOrder, Status, TaskFilter, TaskSummary, Timestamp};

/// The tasks of a queue that match a filter: see [`Queue::tasks`].
#[derive(Debug, Clone)]
pub struct Tasks {
    queue: Queue,
    statuses: Vec<Status>,
    filter: TaskFilter,
    order: ListOrder,
}

impl Tasks {
    pub(super) fn of(queue: Queue) -> Self {
        Self { queue, statuses: Vec::new(), filter: TaskFilter::default(), order: ListOrder::default() }
    }

    /// Selects tasks with this status. Further calls add statuses, and tasks are listed in the order of these calls.
    #[must_use]
    pub fn status(mut self, status: Status) -> Self {
        self.statuses.push(status);
        self
    }

    /// Selects tasks that wait: retrying, pending and queued ones.
    #[must_use]
    pub fn waiting(self) -> Self {
        UNFINISHED[..4].iter().fold(self, |tasks, &status| tasks.status(status))
    }

    /// Selects tasks with this name.
    #[must_use]
    pub fn task(mut self, name: impl Into<String>) -> Self {
        self.filter.task = Some(name.into());
        self
    }

    /// Selects tasks with this text in [`TaskSummary::payload_start`] or in their last error message; case matters.
    #[must_use]
    pub fn containing(mut self, text: impl Into<String>) -> Self {
        self.filter.text = Some(text.into());
        self
    }

    /// Selects tasks that were enqueued at this instant or later.
    #[must_use]
    pub fn enqueued_from(mut self, at: Timestamp) -> Self {
        self.filter.enqueued_from = Some(at);
        self
    }

    /// Selects tasks that were enqueued before this instant.
    #[must_use]
    pub fn enqueued_before(mut self, at: Timestamp) -> Self {
        self.filter.enqueued_before = Some(at);
        self
    }

    /// Selects tasks that finished at this instant or later.
    #[must_use]
    pub fn finished_from(mut self, at: Timestamp) -> Self {
        self.filter.finished_from = Some(at);
        self
    }

    /// Selects tasks that finished before this instant.
    #[must_use]
    pub fn finished_before(mut self, at: Timestamp) -> Self {
        self.filter.finished_before = Some(at);
        self
    }

    /// Selects tasks that were enqueued longer ago than this.
    #[must_use]
    pub fn older_than(mut self, age: Duration) -> Self {
        self.filter.older_than = Some(age);
        self
    }

    /// Lists the newest tasks first.
    #[must_use]
    pub fn newest_first(mut self) -> Self {
        self.order = ListOrder::NewestFirst;
        self
    }

    /// Replaces the filter.
    pub(crate) fn matching(self, filter: TaskFilter) -> Self {
        Self { filter, ..self }
    }

    /// Returns the filter. The audit log shows it as text.
    pub fn filter(&self) -> &TaskFilter {
        &self.filter
    }

    /// Returns one page. A page with fewer than `limit` tasks is not necessarily the last one: the last page has no
    /// [`TaskPage::next`]. Pass that value as `after` to read the next page.
    ///
    /// # Errors
    /// Returns an error when the store fails, or when `after` is not a position in this list.
    pub async fn page(&self, after: Option<String>, limit: usize) -> Result<TaskPage, StoreError> {
        let (queue, statuses, filter) = (self.queue.name()?.clone(), self.statuses.clone(), self.filter.clone());
        let query = TaskQuery { queue, statuses, filter, order: self.order, after, limit };
        self.queue.client.store().list(query).await
    }

    /// Returns the first `limit` tasks.
    ///
    /// ```
    /// # use dtq::types::Status;
    /// # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// for task in client.queue("high").tasks().status(Status::Running).task("charge").list(50).await? {
    ///     println!("{} attempt {} of {}", task.id, task.attempt, task.max_attempts);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn list(&self, limit: usize) -> Result<Vec<TaskSummary>, StoreError> {
        let mut tasks = Vec::new();
        let mut after = None;
        while tasks.len() < limit {
            let page = self.page(after, limit - tasks.len()).await?;
            tasks.extend(page.tasks);
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        Ok(tasks)
    }

    /// Returns the number of tasks. Reads all of them, page by page.
    pub async fn count(&self) -> Result<usize, StoreError> {
        let mut count = 0;
        self.for_each_page(|tasks| count += tasks.len()).await?;
        Ok(count)
    }

    /// Reads all tasks, the newest first.
    async fn for_each_page(&self, mut visit: impl FnMut(Vec<TaskSummary>)) -> Result<(), StoreError> {
        let walk = self.clone().newest_first();
        let mut after = None;
        loop {
            let page = walk.page(after, PAGE).await?;
            visit(page.tasks);
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Cancels the selected tasks that are not finished and were enqueued before this call. It works in batches, and
    /// each batch is one entry of the audit log.
    ///
    /// If queued tasks are selected, it also requests the cancellation of `running` tasks that have the `batch` option,
    /// because they may still wait for their batch. A batch that has started continues.
    ///
    /// A task whose status changed before its batch is skipped. A task can be missed when it moves to a status that was
    /// already read, such as a running task that is retried. Call again until nothing is done.
    ///
    /// ```
    /// # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let newsletters = client.queue("default").tasks().waiting().task("newsletter");
    /// println!("{} tasks wait", newsletters.count().await?);
    /// println!("{} tasks cancelled", newsletters.cancel("sent to the wrong list").await?.done);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns an error when the store fails. What was done until then stays done, and the same call continues with the
    /// rest.
    pub async fn cancel(&self, reason: impl Into<String>) -> Result<BulkReport, StoreError> {
        let now = self.queue.tasks().status(Status::Queued).page(None, 1).await?.now;
        Ok(self.cancel_part(&reason.into(), BulkPart::whole(now)).await?.0)
    }

    /// Cancels a part of the tasks. Returns the position of the next part, if there is one.
    pub(crate) async fn cancel_part(
        &self,
        reason: &str,
        part: BulkPart,
    ) -> Result<(BulkReport, Option<String>), StoreError> {
        let statuses: Vec<Status> = UNFINISHED.into_iter().filter(|it| self.wants(*it)).collect();
        if statuses.is_empty() {
            return Ok((BulkReport::default(), None));
        }
        let as_of = part.as_of;
        let (mut report, next) =
            self.act_part(statuses.clone(), &TaskAction::Cancel { statuses }, reason, part).await?;
        if next.is_some() {
            return Ok((report, next));
        }

        let action = TaskAction::Cancel { statuses: UNFINISHED.to_vec() };
        for tasks in self.in_batches().await? {
            let (batched, _) = tasks.act_part(vec![Status::Running], &action, reason, BulkPart::whole(as_of)).await?;
            report.done += batched.done;
            report.requested += batched.requested;
            report.left_alone += batched.left_alone;
        }
        Ok((report, None))
    }

    /// Returns the number of tasks that [`Tasks::cancel`] would reach, if only unfinished ones are selected.
    #[cfg(any(feature = "cli", feature = "web"))]
    pub(crate) async fn count_to_cancel(&self) -> Result<usize, StoreError> {
        let mut count = self.count().await?;
        for tasks in self.in_batches().await? {
            count += tasks.count().await?;
        }
        Ok(count)
    }

    /// Returns the running tasks that may wait for their batch, by name, if queued tasks are selected and running ones
    /// are not.
    async fn in_batches(&self) -> Result<Vec<Self>, StoreError> {
        if !self.wants(Status::Queued) || self.wants(Status::Running) {
            return Ok(Vec::new());
        }
        let running = Self { statuses: vec![Status::Running], ..self.clone() };
        let mut names = BTreeSet::new();
        running.for_each_page(|tasks| names.extend(tasks.into_iter().map(|task| task.task))).await?;
        if names.is_empty() {
            return Ok(Vec::new());
        }

        // On a cluster, the definitions are on another node, whose outage must not prevent the purge of this queue.
        let definitions = self.queue.client.store().definitions(None).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "the task definitions cannot be read; tasks that wait for their batch are not cancelled");
            Default::default()
        });
        let is_batch = |text: &String| serde_json::from_str::<Value>(text).is_ok_and(|def| def["batch"] == true);
        let batches = names.into_iter().filter(|name| definitions.get(name).is_some_and(is_batch));
        Ok(batches.map(|name| running.clone().task(name)).collect())
    }

    async fn act_part(
        &self,
        statuses: Vec<Status>,
        action: &TaskAction,
        reason: &str,
        part: BulkPart,
    ) -> Result<(BulkReport, Option<String>), StoreError> {
        let (description, as_of) = (self.description(&statuses), part.as_of);
        let walk = &Self { statuses, ..self.clone() }.matching(self.filter.as_of(as_of)).newest_first();
        let page = |after| async move {
            let page = walk.page(after, PAGE).await?;
            let tasks = page.tasks.into_iter().filter(|task| walk.had(task, Since::new(as_of, page.now)));
            Ok((tasks.map(|task| Target { id: task.id, finished_at: task.finished_at }).collect(), page.next))
        };
        self.queue.act_on_pages(action, (&description, reason), part, page).await
    }

    /// Applies an action to a part of the dead letters that match the filter. Returns the position of the next part.
    #[cfg(feature = "web")]
    pub(crate) async fn act_on_dead_letters(
        &self,
        action: &TaskAction,
        reason: &str,
        part: BulkPart,
    ) -> Result<(BulkReport, Option<String>), StoreError> {
        self.act_part(vec![Status::DeadLettered], action, reason, part).await
    }

    /// Returns false if a task has joined the selection since a bulk action began. Lists do not show since when a task is
    /// running or retrying.
    fn had(&self, task: &TaskSummary, since: Since) -> bool {
        let status_before = if task.attempt > 1 { Status::Retrying } else { Status::Delayed };
        let was_requeued = task.requeues > 0 && task.attempt == 1;
        let waited_in_selection = self.wants(status_before) && !was_requeued;
        !since.contains(task.enqueued_at)
            && task.finished_at.is_none_or(|at| !since.contains(at))
            && task
                .status_since
                .filter(|_| task.status == Status::Queued)
                .is_none_or(|at| !since.contains(at) || waited_in_selection)
    }

    fn wants(&self, status: Status) -> bool {
        self.statuses.is_empty() || self.statuses.contains(&status)
    }

    fn description(&self, statuses: &[Status]) -> String {
        let names: Vec<_> = statuses.iter().map(|status| status.as_str()).collect();
        format!("{} {}", names.join(" or "), self.filter)
    }
}

/// The statuses of unfinished tasks, in the order in which most tasks pass through them. Reading them in this order
/// finds tasks whose status changes meanwhile.
const UNFINISHED: [Status; 5] = [Status::Retrying, Status::Delayed, Status::Waiting, Status::Queued, Status::Running];

/// Tasks read at once. Calls that cancel or count tasks read the newest first. Tasks that are enqueued meanwhile are
/// then not in the remaining pages, so that the call ends.
const PAGE: usize = 512;
