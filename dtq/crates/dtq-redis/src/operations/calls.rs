//! Splits a request into atomic calls.

use std::collections::HashSet;

use dtq_core::store::{BATCH, BATCH_BYTES};
use dtq_core::types::{QueueName, TaskId};

/// An item of a request.
pub(super) struct Item<'a> {
    /// The position of the item in the request.
    pub(super) index: usize,
    pub(super) queue: &'a QueueName,
    /// Set if a call must contain the task only once.
    pub(super) once: Option<&'a TaskId>,
    pub(super) bytes: usize,
}

/// The items of one call. They belong to one queue and are in the order of the request.
pub(super) struct Call<'a> {
    pub(super) queue: &'a QueueName,
    /// The positions of the items in the request.
    pub(super) items: Vec<usize>,
    tasks: HashSet<&'a TaskId>,
    pub(super) bytes: usize,
}

impl Call<'_> {
    fn can_take(&self, item: &Item<'_>) -> bool {
        let fits = self.items.len() < BATCH && self.bytes + item.bytes <= BATCH_BYTES;
        fits && item.once.is_none_or(|task| !self.tasks.contains(task))
    }
}

/// Splits items into calls by queue, [`BATCH`] and [`BATCH_BYTES`].
pub(super) fn split<'a>(items: impl Iterator<Item = Item<'a>>) -> Vec<Call<'a>> {
    let mut calls: Vec<Call<'_>> = Vec::new();
    for item in items {
        // Only the last call of a queue can take the item, so that the items of a queue stay in order.
        let position = match calls.iter().rposition(|call| call.queue == item.queue) {
            Some(last) if calls[last].can_take(&item) => last,
            _ => {
                calls.push(Call { queue: item.queue, items: Vec::new(), tasks: HashSet::new(), bytes: 0 });
                calls.len() - 1
            }
        };
        let call = &mut calls[position];
        call.items.push(item.index);
        call.tasks.extend(item.once);
        call.bytes += item.bytes;
    }
    calls
}
