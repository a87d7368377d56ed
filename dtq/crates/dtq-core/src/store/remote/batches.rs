//! Splits the items of a call into batches, each of which is one transition.

use std::collections::HashSet;

use crate::store::{BATCH, BATCH_BYTES};
use crate::types::{QueueName, TaskId};

/// An item of a call.
pub struct Item<'a> {
    /// The position of the item in the call.
    pub index: usize,
    /// Its queue.
    pub queue: &'a QueueName,
    /// Set if a batch must contain the task only once.
    pub once: Option<&'a TaskId>,
    /// The size of its binary data.
    pub bytes: usize,
}

/// Items of one queue, in the order of the call.
pub struct Batch<'a> {
    /// The queue.
    pub queue: &'a QueueName,
    /// The positions of the items in the call.
    pub items: Vec<usize>,
    tasks: HashSet<&'a TaskId>,
    /// The size of their binary data.
    pub bytes: usize,
}

impl Batch<'_> {
    fn can_take(&self, item: &Item<'_>) -> bool {
        let fits = self.items.len() < BATCH && self.bytes + item.bytes <= BATCH_BYTES;
        fits && item.once.is_none_or(|task| !self.tasks.contains(task))
    }
}

/// Splits items by queue, [`BATCH`] and [`BATCH_BYTES`].
pub fn split<'a>(items: impl Iterator<Item = Item<'a>>) -> Vec<Batch<'a>> {
    let mut batches: Vec<Batch<'_>> = Vec::new();
    for item in items {
        // Only the last batch of a queue can take the item, so that the items of a queue stay in order.
        let position = match batches.iter().rposition(|batch| batch.queue == item.queue) {
            Some(last) if batches[last].can_take(&item) => last,
            _ => {
                batches.push(Batch { queue: item.queue, items: Vec::new(), tasks: HashSet::new(), bytes: 0 });
                batches.len() - 1
            }
        };
        let batch = &mut batches[position];
        batch.items.push(item.index);
        batch.tasks.extend(item.once);
        batch.bytes += item.bytes;
    }
    batches
}
