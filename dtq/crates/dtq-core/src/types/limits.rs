//! The types of `dtq::types::limits`.

use std::collections::BTreeMap;
use std::fmt;

use super::audit::Actor;
use super::buildable;
use super::id::TaskId;
pub use super::rate::Rate;
use super::timestamp::Timestamp;

buildable!(
    /// When, by whom and why a queue or a group was paused.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct PauseInfo {
        /// When it was paused, by the store's clock.
        pub since: Timestamp,
        /// By whom, and why.
        pub actor: Actor,
    }
);

/// An upper bound, or no limit. The bound is a number of tasks or a [`Rate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Limit<T = u32> {
    /// At most this many; zero allows none.
    AtMost(T),
    /// No limit.
    Unlimited,
}

impl<T: Copy> Limit<T> {
    /// Returns the maximum, if there is one.
    pub const fn bound(self) -> Option<T> {
        match self {
            Self::AtMost(bound) => Some(bound),
            Self::Unlimited => None,
        }
    }
}

impl<T: fmt::Display> fmt::Display for Limit<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(bound) => fmt::Display::fmt(bound, f),
            Self::Unlimited => f.write_str("none"),
        }
    }
}

/// The limit that an operator sets. `None` removes the override, so that the declared limit applies again.
type Override<T = u32> = Option<Limit<T>>;

/// Changes to the limits of a queue, or of one of its groups. Limits that are not named keep their value.
///
/// ```
/// use dtq::types::limits::LimitChanges;
///
/// let changes = LimitChanges::new().depth(10_000).task_concurrency("charge", 5).no_concurrency();
/// assert_eq!(changes.to_string(), "depth=10000 concurrency=none charge=5");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LimitChanges(LimitOverrides);

/// The contents of [`LimitChanges`]. In the first three fields, `None` leaves the limit unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LimitOverrides {
    /// The queue's depth limit.
    pub depth: Option<Override>,
    /// The queue's concurrency limit.
    pub concurrency: Option<Override>,
    /// The queue's rate limit.
    pub rate: Option<Override<Rate>>,
    /// The concurrency limits by task name.
    pub tasks: BTreeMap<String, Override>,
    /// The rates by task name.
    pub rates: BTreeMap<String, Override<Rate>>,
}

impl LimitChanges {
    /// Creates an empty set of changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the depth limit: the maximum number of delayed, queued, retrying and waiting tasks.
    ///
    /// This applies backpressure: at the limit, new tasks are rejected with [`EnqueueError::QueueFull`]. Work that is
    /// under way is always accepted, and can take the queue above its limit: retries, snoozes, requeues, tasks that are
    /// reclaimed or returned at a shutdown, scheduled runs, `on_failure` tasks, tasks that a workflow enqueues, and
    /// outbox rows. A call that is merged or is a duplicate is accepted too, because it creates no task.
    ///
    /// [`EnqueueError::QueueFull`]: https://docs.rs/dtq/latest/dtq/enum.EnqueueError.html#variant.QueueFull
    #[must_use]
    pub fn depth(mut self, max: u32) -> Self {
        self.0.depth = Some(Some(Limit::AtMost(max)));
        self
    }

    /// Removes the depth limit.
    #[must_use]
    pub fn no_depth(mut self) -> Self {
        self.0.depth = Some(Some(Limit::Unlimited));
        self
    }

    /// Restores the queue's depth limit to the one that the workers declare.
    #[must_use]
    pub fn depth_as_declared(mut self) -> Self {
        self.0.depth = Some(None);
        self
    }

    /// Sets the concurrency limit of the queue across all workers. With zero no task starts.
    #[must_use]
    pub fn concurrency(mut self, max: u32) -> Self {
        self.0.concurrency = Some(Some(Limit::AtMost(max)));
        self
    }

    /// Removes the concurrency limit of the queue.
    #[must_use]
    pub fn no_concurrency(mut self) -> Self {
        self.0.concurrency = Some(Some(Limit::Unlimited));
        self
    }

    /// Restores the queue's concurrency limit to the one that the workers declare.
    #[must_use]
    pub fn concurrency_as_declared(mut self) -> Self {
        self.0.concurrency = Some(None);
        self
    }

    /// Sets the rate limit of the queue across all workers.
    #[must_use]
    pub fn rate(mut self, rate: Rate) -> Self {
        self.0.rate = Some(Some(Limit::AtMost(rate)));
        self
    }

    /// Removes the rate limit of the queue.
    #[must_use]
    pub fn no_rate(mut self) -> Self {
        self.0.rate = Some(Some(Limit::Unlimited));
        self
    }

    /// Restores the queue's rate limit to the one that the workers declare.
    #[must_use]
    pub fn rate_as_declared(mut self) -> Self {
        self.0.rate = Some(None);
        self
    }

    /// Sets the concurrency limit of a task across all workers. It replaces the limit that the workers declare. With
    /// zero no task with this name starts.
    #[must_use]
    pub fn task_concurrency(self, name: impl Into<String>, max: u32) -> Self {
        self.of_task(name.into(), Some(Limit::AtMost(max)))
    }

    /// Removes the concurrency limit of a task, including the one that its workers declare.
    #[must_use]
    pub fn no_task_concurrency(self, name: impl Into<String>) -> Self {
        self.of_task(name.into(), Some(Limit::Unlimited))
    }

    /// Restores the concurrency limit that the workers declare for a task (`#[dtq::task(concurrency = ..)]`).
    #[must_use]
    pub fn task_concurrency_as_declared(self, name: impl Into<String>) -> Self {
        self.of_task(name.into(), None)
    }

    /// Sets the rate limit of a task across all workers. It overrides the limit that its workers declare.
    #[must_use]
    pub fn task_rate(mut self, name: impl Into<String>, rate: Rate) -> Self {
        self.0.rates.insert(name.into(), Some(Limit::AtMost(rate)));
        self
    }

    /// Removes the rate limit of a task, including the one that its workers declare.
    #[must_use]
    pub fn no_task_rate(mut self, name: impl Into<String>) -> Self {
        self.0.rates.insert(name.into(), Some(Limit::Unlimited));
        self
    }

    /// Restores the rate that the workers declare for a task (`#[dtq::task(rate = ..)]`).
    #[must_use]
    pub fn task_rate_as_declared(mut self, name: impl Into<String>) -> Self {
        self.0.rates.insert(name.into(), None);
        self
    }

    fn of_task(mut self, name: String, limit: Override) -> Self {
        self.0.tasks.insert(name, limit);
        self
    }

    /// Returns true when there are no changes.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Creates changes from their contents.
    #[doc(hidden)]
    pub fn from_overrides(overrides: LimitOverrides) -> Self {
        Self(overrides)
    }

    /// Returns the changed limits.
    #[doc(hidden)]
    pub fn overrides(&self) -> &LimitOverrides {
        &self.0
    }

    /// Returns the changed limits, to edit them.
    #[doc(hidden)]
    pub fn overrides_mut(&mut self) -> &mut LimitOverrides {
        &mut self.0
    }

    /// Returns the names of the tasks whose limits change.
    #[doc(hidden)]
    pub fn task_names(&self) -> impl Iterator<Item = &str> {
        self.0.tasks.keys().chain(self.0.rates.keys()).map(String::as_str)
    }
}

/// Formats the changes in one line, for the audit log.
impl fmt::Display for LimitChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn pair(name: &str, limit: Option<impl fmt::Display>) -> String {
            limit.map_or_else(|| format!("{name}=declared"), |limit| format!("{name}={limit}"))
        }

        let mut pairs = Vec::from_iter(self.0.depth.map(|limit| pair("depth", limit)));
        pairs.extend(self.0.concurrency.map(|limit| pair("concurrency", limit)));
        pairs.extend(self.0.rate.map(|rate| pair("rate", rate)));
        pairs.extend(self.0.tasks.iter().map(|(task, limit)| pair(task, *limit)));
        pairs.extend(self.0.rates.iter().map(|(task, rate)| pair(task, *rate)));
        f.write_str(&pairs.join(" "))
    }
}

buildable!(
    /// The limits of each group of a task or a queue; `None` means no limit.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    #[non_exhaustive]
    pub struct GroupLimits {
        /// How many tasks of one group may run at once.
        pub concurrency: Option<u32>,
        /// How often tasks of one group may start.
        pub rate: Option<Rate>,
    }
);

impl GroupLimits {
    /// Creates the limits of each group.
    pub const fn new(concurrency: Option<u32>, rate: Option<Rate>) -> Self {
        Self { concurrency, rate }
    }

    /// Returns true if there is a concurrency limit or a rate.
    pub const fn has_any(self) -> bool {
        self.concurrency.is_some() || self.rate.is_some()
    }

    /// Formats the limits for a store.
    #[doc(hidden)]
    pub fn write(self) -> String {
        self.parts().map(|part| part.to_string()).join(" ")
    }

    /// Returns the stored numbers: the concurrency limit and the parts of the rate, with zeros for no limit.
    #[doc(hidden)]
    pub fn parts(self) -> [u32; 4] {
        let [starts, seconds, burst] = self.rate.map_or([0; 3], Rate::parts);
        [self.concurrency.unwrap_or(0), starts, seconds, burst]
    }

    /// Returns the limits from their stored numbers.
    #[doc(hidden)]
    pub fn read([concurrency, starts, seconds, burst]: [u32; 4]) -> Self {
        let rate = if starts == 0 { None } else { Some(Rate::of_parts([starts, seconds, burst])) };
        let concurrency = if concurrency == 0 { None } else { Some(concurrency) };
        Self::new(concurrency, rate)
    }
}

buildable!(
    /// What an operator has set for one group of a queue. It applies until it is removed, whatever the workers declare.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    #[non_exhaustive]
    pub struct GroupOverride {
        /// The group, such as `7` for `group = "{tenant}"`.
        pub group: String,
        /// Set while the group is paused.
        pub paused: Option<PauseInfo>,
        /// Replaces the `group_concurrency` of the queue, or else of each task.
        pub concurrency: Option<Limit>,
        /// Replaces the `group_rate` of the queue, or else of each task.
        pub rate: Option<Limit<Rate>>,
        /// The concurrency limits of single tasks, by name. They take precedence, unless the queue has group limits.
        pub task_concurrency: BTreeMap<String, Limit>,
        /// The same for their rates.
        pub task_rates: BTreeMap<String, Limit<Rate>>,
    }
);

impl GroupOverride {
    /// Applies the override to the declared limits of a [scope](QueueLimits::group_scope).
    #[doc(hidden)]
    pub fn limits_of(&self, scope: &str, declared: GroupLimits) -> GroupLimits {
        let concurrency = match self.paused {
            Some(_) => Some(Limit::AtMost(0)),
            None => self.task_concurrency.get(scope).copied().or(self.concurrency),
        };
        let rate = self.task_rates.get(scope).copied().or(self.rate);
        GroupLimits::new(
            concurrency.map_or(declared.concurrency, Limit::bound),
            rate.map_or(declared.rate, Limit::bound),
        )
    }
}

buildable!(
    /// A group that an operator has paused.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct PausedGroup {
        /// The group, such as `7` for `group = "{tenant}"`.
        pub group: String,
        /// When, by whom and why it was paused.
        pub pause: PauseInfo,
        /// The number of its ready tasks.
        pub queued: u64,
    }
);

buildable!(
    /// A group of a task with queued tasks.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct QueuedGroup {
        /// The group, such as `7` for `group = "{tenant}"`.
        pub group: String,
        /// The number of ready tasks in the group that have not started.
        pub queued: u64,
        /// The end of the cooldown that [`TaskError::rate_limited`](crate::types::task_error::TaskError::rate_limited)
        /// has imposed on this group.
        pub rate_limited_until: Option<Timestamp>,
    }
);

impl QueuedGroup {
    /// How many groups each list in [`QueueLimits`] contains at most.
    #[doc(hidden)]
    pub const LISTED: u32 = 20;
}

buildable!(
    /// An ordered group that a dead letter holds, see [`OnDeadLetter::Hold`](super::OnDeadLetter::Hold).
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct HeldGroup {
        /// The name of the task.
        pub task: String,
        /// The group, such as `7` for `group = "{tenant}"`.
        pub group: String,
        /// The dead letter to requeue or discard.
        pub dead_letter: TaskId,
        /// When that task failed.
        pub since: Timestamp,
        /// The number of tasks that wait behind it.
        pub waiting: u64,
    }
);

buildable!(
    /// The limits of one task in a queue.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    #[non_exhaustive]
    pub struct TaskLimit {
        /// The name of the task, or [`TaskLimit::WHOLE_QUEUE`].
        pub task: String,
        /// The concurrency limit that its workers declare.
        pub declared_concurrency: Option<u32>,
        /// The concurrency limit that was set at run time. It takes precedence.
        pub concurrency_override: Option<Limit>,
        /// The rate that its workers declare.
        pub declared_rate: Option<Rate>,
        /// The rate limit that was set at run time. It takes precedence.
        pub rate_override: Option<Limit<Rate>>,
        /// The limits that it declares for each of its groups, if it has any. See [`QueueLimits::of_groups`].
        pub groups: Option<GroupLimits>,
        /// The number of its groups with queued tasks. A group counts once for each priority of these tasks. The SQL
        /// stores stop counting at 100,000.
        pub queued_groups: u64,
        /// The groups with the most queued tasks, 20 at most.
        pub busiest_groups: Vec<QueuedGroup>,
        /// The end of the cooldown that [`TaskError::rate_limited`](crate::types::task_error::TaskError::rate_limited)
        /// has imposed on tasks with this name.
        pub rate_limited_until: Option<Timestamp>,
        /// The number of running tasks.
        pub running: u64,
        /// The number of ready tasks that wait because of a limit, without those that have a group. The `queued` count
        /// of the queue includes them.
        pub throttled: u64,
    }
);

impl TaskLimit {
    /// The name under which the cooldown of a whole queue is stored and listed.
    pub const WHOLE_QUEUE: &'static str = "*";

    /// Returns the effective rate limit.
    pub fn rate(&self) -> Limit<Rate> {
        let declared = self.declared_rate.map_or(Limit::Unlimited, Limit::AtMost);
        self.rate_override.unwrap_or(declared)
    }

    /// Returns the effective concurrency limit.
    pub fn concurrency(&self) -> Limit {
        let declared = self.declared_concurrency.map_or(Limit::Unlimited, Limit::AtMost);
        self.concurrency_override.unwrap_or(declared)
    }
}

buildable!(
    /// The limits of a queue and their current use.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    #[non_exhaustive]
    pub struct QueueLimits {
        /// Set while the queue is paused.
        pub paused: Option<PauseInfo>,
        /// The depth limit.
        pub max_depth: Option<u32>,
        /// The number of delayed, queued, retrying and waiting tasks.
        pub depth: u64,
        /// The concurrency limit of the queue.
        pub concurrency: Option<u32>,
        /// How often tasks of the queue may start.
        pub rate: Option<Rate>,
        /// The limits that workers declare for the queue. Those above differ if an operator has overridden them.
        pub declared: DeclaredQueueLimits,
        /// The number of running tasks.
        pub running: u64,
        /// The limits by task, ordered by name. A task without a limit may be listed while tasks still wait because of
        /// its former limit.
        pub tasks: Vec<TaskLimit>,
        /// The number of ordered groups that dead letters hold.
        pub held_group_count: u64,
        /// The 20 of these groups that have been held longest, oldest first.
        pub held_groups: Vec<HeldGroup>,
        /// The number of groups with an [override](GroupOverride), including the paused ones.
        pub overridden_group_count: u64,
        /// The number of paused groups.
        pub paused_group_count: u64,
        /// The 20 of these groups that have been paused longest, oldest first.
        pub paused_groups: Vec<PausedGroup>,
    }
);

impl QueueLimits {
    /// Returns the number of ready tasks that wait for a paused group or a cooldown, as far as the lists show them.
    #[doc(hidden)]
    pub fn suspended_tasks(&self) -> u64 {
        let mut count: u64 = self.paused_groups.iter().map(|paused| paused.queued).sum();
        for task in &self.tasks {
            let is_cooling = task.rate_limited_until.is_some();
            if is_cooling && task.task == TaskLimit::WHOLE_QUEUE {
                return u64::MAX;
            }
            let groups = task.busiest_groups.iter().filter(|own| is_cooling || own.rate_limited_until.is_some());
            let groups = groups.filter(|own| self.paused_groups.iter().all(|paused| paused.group != own.group));
            count += groups.map(|own| own.queued).sum::<u64>() + if is_cooling { task.throttled } else { 0 };
        }
        count
    }

    /// Returns the declared limits of each group of a task: those of the queue if it has any, and otherwise the task's
    /// own.
    pub fn of_groups(&self, task: &str) -> GroupLimits {
        if self.declared.groups.has_any() {
            return self.declared.groups;
        }
        self.tasks.iter().find(|own| own.task == task).and_then(|own| own.groups).unwrap_or_default()
    }

    /// Returns the effective limits of a task in one group. A pause is a concurrency limit of zero.
    pub fn in_group(&self, task: &str, group: &GroupOverride) -> GroupLimits {
        group.limits_of(self.group_scope(task), self.of_groups(task))
    }

    /// Returns the name under which a task's groups are counted and overridden. It is empty if the queue has group
    /// limits.
    #[doc(hidden)]
    pub fn group_scope<'a>(&self, task: &'a str) -> &'a str {
        if self.declared.groups.has_any() { "" } else { task }
    }

    /// Returns how many ready tasks are known to wait for something other than a worker: the sum of
    /// [`TaskLimit::throttled`], and the tasks of [`paused_groups`](Self::paused_groups).
    pub fn throttled(&self) -> u64 {
        let of_groups = self.paused_groups.iter().map(|group| group.queued);
        self.tasks.iter().map(|task| task.throttled).chain(of_groups).sum()
    }
}

buildable!(
    /// The limits of a whole queue in the code of its workers; `None` means no limit.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    #[non_exhaustive]
    pub struct DeclaredQueueLimits {
        /// The maximum number of tasks in the backlog.
        pub max_depth: Option<u32>,
        /// How many tasks may run at once.
        pub concurrency: Option<u32>,
        /// How often tasks may start.
        pub rate: Option<Rate>,
        /// The limits of each group. If there are any, all tasks of a group share them and its cooldown, whatever
        /// their names are.
        pub groups: GroupLimits,
    }
);

/// Creates the limits in a constant, where `build!` does not work.
pub const fn declared_queue_limits(
    max_depth: Option<u32>,
    concurrency: Option<u32>,
    rate: Option<Rate>,
    groups: GroupLimits,
) -> DeclaredQueueLimits {
    DeclaredQueueLimits { max_depth, concurrency, rate, groups }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_set_by_hand_goes_before_what_is_declared() {
        let limit = |declared, set| {
            let task = TaskLimit { declared_concurrency: declared, concurrency_override: set, ..TaskLimit::default() };
            task.concurrency().bound()
        };
        assert_eq!(limit(None, None), None);
        assert_eq!(limit(Some(3), None), Some(3));
        assert_eq!(limit(Some(3), Some(Limit::AtMost(7))), Some(7));
        assert_eq!(limit(Some(3), Some(Limit::Unlimited)), None);
    }
}
