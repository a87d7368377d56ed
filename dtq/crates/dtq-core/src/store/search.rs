//! Lists queues and tasks, and finds the tasks of a name, a group or a key.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::try_join_all;

use super::{BATCH, ListOrder, ListedTasks, MAX_SCAN, Result, Selection, TaskQuery, TaskStore};
use crate::types::{QueueName, Record, Status, TaskId, TaskSummary};

/// The conditions of a search. Discarded dead letters never match.
#[derive(Debug, Clone, Default)]
pub struct TaskSearch {
    /// The task has one of these names. Empty for all names.
    pub names: Vec<String>,
    /// The task is in this group.
    pub group: Option<String>,
    /// The task has this idempotency key or unique key, whether it still owns it or not.
    pub key: Option<String>,
    /// The task has one of these statuses. Empty for all statuses.
    pub statuses: Vec<Status>,
}

impl TaskSearch {
    /// Returns true if a task meets all conditions.
    pub fn matches(&self, task: &TaskSummary) -> bool {
        let has_name = self.names.is_empty() || self.names.contains(&task.task);
        let has_group = self.group.is_none() || self.group == task.group;
        let has_key = self.key.is_none() || self.key == task.idempotency_key || self.key == task.unique_key;
        has_name && has_group && has_key && self.includes(task.status)
    }

    /// Returns true if tasks with this status can match.
    pub fn includes(&self, status: Status) -> bool {
        self.statuses.is_empty() || self.statuses.contains(&status)
    }

    /// Converts the search for a request in a transaction. Returns `None` unless it selects the unfinished tasks of a
    /// group regardless of their keys and statuses.
    pub fn to_selection(&self) -> Option<Selection> {
        let has_all_statuses = Status::UNFINISHED.into_iter().all(|status| self.includes(status));
        if self.key.is_some() || !has_all_statuses {
            return None;
        }
        let group = self.group.clone()?;
        Some(Selection::Group { names: self.names.clone(), group })
    }
}

/// A page of a search.
#[derive(Debug, Clone)]
pub struct SearchRange {
    /// Whether it begins with the oldest task or the newest.
    pub order: ListOrder,
    /// The last task of the previous page. It need not exist any more.
    pub after: Option<TaskId>,
    /// The maximum number of tasks.
    pub limit: usize,
}

impl SearchRange {
    /// All tasks, the oldest first.
    pub const ALL: Self = Self { order: ListOrder::OldestFirst, after: None, limit: usize::MAX };
}

/// The operations that list queues and tasks. The provided searches read the whole queue, for a store that has no
/// indexes.
#[async_trait]
pub trait SearchStore: TaskStore {
    /// Returns the names of all queues that ever had a task, or were paused or limited, sorted by name.
    async fn queues(&self) -> Result<Vec<QueueName>>;

    /// Returns the queues that have had tasks on the nodes that reply, sorted by name. A cluster scans the keys of
    /// these nodes, so use it only if [`SearchStore::queues`] fails.
    async fn reachable_queues(&self) -> Result<Vec<QueueName>> {
        self.queues().await
    }

    /// Lists the tasks that have one queue and status. The order, which can be reversed, is:
    ///
    /// - queued: highest priority first, then oldest first; SQLite lists the begun work of a priority last
    /// - running: enqueued or claimed first, depending on the store
    /// - delayed, retrying, waiting: due first
    /// - dead letters, without the discarded ones: failed first
    /// - other finished tasks: end of retention first
    ///
    /// A task whose status does not change between pages appears on exactly one page. One call examines at most
    /// [`MAX_SCAN`] tasks.
    ///
    /// # Errors
    /// Returns [`StoreError::InvalidCursor`](super::StoreError::InvalidCursor) if the store did not write
    /// [`TaskQuery::after`].
    async fn list(&self, query: TaskQuery) -> Result<ListedTasks>;

    /// Returns a page of the matching tasks. Only the last page has fewer than requested.
    async fn search(&self, queue: &QueueName, search: &TaskSearch, range: SearchRange) -> Result<Vec<Record>> {
        let mut ids = Vec::from_iter(scan(self, queue, search).await?);
        if range.order == ListOrder::NewestFirst {
            ids.reverse();
        }
        if let Some(last) = &range.after {
            ids.retain(|id| if range.order == ListOrder::NewestFirst { id < last } else { id > last });
        }

        let mut records = Vec::new();
        for chunk in ids.chunks(range.limit.clamp(1, BATCH)) {
            // A task may have changed or ended since the scan.
            let found = try_join_all(chunk.iter().map(|id| self.get(id))).await?;
            records.extend(found.into_iter().flatten().filter(|record| search.matches(&record.into())));
            if records.len() >= range.limit {
                break;
            }
        }
        records.truncate(range.limit);
        Ok(records)
    }

    /// Returns the number of matching tasks.
    async fn count(&self, queue: &QueueName, search: &TaskSearch) -> Result<u64> {
        Ok(scan(self, queue, search).await?.len() as u64)
    }
}

/// The order in which a scan lists the statuses. It follows the life of a task, so that a task whose status changes
/// during the scan is found under the new one. A running task can become delayed, retrying or waiting, so these
/// statuses appear again after `Running`.
const SCAN_ORDER: [Status; 13] = {
    use Status::{Cancelled, DeadLettered, Delayed, Expired, Failed, Queued, Retrying, Running, Succeeded, Waiting};
    [
        Delayed,
        Retrying,
        Waiting,
        Queued,
        Running,
        Delayed,
        Retrying,
        Waiting,
        Succeeded,
        Failed,
        DeadLettered,
        Cancelled,
        Expired,
    ]
};

async fn scan(store: &(impl SearchStore + ?Sized), queue: &QueueName, search: &TaskSearch) -> Result<BTreeSet<TaskId>> {
    let mut ids = BTreeSet::new();
    for status in SCAN_ORDER.into_iter().filter(|&status| search.includes(status)) {
        let search = search.clone();
        let mut query = TaskQuery::new(queue.clone(), status, MAX_SCAN);
        query.group.clone_from(&search.group);
        query.name = search.names.first().filter(|_| search.names.len() == 1).cloned();
        query.predicate = Arc::new(move |task, _| search.matches(task));
        loop {
            let page = store.list(query.clone()).await?;
            ids.extend(page.tasks.into_iter().map(|task| task.id));
            query.after = page.next;
            if query.after.is_none() {
                break;
            }
        }
    }
    Ok(ids)
}
