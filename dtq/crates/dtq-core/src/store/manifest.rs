//! The manifest of a worker: the definitions, limits and schedules in its code.
//!
//! A worker declares its manifest when it starts. After that, its heartbeats carry only a hash, and the store asks for the manifest
//! again if it has lost it or [`DECLARATION_INTERVAL`] has passed.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{DeclaredQueueLimits, GroupLimits, QueueName, Rate, ScheduleSpec, Timestamp};

/// How often the store asks for a manifest. It asks only one of the workers that have it.
pub const DECLARATION_INTERVAL: Duration = Duration::from_secs(10);

/// How long a declaration takes precedence over those of older workers, and keeps its schedules active.
pub const DECLARATION_TTL: Duration = Duration::from_secs(60);

/// A request to store a part of a manifest.
#[derive(Debug, Clone)]
pub struct Declaration {
    /// The part.
    pub part: ManifestPart,
    /// [`DeclareReply::stamp`] of this worker's first declaration of the part; `None` in the first one.
    pub stamp: Option<Timestamp>,
}

/// A part of a manifest that is stored in one transition.
#[derive(Debug, Clone)]
pub enum ManifestPart {
    /// The definitions of tasks as JSON, by task name.
    Definitions(BTreeMap<String, String>),
    /// What applies to one queue.
    Queue(QueueManifest),
}

/// The limits and schedules of the tasks in one queue.
#[derive(Debug, Clone)]
pub struct QueueManifest {
    /// The queue.
    pub queue: QueueName,
    /// The limits of the whole queue; `None` if the worker only knows its name. A worker with tasks in the queue then removes
    /// limits that nobody has declared for [`DECLARATION_TTL`].
    pub queue_limits: Option<DeclaredQueueLimits>,
    /// The names of the tasks, each with its limits. Limits that were set by hand take precedence.
    pub limits: Vec<(String, DeclaredLimits)>,
    /// The schedules. A paused one stays paused.
    pub schedules: Vec<ScheduleSpec>,
}

impl QueueManifest {
    /// Returns a manifest without tasks, limits and schedules.
    pub const fn new(queue: QueueName) -> Self {
        Self { queue, queue_limits: None, limits: Vec::new(), schedules: Vec::new() }
    }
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

/// The reply to a [`Declaration`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclareReply {
    /// The stamp of the worker, which orders its declarations among those of other workers.
    pub stamp: Timestamp,
    /// Changes when the store loses the limits of the queue, see [`Claim::epoch`](super::Claim::epoch). `None` if there are no
    /// limits, or if the store cannot lose them while a worker runs.
    pub epoch: Option<Timestamp>,
    /// The result for each schedule, in the order given.
    pub outcomes: Vec<DeclareOutcome>,
}

/// The result of declaring one schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeclareOutcome {
    /// The schedule is stored as declared.
    Stored,
    /// Rejected: a worker that started later declares another schedule with this name.
    Outdated,
    /// Rejected: a client created a schedule with this name.
    Taken,
    /// Rejected: the queue already has [`MAX_SCHEDULES`](super::MAX_SCHEDULES).
    Full,
}
