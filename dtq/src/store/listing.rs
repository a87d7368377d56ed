//! Queries for pages of a queue's tasks and dead letters.

use crate::types::{DeadLetter, DeadLetterFilter, ListOrder, QueueName, Status, TaskFilter, TaskSummary, Timestamp};

/// The maximum number of tasks that one call examines, whether or not they match the filter.
pub const LOOKED_AT: usize = 1000;

/// A query for a page of a queue's dead letters.
#[derive(Debug, Clone)]
pub struct DeadLetterQuery {
    /// The queue.
    pub queue: QueueName,
    /// The dead letters to return.
    pub filter: DeadLetterFilter,
    /// The order.
    pub order: ListOrder,
    /// [`DeadLetterPage::next`], or the `position` of the last entry of the previous page.
    pub after: Option<String>,
    /// The maximum number of entries.
    pub limit: usize,
}

impl DeadLetterQuery {
    /// Returns a query for the first `limit` dead letters of a queue.
    pub fn first(queue: QueueName, limit: usize) -> Self {
        Self { queue, filter: DeadLetterFilter::default(), order: ListOrder::default(), after: None, limit }
    }
}

/// A page of dead letters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetterPage {
    /// The matching dead letters; may be fewer than requested.
    pub letters: Vec<DeadLetter>,
    /// The value of [`DeadLetterQuery::after`] for the next page; `None` on the last page.
    pub next: Option<String>,
    /// The store's time.
    pub now: Timestamp,
}

/// A query for a page of a queue's tasks.
#[derive(Debug, Clone)]
pub struct TaskQuery {
    /// The queue.
    pub queue: QueueName,
    /// The statuses to return, in this order; empty for all.
    pub statuses: Vec<Status>,
    /// The tasks to return.
    pub filter: TaskFilter,
    /// The order within each status.
    pub order: ListOrder,
    /// [`TaskPage::next`] of the previous page.
    pub after: Option<String>,
    /// The maximum number of tasks.
    pub limit: usize,
}

/// A page of tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskPage {
    /// The matching tasks; may be fewer than requested, or none.
    pub tasks: Vec<TaskSummary>,
    /// The value of [`TaskQuery::after`] for the next page; `None` on the last page.
    pub next: Option<String>,
    /// The store's time.
    pub now: Timestamp,
}

/// A position in a listing: a status, and a store-specific place among its tasks.
#[cfg(any(feature = "redis", feature = "sqlite"))]
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::store) struct Position {
    pub(in crate::store) status: Status,
    pub(in crate::store) within: Option<String>,
}

#[cfg(any(feature = "redis", feature = "sqlite"))]
impl Position {
    /// Returns the position at which a query continues, or `None` if [`TaskQuery::after`] is invalid.
    pub(in crate::store) fn of(query: &TaskQuery) -> Option<Self> {
        let Some(after) = &query.after else {
            let status = statuses(query).first().copied()?;
            return Some(Self { status, within: None });
        };
        let (status, within) = after.split_once('/')?;
        let within = (!within.is_empty()).then(|| within.to_owned());
        Some(Self { status: status.parse().ok()?, within })
    }

    /// Returns the start of the next status.
    pub(in crate::store) fn next(&self, query: &TaskQuery) -> Option<Self> {
        let statuses = statuses(query);
        let at = statuses.iter().position(|&status| status == self.status)?;
        // A status that is named twice is listed once.
        let new = |&after: &usize| !statuses[..after].contains(&statuses[after]);
        let next = (at + 1..statuses.len()).find(new)?;
        Some(Self { status: statuses[next], within: None })
    }
}

#[cfg(any(feature = "redis", feature = "sqlite"))]
impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.status, self.within.as_deref().unwrap_or_default())
    }
}

#[cfg(any(feature = "redis", feature = "sqlite"))]
fn statuses(query: &TaskQuery) -> &[Status] {
    if query.statuses.is_empty() { &Status::ALL } else { &query.statuses }
}
