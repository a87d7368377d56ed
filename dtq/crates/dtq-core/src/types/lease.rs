//! Leases and deliveries.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use super::id::TaskId;
use super::metadata::Metadata;
use super::name::Priority;
use super::policy::Policy;
use super::timestamp::Timestamp;

/// The right to settle one attempt. The store rejects the lease once the attempt was reclaimed, settled or released.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The leased task.
    pub task_id: TaskId,
    /// The attempt; the first is 1.
    pub attempt: u32,
    /// The fencing token: opaque, and different for each lease of the same attempt. See Kleppmann, *Designing
    /// Data-Intensive Applications*, 1st edition, chapter 8. Unlike the tokens there, these are not ordered.
    pub token: String,
    /// Identifies what was claimed. A Redis failover can lose a claim and deliver the same entry again. The worker then
    /// owns two leases with the same value here, and must drop the older one.
    pub grant: u64,
}

impl Lease {
    /// Creates a lease. `grant` identifies what was claimed within the task's queue.
    pub fn new(task_id: TaskId, attempt: u32, token: String, grant: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        (task_id.queue(), grant).hash(&mut hasher);
        Self { task_id, attempt, token, grant: hasher.finish() }
    }
}

/// Hashes the task only: a worker rarely has two leases of one task.
impl Hash for Lease {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.task_id.hash(state);
    }
}

/// An attempt that a worker has claimed.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// The task's id, the attempt and the fencing token.
    pub lease: Lease,
    /// The name of the task.
    pub task: String,
    /// The encoded arguments.
    pub payload: Bytes,
    /// The priority.
    pub priority: Priority,
    /// The policy that the task was stored with.
    pub policy: Policy,
    /// When the task was enqueued.
    pub enqueued_at: Timestamp,
    /// When the time to live ends; `None` if it is unlimited. A requeue removes it.
    pub expires_at: Option<Timestamp>,
    /// When the task became ready: it was enqueued, became due, was requeued, or was reclaimed. Neither a release nor
    /// a rate limit changes this time.
    pub ready_at: Timestamp,
    /// When the store granted this lease, which is the start of the attempt.
    pub claimed_at: Timestamp,
    /// True when the task was reclaimed: its last worker died, or did not renew its lease in time.
    pub reclaimed: bool,
    /// True when the reclaimed task may have crashed its worker: it has lost two attempts in a row, or this is its last
    /// one. A worker runs one suspect at a time, so that a poison task cannot use up the attempts of the others.
    pub suspect: bool,
    /// How many attempts have ended with the loss of their worker.
    pub crashes: u32,
    /// True when the task's record has a checkpoint.
    pub resumes: bool,
    /// True for a compensation, a final step, a pivot, and a task that
    /// [inherits their protection](super::WorkflowStep::inherits_protection).
    pub protects_steps: bool,
    /// The [deadline](super::WorkflowStep::deadline) of the step that created the task.
    pub step_deadline: Option<Timestamp>,
    /// The metadata.
    pub metadata: Metadata,
}

impl Delivery {
    /// Returns the deadline of its step if the task was claimed after that time.
    pub fn missed_step_deadline(&self) -> Option<Timestamp> {
        self.step_deadline.filter(|deadline| *deadline <= self.claimed_at)
    }
}
