//! Tasks without a task function in this worker, because a newer version or another program enqueued them.
//! The worker returns them to their queue, and its next claims skip their names.
//!
//! After a rollback, no worker knows the new name of a renamed task, and its keys would block the calls of this version. So the
//! worker gives such a task its old name back.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{BATCH, Result, Store, Transition};
use dtq_core::types::{
    Delivery, ErrorKind, Failure, GroupLimits, QueueLimits, QueueName, Status, TaskId, TaskSummary, WorkerInfo,
};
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

/// The delay of an unknown task whose name cannot be skipped.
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
    /// A task of this name that was ready, and that this worker can rename.
    renamable: Option<TaskId>,
    /// Where the search for such a task continues.
    cursor: Option<String>,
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
        let id = &delivery.lease.task_id;
        let mut versions = OtherVersions::new(store, registry);
        // If the store does not reply, assume that a worker has the function, and check again later.
        if !versions.any_knows(id.queue(), &delivery.task).await.unwrap_or(true) {
            if let Ok(Some(task)) = store.get(id).await
                && let Ok(Some(alias)) = versions.name_after_rollback(&TaskSummary::from(&task)).await
            {
                tracing::info!(%id, task = %delivery.task, alias, meta = delivery.metadata.log_field(),
                    "unknown task renamed to an alias that this worker knows");
                return Transition::Rename(alias);
            }
            let waited = delivery.claimed_at.since(delivery.ready_at);
            if waited >= self.timeout && self.may_give_up(&delivery.task) {
                return Transition::Failed { failure: self.failure(&delivery.task) };
            }
            // Skipping the name would hide the renamable task, and after a release the next claim could return this one again.
            // This task cannot borrow the other's alias: its keys and its ordered group exist only under its own names.
            if self.has_renamable_task(store, &delivery.task).await {
                return Transition::Snooze { delay: SNOOZE_DELAY };
            }
        }
        if self.skip(delivery) { Transition::Release } else { Transition::Snooze { delay: SNOOZE_DELAY } }
    }

    /// Returns true if the task that was passed to `make_way_for` is still ready under this name.
    async fn has_renamable_task(&self, store: &dyn Store, name: &str) -> bool {
        let renamable = lock(&self.names).get(name).and_then(|seen| seen.renamable.clone());
        let Some(id) = renamable else { return false };
        // If the store does not reply, `watch_renamed` finds the task again.
        let Ok(Some(task)) = store.get(&id).await else { return false };
        task.status == Status::Queued && task.task == name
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
        let names = lock(&self.names).clone();
        let mut versions = OtherVersions::new(client.store().as_ref(), registry);
        for (name, seen) in &names {
            // The task of the last check may have been paused since. Its siblings must not be snoozed for as long as that lasts.
            let was_making_way = lock(&self.names).get_mut(name).and_then(|seen| seen.renamable.take()).is_some();
            if !(seen.is_skipped || was_making_way) || versions.any_knows(&seen.queue, name).await? {
                continue;
            }
            if let Some(stored) = versions.definition(name).await?
                && !stored.aliases.iter().any(|alias| registry.get(alias).is_some())
            {
                continue;
            }
            // Each check reads only one page, because the backlog may be large.
            let cursor = lock(&self.names).get_mut(name).and_then(|seen| seen.cursor.take());
            let page = client
                .queue(&seen.queue)
                .tasks()
                .task(name.as_str())
                .status(Status::Queued)
                .page(cursor.as_deref(), BATCH)
                .await?;
            let limits = client.store().limits(&seen.queue).await?;
            self.make_way_for_startable(client, &mut versions, &page.tasks, &limits, &mut HashSet::new()).await?;
            if let Some(seen) = lock(&self.names).get_mut(name) {
                seen.cursor = page.next;
            }
        }
        Ok(())
    }

    /// Lets claims reach the first of these ready tasks that needs neither another program nor an operator to start.
    /// Returns false if there is none. `stopped_lanes` saves repeated reads in a search of several pages.
    pub(crate) async fn make_way_for_startable(
        &self,
        client: &Client,
        versions: &mut OtherVersions<'_>,
        tasks: &[TaskSummary],
        limits: &QueueLimits,
        stopped_lanes: &mut HashSet<Lane>,
    ) -> Result<bool> {
        let registry = versions.registry;
        for task in tasks {
            let names: Vec<String> = if let Some(function) = registry.get(&task.task) {
                function.def.names().map(str::to_owned).collect()
            } else if !self.is_unimplemented(&task.task)
                && let Some(alias) = versions.name_after_rollback(task).await?
            {
                vec![task.task.clone(), alias]
            } else {
                continue;
            };
            let lane = Lane { names, group: task.group.clone() };
            if !stopped_lanes.contains(&lane) && !is_stopped(client, task.id.queue(), &lane, limits).await? {
                self.make_way_for(task);
                return Ok(true);
            }
            stopped_lanes.insert(lane);
        }
        Ok(false)
    }

    /// Lets claims reach a ready task that this worker can rename. They stop skipping its name, and the tasks before it
    /// that cannot be renamed are snoozed.
    fn make_way_for(&self, task: &TaskSummary) {
        if let Some(seen) = lock(&self.names).get_mut(&task.task) {
            seen.is_skipped = false;
            seen.renamable = Some(task.id.clone());
        }
    }

    /// Returns true if the program declares a task without implementing it. Such a task is never claimed.
    fn is_unimplemented(&self, name: &str) -> bool {
        self.unimplemented.iter().any(|other| other == name)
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
                renamable: None,
                cursor: None,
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

/// What the store knows about other versions of the program. Each part is read once, when it is first needed.
pub(crate) struct OtherVersions<'a> {
    store: &'a dyn Store,
    registry: &'a Registry,
    workers: Option<Vec<WorkerInfo>>,
    definitions: HashMap<String, Option<Definition>>,
}

impl<'a> OtherVersions<'a> {
    pub(crate) fn new(store: &'a dyn Store, registry: &'a Registry) -> Self {
        Self { store, registry, workers: None, definitions: HashMap::new() }
    }

    /// Returns true if a live worker of the queue may have the function of a task.
    async fn any_knows(&mut self, queue: &QueueName, name: &str) -> Result<bool> {
        if self.workers.is_none() {
            self.workers = Some(self.store.fleet().await?.workers);
        }
        Ok(self.workers.iter().flatten().any(|worker| worker.queues.contains(queue) && worker.may_have_task(name)))
    }

    /// Returns the name that this worker gives an unknown task when it claims it, if any.
    async fn name_after_rollback(&mut self, task: &TaskSummary) -> Result<Option<String>> {
        let name = &task.task;
        if self.any_knows(task.id.queue(), name).await? {
            return Ok(None);
        }
        let registry = self.registry;
        let stored = if task.aliases.is_empty() { self.definition(name).await? } else { None };
        Ok(registry.known_alias(task, stored))
    }

    async fn definition(&mut self, name: &str) -> Result<Option<&Definition>> {
        if !self.definitions.contains_key(name) {
            let stored = Definition::stored_if_readable(self.store, name).await?;
            self.definitions.insert(name.to_owned(), stored);
        }
        Ok(self.definitions.get(name).and_then(Option::as_ref))
    }
}

/// The tasks of a queue to which the same limits apply.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lane {
    /// Their name, and the aliases under which this worker runs them.
    names: Vec<String>,
    group: Option<String>,
}

/// Returns true if the lane's group is paused, or if a concurrency limit of zero applies under one of its names.
async fn is_stopped(client: &Client, queue: &QueueName, lane: &Lane, limits: &QueueLimits) -> Result<bool> {
    let Lane { names, group } = lane;
    if limits.tasks.iter().any(|own| names.contains(&own.task) && own.concurrency().bound() == Some(0)) {
        return Ok(true);
    }
    let Some(group) = group else { return Ok(false) };
    let queue = client.queue(queue);
    let Some(overrides) = queue.group(group).overrides().await? else { return Ok(false) };
    Ok(overrides.limits_of_any(&names.iter().map(String::as_str), GroupLimits::default()).concurrency == Some(0))
}
