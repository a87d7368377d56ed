//! The groups of a queue, with their pauses and their limits.

use std::cmp::Reverse;

use dtq_core::build;
use dtq_core::store::StoreError;
use dtq_core::types::{
    GroupLimits, GroupOverride, LimitChanges, PausedGroup, QueueLimits, QueuedGroup, Rate, Record, Status, TaskLimit,
    Timestamp,
};
use dtq_runtime::{Client, Queue};

use super::overview::read_each;
use crate::text::phrases::{group_limits, time_of_day};

const LISTED: usize = QueuedGroup::LISTED as usize;

/// Returns a page of overrides, and the `after` of the next page if there is one.
pub(crate) async fn page(
    queue: &Queue,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<GroupOverride>, Option<String>), StoreError> {
    let mut page = queue.group_overrides(after, limit.saturating_add(1)).await?;
    let has_more = page.len() > limit;
    page.truncate(limit);
    let next = if has_more { page.last().map(|last| last.group.clone()) } else { None };
    Ok((page, next))
}

/// Returns the override of a group, which is empty if nothing is set.
pub(crate) async fn override_of(queue: &Queue, group: &str) -> Result<GroupOverride, StoreError> {
    let own = queue.group(group).overrides().await?;
    Ok(own.unwrap_or_else(|| build!(GroupOverride { group: group.to_owned(), ..GroupOverride::default() })))
}

/// Returns what can keep a queued task from starting, such as `its group is paused`. `limits` are those of its queue.
pub(crate) async fn describe_wait(
    client: &Client,
    task: &Record,
    limits: &QueueLimits,
    now: Timestamp,
) -> Result<Option<String>, StoreError> {
    if task.status != Status::Queued {
        return Ok(None);
    }
    if limits.paused.is_some() {
        return Ok(Some("its queue is paused".to_owned()));
    }
    let cooldown = |subject: &str, until: Option<Timestamp>| {
        let until = until.filter(|until| *until > now)?;
        Some(format!("{subject} is in a cooldown until {} UTC", time_of_day(until)))
    };
    let of_name = limits.tasks.iter().find(|own| own.task == task.task);
    let name_cooldown = of_name.and_then(|own| cooldown(&task.task, own.rate_limited_until));
    let Some(group) = &task.group else { return Ok(name_cooldown) };

    let own = match override_of(&client.queue(task.id.queue()), group).await {
        // A group with such a name can have no override.
        Err(StoreError::InvalidGroup { .. }) => GroupOverride::default(),
        own => own?,
    };
    if own.paused.is_some() {
        return Ok(Some("its group is paused".to_owned()));
    }
    let listed = of_name.and_then(|own| own.busiest_groups.iter().find(|listed| listed.group == *group));
    let group_cooldown = listed.and_then(|listed| cooldown("its group", listed.rate_limited_until));
    let limit = group_limits(limits.in_group(&task.task, &own)).map(|text| format!("its group is limited to {text}"));
    Ok(group_cooldown.or(name_cooldown).or(limit))
}

/// Changes the limits of a group. `reset`: also removes those that `changes` does not mention.
pub(crate) async fn set_limits(
    queue: &Queue,
    group: &str,
    mut changes: LimitChanges,
    reset: bool,
    reason: impl Into<String>,
) -> Result<(), StoreError> {
    if reset {
        changes = with_reset(changes, override_of(queue, group).await?);
    }
    if changes.is_empty() { Ok(()) } else { queue.group(group).set_limits(changes, reason).await }
}

/// Extends `changes` so that they also remove all other limits of a group.
fn with_reset(mut changes: LimitChanges, own: GroupOverride) -> LimitChanges {
    changes.overrides_mut().concurrency.get_or_insert(None);
    changes.overrides_mut().rate.get_or_insert(None);
    for task in own.task_concurrency.into_keys() {
        changes.overrides_mut().tasks.entry(task).or_insert(None);
    }
    for task in own.task_rates.into_keys() {
        changes.overrides_mut().rates.entry(task).or_insert(None);
    }
    changes
}

/// Returns the number of queued tasks in a group, or `None` if the lists in `limits` are too short to tell.
pub(crate) fn queued_in(limits: &QueueLimits, group: &str) -> Option<u64> {
    if let Some(paused) = limits.paused_groups.iter().find(|paused| paused.group == group) {
        return Some(paused.queued);
    }
    let mut queued = 0;
    for task in &limits.tasks {
        if let Some(listed) = task.busiest_groups.iter().find(|listed| listed.group == group) {
            queued += listed.queued;
        } else if task.busiest_groups.len() >= LISTED {
            // The list is full, so the group may have tasks without being in it.
            return None;
        }
    }
    Some(queued)
}

/// Returns the 20 groups with the most queued tasks of one name, largest first.
pub(crate) fn busiest(limits: &QueueLimits) -> Vec<(&TaskLimit, &QueuedGroup)> {
    let mut groups: Vec<_> =
        limits.tasks.iter().flat_map(|task| task.busiest_groups.iter().map(move |group| (task, group))).collect();
    groups.sort_by_key(|(_, group)| Reverse(group.queued));
    groups.truncate(LISTED);
    groups
}

/// The queued tasks of the busiest groups, and of those that have been paused longest.
pub(crate) struct GroupBacklogs {
    pub(crate) paused: Vec<PausedGroup>,
    /// Sorted by the number of queued tasks, largest first.
    pub(crate) limited: Vec<LimitedGroup>,
}

/// The queued tasks of one name, in a group that is not paused.
pub(crate) struct LimitedGroup {
    /// The limits that an operator has set for the group, if any.
    pub(crate) own: GroupOverride,
    pub(crate) task: String,
    pub(crate) queued: u64,
    declared: GroupLimits,
    pub(crate) effective: GroupLimits,
}

impl GroupBacklogs {
    pub(crate) async fn read(queue: &Queue, limits: &QueueLimits) -> Result<Self, StoreError> {
        let mut backlogs = Self { paused: limits.paused_groups.clone(), limited: Vec::new() };
        // If all overridden groups are among the listed paused ones, no override needs to be read.
        let has_other_overrides = limits.overridden_group_count > backlogs.paused.len() as u64;
        let mut groups = busiest(limits);
        groups.retain(|(_, listed)| !backlogs.is_paused(&listed.group));
        let overrides = read_each(&groups, async |(_, listed)| {
            if has_other_overrides { override_of(queue, &listed.group).await } else { Ok(GroupOverride::default()) }
        });
        for ((task, listed), own) in groups.iter().zip(overrides.await) {
            backlogs.add(own?, task, listed.queued, limits);
        }
        Ok(backlogs)
    }

    fn add(&mut self, own: GroupOverride, task: &TaskLimit, queued: u64, limits: &QueueLimits) {
        if let Some(paused) = self.paused.iter_mut().find(|paused| paused.group == own.group) {
            paused.queued += queued;
        } else if let Some(pause) = own.paused {
            self.paused.push(build!(PausedGroup { group: own.group, pause, queued }));
        } else {
            let declared = limits.of_groups(&task.task);
            let effective = limits.in_group(&task.task, &own);
            self.limited.push(LimitedGroup { own, task: task.task.clone(), queued, declared, effective });
        }
    }

    pub(crate) fn is_paused(&self, group: &str) -> bool {
        self.paused.iter().any(|paused| paused.group == group)
    }

    /// Returns the number of tasks that cannot start until an operator acts.
    pub(crate) fn stopped(&self) -> u64 {
        self.paused_or(LimitedGroup::is_stopped)
    }

    /// Returns the number of tasks that wait for their own group: because an operator has stopped it or slowed it down,
    /// or because the groups reach their limits. `running` and `per_second` are what the whole queue achieves.
    pub(crate) fn restricted(&self, running: f64, per_second: f64) -> u64 {
        const REACHED: f64 = 0.8;

        let limits = || self.limited.iter().map(|group| group.effective);
        let slots: f64 = limits().filter_map(|limits| limits.concurrency).map(f64::from).sum();
        let rate: f64 =
            limits().filter(|limits| limits.rate.is_some()).map(|limits| starts_per_second(limits.rate)).sum();
        self.paused_or(|group| {
            group.is_slowed()
                || group.effective.concurrency.is_some() && running >= REACHED * slots
                || group.effective.rate.is_some() && per_second >= REACHED * rate
        })
    }

    fn paused_or(&self, counts: impl Fn(&LimitedGroup) -> bool) -> u64 {
        let limited = self.limited.iter().filter(|group| counts(group)).map(|group| group.queued);
        self.paused.iter().map(|group| group.queued).chain(limited).sum()
    }
}

impl LimitedGroup {
    pub(crate) fn is_stopped(&self) -> bool {
        self.effective.concurrency == Some(0)
    }

    /// Returns true if a limit is stricter than the declared one.
    fn is_slowed(&self) -> bool {
        let limits = self.effective;
        limits.concurrency.unwrap_or(u32::MAX) < self.declared.concurrency.unwrap_or(u32::MAX)
            || starts_per_second(limits.rate) < starts_per_second(self.declared.rate)
    }
}

/// Returns infinity for no limit.
pub(crate) fn starts_per_second(rate: Option<Rate>) -> f64 {
    rate.map_or(f64::INFINITY, |rate| {
        let [starts, seconds, _] = rate.parts().map(f64::from);
        starts / seconds
    })
}
