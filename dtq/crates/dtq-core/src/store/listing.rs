//! Queries for pages of a queue's tasks.

use std::sync::Arc;

use crate::types::{QueueName, Status, TaskSummary, Timestamp};

/// The maximum number of tasks that one call examines, whether or not they match.
pub const MAX_SCAN: usize = 1000;

/// Decides whether a listing returns a task. The second argument is the time of the store.
pub type TaskPredicate = Arc<dyn Fn(&TaskSummary, Timestamp) -> bool + Send + Sync>;

/// A query for a page of the tasks that have one queue and status.
#[derive(Clone)]
pub struct TaskQuery {
    /// The queue.
    pub queue: QueueName,
    /// The status.
    pub status: Status,
    /// The tasks to return.
    pub predicate: TaskPredicate,
    /// A group to which the predicate is limited. If it has fewer than [`MAX_SCAN`] tasks, a store with an index
    /// examines only those. A store without one skips other tasks before it decodes them.
    pub group: Option<String>,
    /// Like [`Self::group`], for a task name.
    pub name: Option<String>,
    /// True if the predicate is limited to dead letters with an [`ErrorKind::Cleanup`](crate::types::ErrorKind). The
    /// store then examines only those, so that other dead letters cannot hide what a saga owes.
    pub only_unfinished_sagas: bool,
    /// The order.
    pub order: ListOrder,
    /// [`ListedTasks::next`] of the previous page.
    pub after: Option<String>,
    /// The maximum number of tasks, at least one.
    pub limit: usize,
    /// The maximum number of tasks to examine, at least one. [`MAX_SCAN`] by default.
    pub max_scan: usize,
    /// True to wait until the store has applied all committed [requests](super::TransactionStore), which can take a
    /// while after a very large transaction.
    pub is_exhaustive: bool,
}

impl TaskQuery {
    /// Returns a query for the first `limit` tasks.
    pub fn new(queue: QueueName, status: Status, limit: usize) -> Self {
        Self {
            queue,
            status,
            predicate: Arc::new(|_, _| true),
            group: None,
            name: None,
            only_unfinished_sagas: false,
            order: ListOrder::OldestFirst,
            after: None,
            limit,
            max_scan: MAX_SCAN,
            is_exhaustive: false,
        }
    }
}

/// The order of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListOrder {
    /// Queued tasks in the order of their delivery, delayed ones by due time, finished ones by the end of their
    /// retention.
    OldestFirst,
    /// The reverse order.
    NewestFirst,
}

/// The reply to a [`TaskQuery`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTasks {
    /// The matching tasks; may be fewer than requested, or none.
    pub tasks: Vec<TaskSummary>,
    /// The value of [`TaskQuery::after`] for the next page; `None` on the last page.
    pub next: Option<String>,
    /// The store's time.
    pub now: Timestamp,
}
