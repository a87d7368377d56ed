//! Declares the definitions, limits and schedules in a worker's code to the store. So they apply without a manual step, and return
//! after a store has lost its data.

use std::collections::{BTreeMap, HashSet};
use std::hash::Hasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use dtq_core::internal::lock;
use dtq_core::store::{Declaration, DeclareOutcome, DeclaredLimits, ManifestPart, QueueManifest, Result, Store};
use dtq_core::types::{GroupLimits, NonExhaustive, QueueName, Rate, ScheduleId, ScheduleSpec, Timestamp};
use fnv::FnvHasher;

use crate::registry::Registry;
use crate::task::definition::TaskDef;

#[derive(Debug)]
pub(crate) struct Manifest {
    /// Equal for workers with the same code and the same queues.
    pub(crate) hash: String,
    pub(crate) definitions: Part,
    /// The queues that the worker claims from, except those that none of its tasks names.
    pub(crate) queues: BTreeMap<QueueName, Part>,
}

impl Manifest {
    pub(crate) fn new(registry: &Registry, names: &[QueueName]) -> Self {
        let definitions = Part::new(ManifestPart::Definitions(registry.definitions()));
        let all_schedules = registry.schedules();
        let mut queues = BTreeMap::new();
        for queue in names.iter().filter(|queue| tasks_in(registry, queue).next().is_some()) {
            let schedules = all_schedules.iter().filter(|spec| spec.id.queue() == queue).cloned().collect();
            queues.insert(queue.clone(), Part::of_queue(registry, queue, schedules));
        }

        // The format need not be stable: if equal manifests get two hashes, the store only asks for both.
        let mut hasher = FnvHasher::default();
        hasher.write(format!("{definitions:?} {queues:?}").as_bytes());
        Self { hash: format!("{:016x}", hasher.finish()), definitions, queues }
    }
}

/// A part of the manifest, and what the store has replied to it.
#[derive(Debug)]
pub(crate) struct Part {
    content: ManifestPart,
    stamp: OnceLock<Timestamp>,
    is_declared: AtomicBool,
    epoch: Mutex<Option<Timestamp>>,
    /// The schedules whose rejection was logged.
    rejected: Mutex<HashSet<ScheduleId>>,
}

impl Part {
    pub(crate) fn of_queue(registry: &Registry, queue: &QueueName, schedules: Vec<ScheduleSpec>) -> Self {
        let limits =
            tasks_in(registry, queue).flat_map(|def| def.names().map(|name| (name.to_owned(), limits_of(def))));
        let queue_limits = tasks_in(registry, queue).find_map(|def| def.queue_limits);
        Self::new(ManifestPart::Queue(QueueManifest {
            queue: queue.clone(),
            queue_limits,
            limits: limits.collect(),
            schedules,
        }))
    }

    fn new(content: ManifestPart) -> Self {
        Self {
            content,
            stamp: OnceLock::new(),
            is_declared: AtomicBool::new(false),
            epoch: Mutex::default(),
            rejected: Mutex::default(),
        }
    }

    /// Returns true if a declaration has succeeded, and the store is not known to have lost it.
    pub(crate) fn is_declared(&self) -> bool {
        self.is_declared.load(Ordering::Acquire)
    }

    pub(crate) fn mark_undeclared(&self) {
        self.is_declared.store(false, Ordering::Release);
    }

    pub(crate) fn epoch(&self) -> Option<Timestamp> {
        *lock(&self.epoch)
    }

    pub(crate) async fn declare(&self, store: &dyn Store) -> Result<()> {
        let reply = store.declare(Declaration { part: self.content.clone(), stamp: self.stamp.get().copied() }).await?;
        *lock(&self.epoch) = reply.epoch;
        self.stamp.get_or_init(|| reply.stamp);
        self.is_declared.store(true, Ordering::Release);
        if let ManifestPart::Queue(queue) = &self.content {
            for (spec, outcome) in queue.schedules.iter().zip(reply.outcomes) {
                self.log_rejection(&spec.id, outcome);
            }
        }
        Ok(())
    }

    fn log_rejection(&self, id: &ScheduleId, outcome: DeclareOutcome) {
        let mut rejected = lock(&self.rejected);
        let why = match outcome {
            DeclareOutcome::Stored => {
                rejected.remove(id);
                return;
            }
            DeclareOutcome::Outdated => "a worker that started later declares another schedule with this name",
            DeclareOutcome::Taken => "a client added a schedule with this name; remove it, or rename the task",
            DeclareOutcome::Full => "the queue has reached its limit of schedules",
        };
        if rejected.insert(id.clone()) {
            tracing::warn!(schedule = %id, why, "schedule declaration rejected");
        }
    }
}

fn tasks_in<'a>(registry: &'a Registry, queue: &QueueName) -> impl Iterator<Item = &'a TaskDef> {
    registry.iter().map(|task| &task.def).filter(|def| def.queue == queue.as_str())
}

fn limits_of(def: &TaskDef) -> DeclaredLimits {
    let with_burst = |rate: Rate| def.burst.map_or(rate, |burst| rate.burst(burst));
    let groups = def.group.map(|_| GroupLimits {
        concurrency: def.group_concurrency,
        rate: def.group_rate.map(with_burst),
        _non_exhaustive: NonExhaustive,
    });
    // Workers limit the batches themselves. The store only keeps them from claiming more than the next batch in advance.
    let in_batches = def.batch.and_then(|batch| Some(batch.concurrency?.saturating_add(1).saturating_mul(batch.size)));
    DeclaredLimits { concurrency: def.concurrency.or(in_batches), rate: def.rate.map(with_burst), groups }
}
