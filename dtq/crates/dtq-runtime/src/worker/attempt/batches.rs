//! Collects claimed tasks until their batch is full, or until its first task has waited long enough.
//!
//! Tasks that wait for their batch use no slot, so that a worker can claim the rest of the batch. A batch uses one
//! slot.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::{canonical, lock};
use dtq_core::types::{Delivery, Lease, QueueName, stored_secrets};
use tokio_util::sync::CancellationToken;

use super::batch_permits::BatchPermits;
use crate::secret::KeyRing;
use crate::task::arguments::Payload;
use crate::task::definition::BatchOptions;
use crate::worker::state::WorkerState;

/// Each failed attempt divides a task's batch size by this factor, for example 100, 12, 1. So a task that makes its
/// batch fail soon runs alone.
const SPLIT_FACTOR: u32 = 8;

/// A claimed task, until its batch starts.
pub(super) struct Member {
    pub(super) delivery: Delivery,
    /// Cancelled when the task is cancelled, or when its lease is lost.
    pub(super) token: CancellationToken,
}

/// What the tasks of a batch have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    task: String,
    /// The number of tasks at which the batch is full.
    size: u32,
    shared_arguments: Vec<u8>,
    /// Their queue, if it has its own slots.
    pool: Option<QueueName>,
}

/// Returns the arguments that are not collected. Equal secrets have different ciphertexts, so they are decrypted.
fn shared_arguments(payload: &[u8], options: &BatchOptions, key_ring: &KeyRing) -> Vec<u8> {
    let decrypt = |stored: &str| {
        let json = key_ring.open(stored).ok().map(|json| canonical::text(&json));
        json.and_then(|json| String::from_utf8(json).ok()).unwrap_or(stored.to_owned())
    };
    stored_secrets::replace(Payload::without(payload, options.each).as_bytes(), decrypt).into_owned()
}

/// A batch that takes more tasks.
pub(super) struct OpenBatch {
    key: Key,
    /// The queue of its first task, whose slots it uses.
    pub(super) queue: QueueName,
    /// Older batches have lower numbers.
    number: u64,
    members: Mutex<Vec<Member>>,
    /// Cancelled when the batch does not wait any longer.
    closed: CancellationToken,
}

impl OpenBatch {
    pub(super) fn task(&self) -> &str {
        &self.key.task
    }
}

/// The batches that take more tasks.
#[derive(Default)]
struct OpenBatches {
    batches: HashMap<Key, Arc<OpenBatch>>,
    /// The number of their tasks.
    tasks: usize,
    /// The number of the newest batch.
    last_number: u64,
}

impl OpenBatches {
    fn contains(&self, batch: &Arc<OpenBatch>) -> bool {
        self.batches.get(&batch.key).is_some_and(|other| Arc::ptr_eq(other, batch))
    }

    /// Stops adding tasks to a batch, and ends its wait. Does nothing if it is already closed.
    fn close(&mut self, batch: &Arc<OpenBatch>) {
        if self.contains(batch) {
            self.batches.remove(&batch.key);
            self.tasks -= lock(&batch.members).len();
            batch.closed.cancel();
        }
    }
}

/// The batches of a worker.
pub(crate) struct Batches {
    open: Mutex<OpenBatches>,
    /// How many batches run at once.
    slots: usize,
    /// Limits the wait of all batches.
    max_wait: Duration,
    permits: BatchPermits,
}

impl Batches {
    pub(crate) fn new(slots: usize, max_wait: Duration) -> Self {
        Self { open: Mutex::default(), slots, max_wait, permits: BatchPermits::default() }
    }

    /// Adds a task to its batch. Returns the batch if the task is its first one: the caller must start it.
    pub(super) fn add(
        &self,
        options: &BatchOptions,
        delivery: Delivery,
        token: CancellationToken,
        worker: &WorkerState,
    ) -> Option<Arc<OpenBatch>> {
        let failures = delivery.lease.attempt.saturating_sub(1);
        let size = if delivery.suspect { 1 } else { (options.size / SPLIT_FACTOR.saturating_pow(failures)).max(1) };
        let count = |size| usize::try_from(size).unwrap_or(usize::MAX);
        let queue = delivery.lease.task_id.queue().clone();
        let key = Key {
            task: delivery.task.clone(),
            size,
            shared_arguments: shared_arguments(&delivery.payload, options, worker.client.key_ring()),
            pool: worker.config.queue_slots.contains_key(&queue).then(|| queue.clone()),
        };

        let wait_ends = delivery.claimed_at.plus(options.wait.min(self.max_wait));
        let would_be_late = delivery.step_deadline.is_some_and(|deadline| deadline <= wait_ends);

        let mut open = lock(&self.open);
        let joined = open.batches.get(&key).cloned();
        let is_first = joined.is_none();
        let batch = joined.unwrap_or_else(|| {
            open.last_number += 1;
            let batch = Arc::new(OpenBatch {
                key: key.clone(),
                queue,
                number: open.last_number,
                members: Mutex::default(),
                closed: CancellationToken::new(),
            });
            open.batches.insert(key, batch.clone());
            batch
        });

        let mut members = lock(&batch.members);
        members.push(Member { delivery, token });
        let is_full = members.len() >= count(size);
        drop(members);
        open.tasks += 1;

        if is_full || would_be_late {
            open.close(&batch);
        } else if open.tasks > self.slots.saturating_mul(count(options.size))
            && let Some(oldest) = open.batches.values().min_by_key(|other| other.number).cloned()
        {
            // With more tasks than its slots could run, a worker does not wait for full batches.
            open.close(&oldest);
        }
        if is_first { Some(batch) } else { None }
    }

    /// Waits until a batch is closed, it has waited long enough, or the worker stops. A task that is cancelled before
    /// that is removed from the batch and passed to `leave`.
    ///
    /// A batch with a concurrency limit also waits for a permit. Returns the lease that holds it.
    pub(super) async fn wait(
        &self,
        options: &BatchOptions,
        batch: &Arc<OpenBatch>,
        worker: &WorkerState,
        leave: impl Fn(Member),
    ) -> Option<Lease> {
        let mut cancellations = worker.leases.cancellations();
        let mut waited = pin!(tokio::time::sleep(options.wait.min(self.max_wait)));

        loop {
            self.take_cancelled(batch).into_iter().for_each(&leave);
            tokio::select! {
                biased;
                () = batch.closed.cancelled() => break,
                () = worker.stopping.cancelled() => break,
                () = &mut waited => break,
                _ = cancellations.changed() => {}
            }
        }

        let mut permit = None;
        if let Some(limit) = options.concurrency
            && let Some(task) = worker.registry.get(&batch.key.task)
        {
            let first = || {
                self.take_cancelled(batch).into_iter().for_each(&leave);
                lock(&batch.members).first().map(|member| member.delivery.lease.clone())
            };
            let acquire = self.permits.acquire(worker, task.def.name, limit, first);
            permit = worker.stopping.run_until_cancelled(acquire).await.flatten();
        }
        permit
    }

    /// Closes a batch, and returns its tasks.
    pub(super) fn take_members(&self, batch: &Arc<OpenBatch>) -> Vec<Member> {
        lock(&self.open).close(batch);
        std::mem::take(&mut *lock(&batch.members))
    }

    fn take_cancelled(&self, batch: &Arc<OpenBatch>) -> Vec<Member> {
        let mut open = lock(&self.open);
        let mut members = lock(&batch.members);
        let (taken, remaining): (Vec<_>, _) =
            std::mem::take(&mut *members).into_iter().partition(|member| member.token.is_cancelled());
        *members = remaining;
        if open.contains(batch) {
            open.tasks -= taken.len();
        }
        taken
    }
}
