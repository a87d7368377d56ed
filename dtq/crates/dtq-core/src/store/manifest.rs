//! The manifest of a worker: the definitions, limits and schedules in its code.
//!
//! A worker declares its manifest when it starts. After that, its heartbeats carry only a hash, and the store asks for
//! the manifest again if it has lost it or [`DECLARATION_INTERVAL`] has passed. The last worker with a manifest
//! withdraws it when it stops.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{DeclaredQueueLimits, GroupLimits, QueueName, Rate, ScheduleSpec, Timestamp};

/// How often the store asks for a manifest. It asks only one of the workers that have it.
pub const DECLARATION_INTERVAL: Duration = Duration::from_secs(10);

/// How long a declaration counts if it is neither repeated nor withdrawn.
pub const DECLARATION_TTL: Duration = Duration::from_secs(60);

/// A request to store a part of a manifest. It is unrelated to a task declaration, which is a function without a body.
#[derive(Debug, Clone)]
pub struct Declaration {
    /// The hash of the whole manifest.
    pub manifest: String,
    /// The part.
    pub part: ManifestPart,
    /// When this worker first declared the part, from [`DeclareReply::stamp`]. `None` the first time.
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
    /// The limits of the whole queue; `None` if the manifest does not mention them.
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

    /// Returns true if it limits the queue, a task or its groups.
    pub fn has_limits(&self) -> bool {
        let has_own_limit = |task: &DeclaredLimits| {
            task.concurrency.is_some() || task.rate.is_some() || task.groups.is_some_and(GroupLimits::has_any)
        };
        self.queue_limits.unwrap_or_default() != DeclaredQueueLimits::default()
            || self.limits.iter().any(|(_, task)| has_own_limit(task))
    }
}

/// The limits of a task in the code of its workers; `None` means no limit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeclaredLimits {
    /// How many may run at once.
    pub concurrency: Option<u32>,
    /// How often they may start.
    pub rate: Option<Rate>,
    /// The limits of each group; `None` if the task has no groups.
    pub groups: Option<GroupLimits>,
    /// How many tasks a group may start before the round-robin moves on, if more than one.
    pub batch_size: Option<u32>,
}

/// Limits about which workers can disagree.
pub trait Strictest {
    /// Returns limits that permit nothing that either of these forbids.
    #[must_use]
    fn strictest(self, other: Self) -> Self;
}

impl Strictest for u32 {
    fn strictest(self, other: Self) -> Self {
        self.min(other)
    }
}

/// `None` means no limit.
impl<T: Strictest> Strictest for Option<T> {
    fn strictest(self, other: Self) -> Self {
        match (self, other) {
            (Some(one), Some(other)) => Some(one.strictest(other)),
            (one, other) => one.or(other),
        }
    }
}

impl Strictest for Rate {
    fn strictest(self, other: Self) -> Self {
        let [starts, seconds, burst] = self.parts();
        let [other_starts, other_seconds, other_burst] = other.parts();
        // Compares `starts / seconds` of both rates without dividing.
        let is_slower = u64::from(starts) * u64::from(other_seconds) <= u64::from(other_starts) * u64::from(seconds);
        let slower = if is_slower { self } else { other };
        slower.burst(burst.min(other_burst))
    }
}

impl Strictest for GroupLimits {
    fn strictest(self, other: Self) -> Self {
        Self::new(self.concurrency.strictest(other.concurrency), self.rate.strictest(other.rate))
    }
}

impl Strictest for DeclaredQueueLimits {
    fn strictest(self, other: Self) -> Self {
        Self {
            max_depth: self.max_depth.strictest(other.max_depth),
            concurrency: self.concurrency.strictest(other.concurrency),
            rate: self.rate.strictest(other.rate),
            groups: self.groups.strictest(other.groups),
        }
    }
}

impl Strictest for DeclaredLimits {
    fn strictest(self, other: Self) -> Self {
        Self {
            concurrency: self.concurrency.strictest(other.concurrency),
            rate: self.rate.strictest(other.rate),
            groups: self.groups.strictest(other.groups),
            // `None` means 1 here, so it wins. The size multiplies an operator's concurrency limit for a group, and a
            // worker without `batch` would run all those tasks at once.
            batch_size: self.batch_size.min(other.batch_size),
        }
    }
}

/// The reply to a [`Declaration`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclareReply {
    /// When the worker first declared this part. If workers disagree about a definition or a schedule, the one with the
    /// later time wins.
    pub stamp: Timestamp,
    /// The result for each schedule, in the order given.
    pub outcomes: Vec<DeclareOutcome>,
}

/// The result of declaring one schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeclareOutcome {
    /// The schedule is stored as declared.
    Stored,
    /// Rejected: a worker that started later declares another schedule with this name.
    Outdated,
    /// Rejected: a client created a schedule with this name.
    Taken,
}
