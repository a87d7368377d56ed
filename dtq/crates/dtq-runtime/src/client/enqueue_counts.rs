//! Counts the tasks that the clients of this process have enqueued, for `/metrics`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, PoisonError, RwLock};

use dtq_core::internal::labels::Labels;
use dtq_core::store::EnqueueOutcome;
use dtq_core::types::NewTask;

/// Calls share the read lock, unless their task has no counter of its own.
static COUNTS: LazyLock<RwLock<State>> = LazyLock::new(RwLock::default);

#[derive(Default)]
struct State {
    /// Limits the memory, because names may come from requests.
    labels: Labels,
    /// By queue and task name.
    counters: BTreeMap<String, BTreeMap<String, Arc<AtomicU64>>>,
}

/// The counter of each task of a call. A call with one task needs no allocation.
pub(super) struct Counters {
    first: Option<Arc<AtomicU64>>,
    others: Vec<Arc<AtomicU64>>,
}

impl Counters {
    pub(super) fn of(tasks: &[NewTask]) -> Self {
        let mut all = tasks.iter().map(counter);
        Self { first: all.next(), others: all.collect() }
    }

    /// Counts the tasks that the store has created.
    pub(super) fn count(self, replies: &[EnqueueOutcome]) {
        for (counter, reply) in self.first.iter().chain(&self.others).zip(replies) {
            if matches!(reply, EnqueueOutcome::New(_)) {
                counter.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Counts tasks like this one, from a relay or from a transaction that may yet be rolled back.
pub(crate) fn add(task: &NewTask, count: usize) {
    counter(task).fetch_add(count as u64, Ordering::Relaxed);
}

fn counter(task: &NewTask) -> Arc<AtomicU64> {
    let find = |state: &State| state.counters.get(task.queue.as_str())?.get(&task.task).cloned();
    if let Some(known) = find(&COUNTS.read().unwrap_or_else(PoisonError::into_inner)) {
        return known;
    }
    let State { labels, counters } = &mut *COUNTS.write().unwrap_or_else(PoisonError::into_inner);
    let of_queue = counters.entry(labels.queues.value(task.queue.as_str()).into()).or_default();
    of_queue.entry(labels.tasks.value(&task.task).into()).or_default().clone()
}

/// Reserves label values for a task of this program and its queue.
pub fn reserve(queue: &str, task: &str) {
    let labels = &mut COUNTS.write().unwrap_or_else(PoisonError::into_inner).labels;
    labels.queues.reserve(queue);
    labels.tasks.reserve(task);
}

/// Returns the queue, the task name and the value of each counter.
pub fn all() -> Vec<(String, String, u64)> {
    let mut all = Vec::new();
    for (queue, tasks) in &COUNTS.read().unwrap_or_else(PoisonError::into_inner).counters {
        all.extend(tasks.iter().map(|(task, count)| (queue.clone(), task.clone(), count.load(Ordering::Relaxed))));
    }
    all
}
