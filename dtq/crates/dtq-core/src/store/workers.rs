//! What processes store about themselves: their entries in the registry, and the manifests of workers.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;

use super::errors::Result;
use super::manifest::{Declaration, DeclareReply};
use crate::types::{ProgramVersion, QueueName, RelayInfo, Timestamp, WorkerInfo};

/// The operations that register workers and relays, and what workers can run.
#[async_trait]
pub trait WorkerStore: Send + Sync {
    /// Stores a heartbeat. A worker's first one is a `WorkerStarted` event. Heartbeats have no effect on leases.
    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<HeartbeatReply>;

    /// Removes the member with this id from the registry. Event of a worker: `WorkerStopped`.
    async fn deregister(&self, id: &str) -> Result<()>;

    /// Returns the contents of the registry.
    async fn fleet(&self) -> Result<Fleet>;

    /// Stores a part of a worker's manifest. Names that no current declaration mentions keep what they have.
    ///
    /// If workers disagree about a definition or a schedule, the one that started last wins. An older one takes over when the
    /// stored value has not been declared for [`DECLARATION_TTL`](super::DECLARATION_TTL).
    ///
    /// If they disagree about a limit, the [strictest](super::Strictest) applies. Declaring manifest A ends the limits
    /// of manifest B only if B had already expired at A's previous declaration. So after an outage of the store, the first
    /// worker to return does not end the limits of the others.
    async fn declare(&self, declaration: Declaration) -> Result<DeclareReply>;

    /// Ends a declaration early. The limits of the remaining manifests apply at once, and their definitions and schedules
    /// with their next declaration.
    async fn withdraw(&self, declaration: Declaration) -> Result<()>;

    /// Returns the definition that is stored for a task name, or all definitions.
    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>>;
}

/// The regular call of a worker or a relay.
#[derive(Debug, Clone)]
pub struct Heartbeat {
    /// Where it is sent.
    pub scope: HeartbeatScope,
    /// The hash of a worker's manifest.
    pub manifest: Option<String>,
}

impl Heartbeat {
    /// Creates a heartbeat for the registry, without a manifest.
    pub fn new(member: Member, ttl: Duration) -> Self {
        Self { scope: HeartbeatScope::Registry(Box::new(member), ttl), manifest: None }
    }
}

/// A part of the store that has one clock and fails as a whole.
#[derive(Debug, Clone)]
pub enum HeartbeatScope {
    /// The registry, which lists this member for this long. Except on a cluster, the scope includes all queues.
    Registry(Box<Member>, Duration),
    /// A queue of a cluster. Workflows with steps in other queues need these heartbeats to continue after a fault.
    Queue(QueueName),
}

/// An entry in the registry.
#[derive(Debug, Clone)]
pub enum Member {
    /// A worker. The store sets its times.
    Worker(WorkerInfo),
    /// The relay of an outbox.
    Relay(RelayInfo),
}

/// The reply to a [`Heartbeat`].
#[derive(Debug, Clone, Copy)]
pub struct HeartbeatReply {
    /// The time in its scope.
    pub now: Timestamp,
    /// True if the worker must declare the parts of its manifest that belong to the scope.
    pub needs_manifest: bool,
}

/// Parses the stored report of a relay. An unreadable one is logged, and does not hide the other members.
pub fn read_relay(json: &str) -> Option<RelayInfo> {
    serde_json::from_str(json)
        .inspect_err(|error| tracing::warn!(%error, "outbox relay not listed: its report is damaged"))
        .ok()
}

/// The contents of the registry.
#[derive(Debug, Clone, Default)]
pub struct Fleet {
    /// The workers with a current heartbeat, sorted by start time.
    pub workers: Vec<WorkerInfo>,
    /// The relays with a current heartbeat, sorted by id.
    pub relays: Vec<RelayInfo>,
    /// The latest [`ProgramVersion::MAX_KEPT`] starts of versions, oldest first. The first heartbeat of a worker starts its
    /// version, unless that is empty, is the latest one here, or is the version of a live worker.
    pub versions: Vec<ProgramVersion>,
}
