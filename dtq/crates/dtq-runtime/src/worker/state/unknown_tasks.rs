//! Tasks without a task function in this worker, because a newer version or another program enqueued them.
//! The worker returns them to their queue, and its next claims skip their names.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{Result, Store, Transition};
use dtq_core::types::{Delivery, ErrorKind, Failure, WorkerInfo};
use tokio::time::Instant;

use crate::registry::IF_RENAMED;
use crate::worker::health::outage::format_millis;

/// How often the worker checks the tasks of an unknown name within the timeout.
pub(super) const CHECKS_PER_TIMEOUT: u32 = 24;

/// The shortest and the longest time for which claims skip an unknown name.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// The maximum number of names that claims skip. Tasks with further names are snoozed instead.
const MAX_NAMES: usize = 1000;

/// The delay of an unknown task whose name cannot be skipped.
const SNOOZE_DELAY: Duration = Duration::from_secs(60);

/// The names of claimed tasks that this worker does not know.
#[derive(Debug)]
pub(crate) struct UnknownTasks {
    names: Mutex<HashMap<String, Seen>>,
    /// The names that the program declares, but does not implement. Claims always skip them.
    unimplemented: Vec<String>,
    /// How long a task may wait for a worker that has its task function.
    timeout: Duration,
    /// How long claims skip a name before the worker checks its tasks again.
    pause: Duration,
}

/// When the worker claimed tasks with an unknown name.
#[derive(Debug)]
struct Seen {
    first: Instant,
    last: Instant,
}

impl UnknownTasks {
    /// Creates the list. `timeout` is the time that a task may wait for a worker that has its task function.
    pub(crate) fn new(timeout: Duration, unimplemented: Vec<String>) -> Self {
        let pause = (timeout / CHECKS_PER_TIMEOUT).clamp(MIN_PAUSE, MAX_PAUSE);
        Self { names: Mutex::default(), unimplemented, timeout, pause }
    }

    /// Returns the names that the next claim skips.
    pub(crate) fn names(&self) -> Vec<String> {
        let mut names = lock(&self.names);
        // Forget names that were not claimed again.
        names.retain(|_, seen| seen.last.elapsed() < self.pause + MAX_PAUSE);
        let recent = names.iter().filter(|(_, seen)| seen.last.elapsed() < self.pause).map(|(name, _)| name);
        recent.chain(&self.unimplemented).cloned().collect()
    }

    /// Returns how to settle a task that this worker has no function for.
    pub(crate) async fn transition(&self, store: &dyn Store, delivery: &Delivery) -> Transition {
        let waited = delivery.claimed_at.since(delivery.ready_at);
        // If the store does not reply, assume that a worker has the function, and check again later.
        if waited >= self.timeout
            && self.may_give_up(&delivery.task)
            && !any_worker_knows(store, delivery).await.unwrap_or(true)
        {
            return Transition::Failed { failure: self.failure(&delivery.task) };
        }
        if self.skip(delivery) { Transition::Release } else { Transition::Snooze { delay: SNOOZE_DELAY } }
    }

    /// Returns true once `pause` has passed since the first claim of the name. After a deployment, the workers that
    /// have the function may start later than this one.
    fn may_give_up(&self, name: &str) -> bool {
        self.timeout.is_zero() || lock(&self.names).get(name).is_some_and(|seen| seen.first.elapsed() >= self.pause)
    }

    /// Lets claims skip the tasks of this name for a while. Returns false if there are too many names.
    fn skip(&self, delivery: &Delivery) -> bool {
        let mut names = lock(&self.names);
        let now = Instant::now();
        if let Some(seen) = names.get_mut(&delivery.task) {
            seen.last = now;
            return true;
        }
        if names.len() >= MAX_NAMES {
            return false;
        }
        tracing::warn!(task = %delivery.task, queue = %delivery.lease.task_id.queue(),
            meta = delivery.metadata.log_field(),
            "unknown task returned to its queue");
        names.insert(delivery.task.clone(), Seen { first: now, last: now });
        true
    }

    fn failure(&self, name: &str) -> Failure {
        let message = format!(
            "no task named {name:?} is registered with any live worker for this queue (the timeout for unknown tasks \
             is {}): {IF_RENAMED}; if it is in a library, check that its crate is linked in; if it has no body, \
             implement it (or mock it in a test); then requeue it",
            format_millis(self.timeout)
        );
        Failure::new(ErrorKind::UnknownTask, message)
    }
}

/// Returns true if a live worker of the task's queue may have its function.
async fn any_worker_knows(store: &dyn Store, delivery: &Delivery) -> Result<bool> {
    let queue = delivery.lease.task_id.queue();
    let knows = |worker: &WorkerInfo| worker.queues.contains(queue) && worker.may_have_task(&delivery.task);
    Ok(store.fleet().await?.workers.iter().any(knows))
}
