//! What workers store about themselves: heartbeats, versions, and the tasks in their code.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;

use super::errors::Result;
use crate::types::{GroupLimits, ProgramVersion, QueueName, Rate, Timestamp, WorkerId, WorkerInfo};

/// The operations that register workers and what they can run.
#[async_trait]
pub trait WorkerStore: Send + Sync {
    /// Divides the heartbeats of a worker among the parts of the store that can fail separately. The worker sends them
    /// independently, so that the outage of one part does not make it look dead in the others.
    fn heartbeat_scopes(&self, queues: &[QueueName]) -> Vec<HeartbeatScope> {
        vec![HeartbeatScope { queues: queues.to_vec(), has_registry: true }]
    }

    /// Stores a worker's heartbeat, which expires after its `ttl`, and returns the time in its scope. Until it expires,
    /// tasks in the queues of `holding` are reclaimed only if their lease expires. The first heartbeat with an `info` is
    /// a `WorkerStarted` event.
    ///
    /// On a cluster, workflows with steps in other queues need the heartbeats of their queue to continue after a fault.
    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<Timestamp>;

    /// Removes a worker's heartbeat. Event: `WorkerStopped`. Tasks that the worker still owns are not reclaimed before
    /// the heartbeat would have expired.
    async fn deregister_worker(&self, worker: &WorkerId) -> Result<()>;

    /// Returns the workers with a current heartbeat, sorted by start time.
    async fn workers(&self) -> Result<Vec<WorkerInfo>>;

    /// Returns the latest [`ProgramVersion::MAX_KEPT`] starts of versions, oldest first. The first heartbeat of a worker starts its
    /// version, unless that is empty, is the latest one here, or is the version of a live worker.
    async fn versions(&self) -> Result<Vec<ProgramVersion>>;

    /// Stores definitions of tasks as JSON, by task name. They replace those with the same names.
    async fn store_definitions(&self, definitions: BTreeMap<String, String>) -> Result<()>;

    /// Returns the definition that is stored for a task name, or all definitions.
    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>>;

    /// Stores the limits that workers declare in code. Limits that were set by hand take precedence.
    async fn declare_limits(&self, declaration: LimitsDeclaration) -> Result<()>;
}

/// A part of the store that has one clock and fails as a whole: the whole store, or on a cluster one queue or the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatScope {
    /// The worker's queues in this part.
    pub queues: Vec<QueueName>,
    /// True if this part has the registry, which [`WorkerStore::workers`] lists.
    pub has_registry: bool,
}

/// A worker's heartbeat in one [`HeartbeatScope`].
#[derive(Debug, Clone)]
pub struct Heartbeat {
    /// The worker.
    pub worker: WorkerId,
    /// Time until the heartbeat expires.
    pub ttl: Duration,
    /// The worker's entry in the registry, if the scope has that. The store sets the times.
    pub info: Option<WorkerInfo>,
    /// The queues of the scope.
    pub queues: Vec<QueueName>,
    /// Those of them in which the worker owns tasks. These tasks can be reclaimed once the heartbeat expires.
    pub holding: Vec<QueueName>,
}

impl Heartbeat {
    /// Creates a heartbeat for the registry and for the queues in which the worker owns tasks.
    pub fn new(info: WorkerInfo, ttl: Duration, holding: Vec<QueueName>) -> Self {
        Self { worker: info.id.clone(), ttl, info: Some(info), queues: holding.clone(), holding }
    }
}

/// The tasks of a queue that a worker knows, with their declared limits.
#[derive(Debug, Clone)]
pub struct LimitsDeclaration {
    /// The queue.
    pub queue: QueueName,
    /// The names of the tasks, each with its limits.
    pub tasks: Vec<(String, DeclaredLimits)>,
}

/// The limits of a task in the code of its workers; `None` means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeclaredLimits {
    /// How many may run at once.
    pub concurrency: Option<u32>,
    /// How often they may start.
    pub rate: Option<Rate>,
    /// The limits of each group; `None` if the task has no groups.
    pub groups: Option<GroupLimits>,
}
