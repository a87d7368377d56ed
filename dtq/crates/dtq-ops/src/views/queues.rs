//! Views of queues and their limits.

use dtq_core::types::{
    HeldGroup, Limit, PauseInfo, PausedGroup, QueueLimits, QueueName, QueueStats, QueuedGroup, Status, TaskId,
    TaskLimit, Timestamp,
};
use serde::{Serialize, Serializer};

/// A queue with its task counts by status.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Queue))]
pub(crate) struct QueueView {
    queue: QueueName,
    #[serde(flatten)]
    counts: StatusCounts,
    /// The current number of dead letters. `dead_lettered` is the total since the queue was created.
    dead_letters: u64,
    /// The number of retries since the queue was created.
    retries: u64,
}

impl QueueView {
    pub(crate) fn new(queue: &QueueName, stats: &QueueStats) -> Self {
        Self {
            queue: queue.clone(),
            counts: StatusCounts(*stats),
            dead_letters: stats.dead_letters,
            retries: stats.retries,
        }
    }
}

/// An object with one field for each status.
pub(crate) struct StatusCounts(QueueStats);

impl Serialize for StatusCounts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(Status::ALL.map(|status| (status.as_str(), self.0.of(status))))
    }
}

/// The limits of a queue, and their current use. `null` means no limit.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Limits))]
pub(crate) struct LimitsView {
    queue: QueueName,
    paused: Option<PauseView>,
    /// The number of tasks that count towards `max_depth`.
    depth: u64,
    max_depth: Option<u32>,
    /// The limits of the queue in the code of its workers. The effective ones differ if an operator has overridden
    /// them.
    declared: DeclaredView,
    running: u64,
    concurrency: Option<u32>,
    /// The rate limit, such as `100/m`.
    rate: Option<String>,
    tasks: Vec<TaskLimitsView>,
    /// The number of ordered groups held by a dead letter.
    held_group_count: u64,
    /// The 20 groups that have been held the longest.
    held_groups: Vec<HeldGroupView>,
    /// The number of groups that are paused or have their own limits.
    overridden_group_count: u64,
    paused_group_count: u64,
    /// The 20 groups that have been paused the longest.
    paused_groups: Vec<PausedGroupView>,
}

/// Who paused a queue or a group, and why.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Pause))]
pub(super) struct PauseView {
    since: Timestamp,
    actor: String,
    reason: String,
}

impl PauseView {
    pub(super) fn new(pause: &PauseInfo) -> Self {
        Self { since: pause.since, actor: pause.actor.name.clone(), reason: pause.actor.reason.clone() }
    }
}

/// A group in which no task starts until it is resumed.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = PausedGroup))]
struct PausedGroupView {
    group: String,
    paused: PauseView,
    queued: u64,
}

impl PausedGroupView {
    fn new(group: &PausedGroup) -> Self {
        Self { group: group.group.clone(), paused: PauseView::new(&group.pause), queued: group.queued }
    }
}

/// The limits for one task name.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = TaskLimits))]
struct TaskLimitsView {
    task: String,
    running: u64,
    /// The concurrency limit in force.
    concurrency: Option<u32>,
    /// The concurrency limit that the workers declare.
    declared_concurrency: Option<u32>,
    /// The concurrency limit that an operator has set. It takes precedence.
    concurrency_override: Option<LimitView>,
    /// The rate limit in force.
    rate: Option<String>,
    /// No task starts before this time, because a service refused a call.
    rate_limited_until: Option<Timestamp>,
    /// The number of queued, ungrouped tasks that are waiting because of a limit.
    throttled: u64,
    /// The number of groups with queued tasks.
    queued_groups: u64,
    /// The groups with the most queued tasks.
    busiest_groups: Vec<GroupView>,
}

/// A group of tasks, such as a tenant.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Group))]
struct GroupView {
    group: String,
    queued: u64,
    /// No task in the group starts before this time, because a service refused a call.
    rate_limited_until: Option<Timestamp>,
}

/// An ordered group in which no task starts until its dead letter is requeued or discarded.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = HeldGroup))]
struct HeldGroupView {
    task: String,
    group: String,
    dead_letter: TaskId,
    since: Timestamp,
    /// The number of tasks behind the dead letter.
    waiting: u64,
}

/// A number, or `"none"` for no limit.
pub(crate) struct LimitView(pub(super) Limit);

impl Serialize for LimitView {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.bound() {
            Some(limit) => serializer.serialize_u32(limit),
            None => serializer.serialize_str("none"),
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = DeclaredLimits))]
struct DeclaredView {
    max_depth: Option<u32>,
    concurrency: Option<u32>,
    rate: Option<String>,
    /// The concurrency limit of each group, which all task names share.
    group_concurrency: Option<u32>,
    /// The rate limit of each group, which all task names share.
    group_rate: Option<String>,
}

impl LimitsView {
    pub(crate) fn new(queue: &QueueName, limits: &QueueLimits) -> Self {
        Self {
            queue: queue.clone(),
            paused: limits.paused.as_ref().map(PauseView::new),
            depth: limits.depth,
            max_depth: limits.max_depth,
            declared: DeclaredView {
                max_depth: limits.declared.max_depth,
                concurrency: limits.declared.concurrency,
                rate: limits.declared.rate.map(|rate| rate.to_string()),
                group_concurrency: limits.declared.groups.concurrency,
                group_rate: limits.declared.groups.rate.map(|rate| rate.to_string()),
            },
            running: limits.running,
            concurrency: limits.concurrency,
            rate: limits.rate.map(|rate| rate.to_string()),
            tasks: limits.tasks.iter().map(TaskLimitsView::new).collect(),
            held_group_count: limits.held_group_count,
            held_groups: limits.held_groups.iter().cloned().map(HeldGroupView::new).collect(),
            overridden_group_count: limits.overridden_group_count,
            paused_group_count: limits.paused_group_count,
            paused_groups: limits.paused_groups.iter().map(PausedGroupView::new).collect(),
        }
    }
}

impl TaskLimitsView {
    fn new(limits: &TaskLimit) -> Self {
        Self {
            task: limits.task.clone(),
            running: limits.running,
            concurrency: limits.concurrency().bound(),
            declared_concurrency: limits.declared_concurrency,
            concurrency_override: limits.concurrency_override.map(LimitView),
            rate: limits.rate().bound().map(|rate| rate.to_string()),
            rate_limited_until: limits.rate_limited_until,
            throttled: limits.throttled,
            queued_groups: limits.queued_groups,
            busiest_groups: limits.busiest_groups.iter().map(GroupView::new).collect(),
        }
    }
}

impl HeldGroupView {
    fn new(HeldGroup { task, group, dead_letter, since, waiting, .. }: HeldGroup) -> Self {
        Self { task, group, dead_letter, since, waiting }
    }
}

impl GroupView {
    fn new(group: &QueuedGroup) -> Self {
        Self { group: group.group.clone(), queued: group.queued, rate_limited_until: group.rate_limited_until }
    }
}

/// The outcome of pausing or resuming a queue.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = PauseOutcome))]
pub(crate) struct PauseOutcomeView {
    pub(crate) queue: QueueName,
    pub(crate) paused: bool,
    /// False if the queue was already in that state.
    pub(crate) changed: bool,
}

/// The outcome of pruning a queue.
#[cfg(feature = "cli")]
#[derive(Serialize)]
pub(crate) struct PrunedView {
    queue: QueueName,
    pruned: u64,
    freed_bytes: u64,
    kept_bytes: u64,
}

#[cfg(feature = "cli")]
impl PrunedView {
    pub(crate) fn new(queue: &QueueName, pruned: &dtq_core::store::PruneReport) -> Self {
        Self {
            queue: queue.clone(),
            pruned: pruned.tasks,
            freed_bytes: pruned.freed_bytes,
            kept_bytes: pruned.kept_bytes,
        }
    }
}
