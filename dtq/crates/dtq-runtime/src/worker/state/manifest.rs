//! Declares the definitions, limits and schedules in a worker's code to the store. So they apply automatically, and
//! return after a store has lost its data.
//!
//! Together they are the worker's *manifest*. It is declared in [`Part`]s: one with the definitions, and one for each
//! queue.
//!
//! Another version of the program may have put a task in a different queue than this version would. Limits are declared
//! per queue, so the first claim that delivers such a task has ignored its limits. The worker then declares them in
//! that queue too, and releases the task to be claimed again.

use std::collections::HashSet;
use std::hash::Hasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use dtq_core::internal::{join_boxed, lock, sorted_distinct};
use dtq_core::store::{
    ClaimReply, Declaration, DeclareOutcome, DeclaredLimits, ManifestPart, QueueManifest, Result, Settlement, Store,
    Transition,
};
use dtq_core::types::{Delivery, GroupLimits, QueueName, ScheduleId, Timestamp};
use fnv::FnvHasher;
use hashlink::LinkedHashMap;

use crate::client::Client;
use crate::registry::Registry;
use crate::task::definition::TaskDef;
use crate::task::shared_options::with_burst;

#[derive(Debug)]
pub(crate) struct Manifest {
    /// Equal for workers with the same code and the same queues.
    pub(crate) hash: String,
    pub(crate) definitions: Part,
    /// The queues that the worker claims from.
    pub(crate) queues: LinkedHashMap<QueueName, Part>,
    /// For each of these queues, the limits of the tasks that belong in other queues. They are declared only once the
    /// queue has delivered such a task.
    pub(crate) strays: LinkedHashMap<QueueName, Part>,
}

impl Manifest {
    pub(crate) fn new(client: &Client, registry: &Registry, names: &[QueueName]) -> Self {
        let definitions = registry.definitions(client);
        let all_schedules = registry.schedules();
        let mut queues = Vec::new();
        for queue in sorted_distinct(names) {
            let schedules = all_schedules.iter().filter(|spec| spec.id.queue() == queue).cloned().collect();
            let manifest = QueueManifest { schedules, ..limits_in(registry, queue) };
            queues.push((queue.clone(), ManifestPart::Queue(manifest)));
        }

        // The format need not be stable: if equal manifests get two hashes, the store only asks for both.
        let mut hasher = FnvHasher::default();
        hasher.write(format!("{definitions:?} {queues:?}").as_bytes());
        let hash = format!("{:016x}", hasher.finish());
        let strays = names.iter().map(|queue| strays_in(registry, queue)).filter(QueueManifest::has_limits);
        // The store keeps one declaration for each queue and hash. With the same hash, these limits would replace those
        // of the queue's own tasks.
        let strays_hash = format!("{hash} strays");
        Self {
            strays: strays.map(|own| (own.queue.clone(), Part::new(&strays_hash, ManifestPart::Queue(own)))).collect(),
            definitions: Part::new(&hash, ManifestPart::Definitions(definitions)),
            queues: queues.into_iter().map(|(queue, content)| (queue, Part::new(&hash, content))).collect(),
            hash,
        }
    }

    /// Withdraws the manifest, unless another live worker has it. This worker must already be deregistered.
    ///
    /// If a worker with this manifest starts meanwhile, its next claim finds out that it must declare its limits again.
    pub(crate) async fn withdraw_if_last(&self, store: &dyn Store) -> Result<()> {
        if store.fleet().await?.workers.iter().any(|other| other.manifest == self.hash) {
            return Ok(());
        }
        let strays = self.strays.values().filter(|part| part.is_declared());
        let parts = self.queues.values().filter(|part| !part.is_empty).chain(strays).chain([&self.definitions]);
        let calls: Vec<_> = parts.map(|part| store.withdraw(part.declaration())).collect();
        join_boxed(calls).await.into_iter().collect()
    }
}

/// A part of the manifest, and what the store has replied to it.
#[derive(Debug)]
pub(crate) struct Part {
    /// The hash of the whole manifest.
    hash: String,
    content: ManifestPart,
    has_limits: bool,
    /// True for a queue about which the code says nothing. Its declaration only ends the limits of an earlier version.
    is_empty: bool,
    /// True if the queue has delivered tasks since the last declaration.
    is_in_use: AtomicBool,
    /// The time that the store gave this part's first declaration. Later ones repeat it, so that the store can tell
    /// which of two workers is the newer one.
    stamp: OnceLock<Timestamp>,
    is_declared: AtomicBool,
    /// The schedules whose rejection was logged.
    rejected: Mutex<HashSet<ScheduleId>>,
}

impl Part {
    /// Returns the limits of a queue for the test kit. They replace those that it has declared before.
    #[cfg(feature = "sqlite")]
    pub(crate) fn for_tests(registry: &Registry, queue: &QueueName) -> Self {
        Self::new("test", ManifestPart::Queue(limits_in(registry, queue)))
    }

    pub(crate) fn new(hash: &str, content: ManifestPart) -> Self {
        let has_limits = matches!(&content, ManifestPart::Queue(queue) if queue.has_limits());
        Self {
            hash: hash.to_owned(),
            has_limits,
            is_empty: !has_limits && matches!(&content, ManifestPart::Queue(queue) if queue.limits.is_empty()),
            is_in_use: AtomicBool::new(false),
            content,
            stamp: OnceLock::new(),
            is_declared: AtomicBool::new(false),
            rejected: Mutex::default(),
        }
    }

    /// Returns true if claims need no declaration first: one has succeeded, and the store is not known to have lost it.
    pub(crate) fn is_declared(&self) -> bool {
        self.is_empty || self.is_declared.load(Ordering::Acquire)
    }

    pub(crate) fn mark_in_use(&self) {
        self.is_in_use.store(true, Ordering::Relaxed);
    }

    /// Returns true if the part has content, or its queue is in use. A worker may serve thousands of idle queues.
    pub(crate) fn is_worth_declaring(&self) -> bool {
        !self.is_empty || self.is_in_use.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_undeclared(&self) {
        self.is_declared.store(false, Ordering::Release);
    }

    /// Returns the manifest's hash if this part has limits. A claim sends it as
    /// [`Claim::manifest`](dtq_core::store::Claim::manifest), so that the store can check that it still has them.
    pub(crate) fn hash_if_limited(&self) -> Option<String> {
        if self.has_limits { Some(self.hash.clone()) } else { None }
    }

    fn declaration(&self) -> Declaration {
        Declaration { manifest: self.hash.clone(), part: self.content.clone(), stamp: self.stamp.get().copied() }
    }

    pub(crate) async fn declare(&self, store: &dyn Store) -> Result<()> {
        let reply = store.declare(self.declaration()).await?;
        self.is_in_use.store(false, Ordering::Relaxed);
        self.stamp.get_or_init(|| reply.stamp);
        self.is_declared.store(true, Ordering::Release);
        if let ManifestPart::Queue(queue) = &self.content {
            for (spec, outcome) in queue.schedules.iter().zip(reply.outcomes) {
                self.log_rejection(&spec.id, outcome);
            }
        }
        Ok(())
    }

    /// Removes the tasks that this part limits from a claim that ran without it. If there are any, declares the part
    /// and then releases them, so that their next claim applies the limits.
    pub(crate) async fn release_unlimited(&self, store: &dyn Store, claimed: &mut ClaimReply) -> Result<()> {
        let ManifestPart::Queue(queue) = &self.content else { return Ok(()) };
        let is_stray = |delivery: &mut Delivery| queue.limits.iter().any(|(name, _)| *name == delivery.task);
        let release = |delivery| Settlement { delivery, transition: Transition::Release };
        let released: Vec<_> = claimed.deliveries.extract_if(.., is_stray).map(release).collect();
        if !released.is_empty() {
            self.declare(store).await?;
            store.settle(released).await?;
            claimed.more = true;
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
        };
        if rejected.insert(id.clone()) {
            tracing::warn!(schedule = %id, why, "schedule declaration rejected");
        }
    }
}

/// Returns the manifest of a queue, without its schedules.
fn limits_in(registry: &Registry, queue: &QueueName) -> QueueManifest {
    let tasks = registry.iter().map(|task| &task.def).filter(|def| def.queue == queue.as_str());
    QueueManifest {
        queue_limits: Some(registry.queue_limits().get(queue.as_str()).copied().unwrap_or_default()),
        limits: limits_by_name(tasks),
        ..QueueManifest::new(queue.clone())
    }
}

fn strays_in(registry: &Registry, queue: &QueueName) -> QueueManifest {
    let tasks = registry.iter().map(|task| &task.def).filter(|def| def.has_limits() && def.queue != queue.as_str());
    QueueManifest { limits: limits_by_name(tasks), ..QueueManifest::new(queue.clone()) }
}

fn limits_by_name<'a>(tasks: impl Iterator<Item = &'a TaskDef>) -> Vec<(String, DeclaredLimits)> {
    tasks.flat_map(|def| def.names().map(|name| (name.to_owned(), limits_of(def)))).collect()
}

fn limits_of(def: &TaskDef) -> DeclaredLimits {
    let has_groups = def.group.is_some();
    let group_limits = GroupLimits::new(def.group_concurrency, with_burst(def.group_rate, def.burst));
    // Workers limit the running batches themselves (`attempt/batch_permits.rs`). The store limits the claimed tasks to
    // those batches and one more, which is being collected.
    let in_batches = def.batch.and_then(|batch| Some(batch.concurrency?.saturating_add(1).saturating_mul(batch.size)));
    DeclaredLimits {
        concurrency: def.concurrency.or(in_batches),
        rate: with_burst(def.rate, def.burst),
        groups: if has_groups { Some(group_limits) } else { None },
        batch_size: if has_groups { def.batch.map(|batch| batch.size) } else { None },
    }
}
