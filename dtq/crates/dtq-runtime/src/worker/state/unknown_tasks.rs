//! Tasks without a task function in this worker, because a newer version or another program enqueued them.
//! The worker returns them to their queue, and its next claims skip their names.
//!
//! After a rollback, no worker knows the new name of a renamed task, and its keys would block the calls of this version. So the
//! worker gives such a task its old name back.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{BATCH, Result, Store, Transition};
use dtq_core::types::{Delivery, ErrorKind, Failure, QueueName, Status, TaskId, WorkerInfo};
use tokio::time::Instant;

use crate::client::Client;
use crate::registry::Registry;
use crate::registry::definition::Definition;
use crate::worker::health::outage::format_millis;

/// How often the worker checks the tasks of an unknown name within the timeout.
pub(super) const CHECKS_PER_TIMEOUT: u32 = 24;

/// The shortest and the longest time for which claims skip an unknown name.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// The maximum number of names that claims skip. Tasks with further names are snoozed instead.
const MAX_NAMES: usize = 1000;

/// The delay of such a snooze.
const SNOOZE_DELAY: Duration = Duration::from_secs(60);

/// How often the worker checks whether the rename of a skipped task was rolled back.
const ROLLBACK_CHECK: Duration = Duration::from_secs(10);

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
#[derive(Debug, Clone)]
struct Seen {
    first: Instant,
    last: Instant,
    queue: QueueName,
    is_skipped: bool,
    /// The name that this worker knows the task by, once it has found a rollback.
    alias: Option<String>,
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
        let recent =
            names.iter().filter(|(_, seen)| seen.is_skipped && seen.last.elapsed() < self.pause).map(|(name, _)| name);
        recent.chain(&self.unimplemented).cloned().collect()
    }

    /// Returns how to settle a task that this worker has no function for.
    pub(crate) async fn transition(&self, store: &dyn Store, registry: &Registry, delivery: &Delivery) -> Transition {
        let queue = delivery.lease.task_id.queue();
        // If the store does not reply, `watch_renamed` checks again.
        let alias = self.alias_of_task(store, registry, &delivery.lease.task_id).await.unwrap_or_default();
        if let Some(alias) = alias
            && !is_known(store, queue, &delivery.task).await.unwrap_or(true)
        {
            tracing::info!(id = %delivery.lease.task_id, task = %delivery.task, alias, meta = delivery.metadata.log_field(),
                "unknown task renamed to an alias that this worker knows");
            return Transition::Rename(alias);
        }

        let waited = delivery.claimed_at.since(delivery.ready_at);
        // If the store does not reply, assume that a worker has the function, and check again later.
        if waited >= self.timeout
            && self.may_give_up(&delivery.task)
            && !is_known(store, queue, &delivery.task).await.unwrap_or(true)
        {
            return Transition::Failed { failure: self.failure(&delivery.task) };
        }
        if self.skip(delivery) { Transition::Release } else { Transition::Snooze { delay: SNOOZE_DELAY } }
    }

    /// Stops skipping the new name of a renamed task once no live worker knows it. Never returns.
    pub(crate) async fn watch_renamed(&self, client: &Client, registry: &Registry) {
        loop {
            tokio::time::sleep(ROLLBACK_CHECK).await;
            if let Err(error) = self.stop_skipping_renamed(client, registry).await {
                tracing::debug!(%error, "unknown tasks could not be checked for a rollback");
            }
        }
    }

    async fn stop_skipping_renamed(&self, client: &Client, registry: &Registry) -> Result<()> {
        let mut names = lock(&self.names).clone();
        if names.is_empty() {
            return Ok(());
        }
        let workers = client.store().fleet().await?.workers;
        names.retain(|name, seen| seen.is_skipped && !any_knows(&workers, &seen.queue, name));
        for (name, Seen { queue, .. }) in &names {
            let aliases = aliases_of_name(client, queue, name).await?;
            if let Some(alias) = aliases.into_iter().find(|alias| registry.get(alias).is_some())
                && let Some(seen) = lock(&self.names).get_mut(name)
            {
                seen.is_skipped = false;
                seen.alias = Some(alias);
            }
        }
        Ok(())
    }

    async fn alias_of_task(&self, store: &dyn Store, registry: &Registry, id: &TaskId) -> Result<Option<String>> {
        let Some(task) = store.get(id).await? else { return Ok(None) };
        let stored = Definition::stored_if_readable(store, &task.task).await?;
        let has_key = task.idempotency_key.is_some() || task.unique_key.is_some();
        if stored.is_none() && !has_key && task.aliases.is_empty() {
            return Ok(lock(&self.names).get(&task.task).and_then(|seen| seen.alias.clone()));
        }
        Ok(registry.known_alias(&task, stored.as_ref()))
    }

    /// Returns false for a while after the first claim of the name: after a deployment, workers that have the
    /// function may start later.
    fn may_give_up(&self, name: &str) -> bool {
        self.timeout.is_zero() || lock(&self.names).get(name).is_some_and(|seen| seen.first.elapsed() >= self.pause)
    }

    /// Lets claims skip the tasks of this name for a while. Returns false if there are too many names.
    fn skip(&self, delivery: &Delivery) -> bool {
        let mut names = lock(&self.names);
        let now = Instant::now();
        if let Some(seen) = names.get_mut(&delivery.task) {
            seen.last = now;
            seen.is_skipped = true;
            return true;
        }
        if names.len() >= MAX_NAMES {
            return false;
        }
        tracing::warn!(task = %delivery.task, queue = %delivery.lease.task_id.queue(), meta = delivery.metadata.log_field(),
            "unknown task returned to its queue");
        names.insert(
            delivery.task.clone(),
            Seen {
                first: now,
                last: now,
                queue: delivery.lease.task_id.queue().clone(),
                is_skipped: true,
                alias: None,
            },
        );
        true
    }

    fn failure(&self, name: &str) -> Failure {
        let message = format!(
            "no task named {name:?} is registered with any live worker for this queue (the timeout for unknown tasks \
             is {}): if it was renamed, add the old name to its `aliases`; if it is in a library, check that its \
             crate is linked in; if it has no body, implement it (or mock it in a test); then requeue it",
            format_millis(self.timeout)
        );
        Failure::new(ErrorKind::UnknownTask, message)
    }
}

async fn is_known(store: &dyn Store, queue: &QueueName, name: &str) -> Result<bool> {
    Ok(any_knows(&store.fleet().await?.workers, queue, name))
}

/// Returns true if a worker of the queue may have the function of a task.
fn any_knows(workers: &[WorkerInfo], queue: &QueueName, name: &str) -> bool {
    workers.iter().any(|worker| worker.queues.contains(queue) && worker.may_have_task(name))
}

/// Returns the aliases that a worker has declared for a name. If none has run yet, only the tasks with a key have them.
async fn aliases_of_name(client: &Client, queue: &QueueName, name: &str) -> Result<Vec<String>> {
    if let Some(stored) = Definition::stored_if_readable(client.store().as_ref(), name).await? {
        return Ok(stored.aliases);
    }
    let ready = client.queue(queue).tasks().task(name).status(Status::Queued).page(None, BATCH).await?.tasks;
    let Some(with_key) = ready.iter().find(|task| task.idempotency_key.is_some() || task.unique_key.is_some()) else {
        return Ok(Vec::new());
    };
    Ok(client.get(&with_key.id).await?.map(|task| task.aliases).unwrap_or_default())
}
