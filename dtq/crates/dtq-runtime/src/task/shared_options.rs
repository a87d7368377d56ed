//! Options that many tasks share: policies and declared queues.

use dtq_core::types::const_text::is_same_text;
use dtq_core::types::{DeclaredQueueLimits, GroupLimits, OnDeadLetter, Policy, QueueName, Rate, declared_queue_limits};

use super::definition::TaskDef;

/// Options that many tasks share. [`dtq::policy!`](https://docs.rs/dtq/latest/dtq/macro.policy.html) creates it, and
/// the `policy` option of a task applies it.
#[derive(Debug, Clone, Copy)]
pub struct TaskPolicy(TaskDef);

/// Creates a policy with the options of a definition.
pub const fn task_policy(def: TaskDef) -> TaskPolicy {
    TaskPolicy(def)
}

/// Gives the options of a policy to a task that has none yet.
pub const fn apply_policy(policy: TaskPolicy, def: &mut TaskDef) {
    *def = TaskDef { name: def.name, location: def.location, ..policy.0 };
}

/// A queue with its limits. [`dtq::queue!`](https://docs.rs/dtq/latest/dtq/macro.queue.html) creates it. Pass it as the
/// `queue` of a task or of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueDef {
    /// The name.
    pub name: &'static str,
    /// The maximum number of tasks in the backlog.
    pub max_depth: Option<u32>,
    /// How many tasks may run at once, across all workers.
    pub concurrency: Option<u32>,
    /// How often tasks may start, across all workers.
    pub rate: Option<Rate>,
    /// How many tasks of one group may run at once, whatever their names are.
    pub group_concurrency: Option<u32>,
    /// How often tasks of one group may start, whatever their names are.
    pub group_rate: Option<Rate>,
    /// The burst size of its only rate, see [`Rate::burst`].
    pub burst: Option<u32>,
}

/// Creates a queue without limits.
pub const fn queue_def(name: &'static str) -> QueueDef {
    QueueDef {
        name,
        max_depth: None,
        concurrency: None,
        rate: None,
        group_concurrency: None,
        group_rate: None,
        burst: None,
    }
}

impl QueueDef {
    pub(crate) const fn limits(self) -> DeclaredQueueLimits {
        let groups = GroupLimits::new(self.group_concurrency, with_burst(self.group_rate, self.burst));
        declared_queue_limits(self.max_depth, self.concurrency, with_burst(self.rate, self.burst), groups)
    }
}

/// Applies the `burst` option to a rate.
pub(crate) const fn with_burst(rate: Option<Rate>, burst: Option<u32>) -> Option<Rate> {
    if let (Some(rate), Some(burst)) = (rate, burst) { Some(rate.burst(burst)) } else { rate }
}

impl AsRef<str> for QueueDef {
    fn as_ref(&self) -> &str {
        self.name
    }
}

impl From<QueueDef> for String {
    fn from(queue: QueueDef) -> Self {
        queue.name.to_owned()
    }
}

/// The value of a `queue` option. It has an `impl` for each type, because a constant cannot call the method of a trait.
#[derive(Debug)]
pub struct QueueOption<T: QueueValue>(pub T);

/// The types that a `queue` option accepts.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a queue",
    label = "write a name such as \"high\", or a constant from `dtq::queue!`"
)]
pub trait QueueValue {}

#[diagnostic::do_not_recommend]
impl QueueValue for &'static str {}

#[diagnostic::do_not_recommend]
impl QueueValue for QueueDef {}

impl QueueOption<&'static str> {
    /// Puts a task into this queue.
    pub const fn apply(self, def: &mut TaskDef) {
        // If the task's policy has the same queue, its limits stay.
        if !is_same_text(def.queue, self.0) {
            def.queue = self.0;
            def.queue_limits = None;
        }
    }
}

impl QueueOption<QueueDef> {
    /// Puts a task into this queue.
    pub const fn apply(self, def: &mut TaskDef) {
        def.queue = self.0.name;
        def.queue_limits = Some(self.0.limits());
    }
}

/// Returns true if a task limits its attempts or crashes, which a workflow cannot.
pub(super) const fn limits_attempts(def: &TaskDef) -> bool {
    let has_default_attempts =
        matches!((def.policy.max_attempts, Policy::DEFAULT.max_attempts), (Some(own), Some(default)) if own == default);
    !has_default_attempts || def.policy.max_crashes != Policy::DEFAULT.max_crashes
}

/// Returns a conflict between options that the macro cannot see, because they come from constants. The compiler reports
/// it.
pub const fn constant_conflict(def: &TaskDef) -> Option<&'static str> {
    if def.workflow && limits_attempts(def) {
        Some("a workflow cannot use a `policy` with `max_attempts` or `max_crashes`: move `policy` to its steps")
    } else if def.inline && (def.policy.ttl.is_some() || !is_same_text(def.queue, QueueName::DEFAULT)) {
        Some("an inline step waits in no queue, so it cannot use a `policy` with `queue` or `ttl`")
    } else if matches!(def.ordered, Some(OnDeadLetter::Hold)) && !def.policy.dead_letter {
        Some("only a dead letter can hold an ordered group: write `dead_letter = true`")
    } else {
        conflict_with_queue(def)
    }
}

/// Returns why a task does not fit the group limits of its queue.
///
/// A task that needs both a permit of its name and one that other names share could wait forever, because the two may
/// never be free at the same moment.
pub(crate) const fn conflict_with_queue(def: &TaskDef) -> Option<&'static str> {
    let shares_limits = def.group.is_some() && matches!(def.queue_limits, Some(limits) if limits.groups.has_any());
    if shares_limits && (def.has_limits() || def.batch.is_some()) {
        Some(
            "the queue limits each group, so a task with a group cannot have its own limits or `batch`: move the \
             limits to the queue, or the task to another one",
        )
    } else {
        None
    }
}
