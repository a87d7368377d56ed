//! What workers and relays store about themselves.
//!
//! - A heartbeat keeps its sender in the [`Fleet`], the list of live workers and relays.
//! - A worker also stores its manifest: the definitions, limits and schedules in its code. See `manifest.rs`.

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

    /// Removes the member with this id from the fleet. Event of a worker: `WorkerStopped`.
    async fn deregister(&self, id: &str) -> Result<()>;

    /// Returns the live workers and relays.
    async fn fleet(&self) -> Result<Fleet>;

    /// Stores a part of a worker's manifest. A task name that no current manifest mentions keeps its stored definition
    /// and limits.
    ///
    /// If workers disagree about a definition or a schedule, the one that started last wins. An older one takes over
    /// when the stored value has not been declared for [`DECLARATION_TTL`](super::DECLARATION_TTL).
    ///
    /// If they disagree about a limit, the [strictest](super::Strictest) applies. If one worker sets group limits on
    /// the queue and another sets them on its tasks, the strictest of these apply to the whole queue. That comparison
    /// ignores manifests without `queue_limits`, which only cover tasks that belong in another queue.
    ///
    /// A call also removes the limits of expired manifests. The first worker to return from an outage must not remove
    /// those of all the others, so a manifest is removed only if it had already expired at the caller's previous
    /// declaration, if there was one. Suppose A and B are declared at 0:00, and the store is then down until 5:00. A's
    /// call at 5:00 keeps B, which was valid at 0:00. A's next call, at 5:10, removes B unless B has returned by then.
    async fn declare(&self, declaration: Declaration) -> Result<DeclareReply>;

    /// Ends a declaration early. The limits of the remaining manifests apply at once, and their definitions and
    /// schedules with their next declaration.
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
    /// Creates a heartbeat that keeps a member in the fleet, without a manifest.
    pub fn new(member: Member, ttl: Duration) -> Self {
        Self { scope: HeartbeatScope::Registry(Box::new(member), ttl), manifest: None }
    }
}

/// A part of the store that has one clock and fails as a whole.
#[derive(Debug, Clone)]
pub enum HeartbeatScope {
    /// Lists this member in the [`Fleet`] for this long. Except on a cluster, this heartbeat also covers all queues.
    Registry(Box<Member>, Duration),
    /// A queue of a cluster. The heartbeat also delivers pending messages between this queue and others, such as a
    /// step's result for its workflow. Otherwise a crash or a failover could leave them undelivered.
    Queue(QueueName),
}

/// A member of the [`Fleet`].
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
    /// The time of the server that received the heartbeat.
    pub now: Timestamp,
    /// True if the worker must declare the parts of its manifest that belong to this [`HeartbeatScope`].
    pub needs_manifest: bool,
}

/// Parses the stored report of a relay. An unreadable one is logged, and does not hide the other members.
pub fn read_relay(json: &str) -> Option<RelayInfo> {
    serde_json::from_str(json)
        .inspect_err(|error| tracing::warn!(%error, "outbox relay not listed: its report is damaged"))
        .ok()
}

/// The live workers and relays.
#[derive(Debug, Clone, Default)]
pub struct Fleet {
    /// The workers with a current heartbeat, sorted by start time.
    pub workers: Vec<WorkerInfo>,
    /// The relays with a current heartbeat, sorted by id.
    pub relays: Vec<RelayInfo>,
    /// The latest [`ProgramVersion::MAX_KEPT`] deployments, oldest first. A worker's first heartbeat adds one if the
    /// worker has a version that differs from the last entry and from the versions of all other live workers.
    pub versions: Vec<ProgramVersion>,
}
