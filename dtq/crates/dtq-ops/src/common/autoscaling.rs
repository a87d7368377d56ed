//! How many slots a queue needs, for autoscalers.

use std::time::Duration;

use dtq_core::types::{AttemptCounts, QueueLimits, QueueStats, SeriesPoint};

use super::groups::{GroupBacklogs, LimitedGroup, starts_per_second};

/// The time in which the desired slots run all ready tasks, in seconds.
const TARGET_SECONDS: f64 = 30.0;

/// The assumed duration of a task if no attempt ended within the last hour, in seconds.
const DEFAULT_TASK_SECONDS: f64 = 1.0;

/// How long before a task or schedule is due its queue needs a worker. Only workers promote tasks.
const LOOKAHEAD: Duration = Duration::from_secs(60);

/// Returns the slots that a queue needs. `minutes`: its series of the last hour.
pub(crate) fn desired_slots(
    stats: &QueueStats,
    next_due: Option<Duration>,
    limits: &QueueLimits,
    groups: &GroupBacklogs,
    minutes: &[SeriesPoint],
) -> u64 {
    if limits.paused.is_some() {
        // Only a cancelled workflow can be due in a paused queue. It needs a worker to compensate.
        return if next_due.is_some() { stats.running.max(1) } else { stats.running };
    }
    let slots = stats.running + for_ready_tasks(stats, limits, groups, minutes);
    let slots = limits.concurrency.map_or(slots, |limit| slots.min(limit.into())).max(stats.running);
    let needs_worker = stats.queued > groups.stopped() || next_due.is_some_and(|due| due <= LOOKAHEAD);
    if needs_worker { slots.max(1) } else { slots }
}

fn for_ready_tasks(stats: &QueueStats, limits: &QueueLimits, groups: &GroupBacklogs, minutes: &[SeriesPoint]) -> u64 {
    // No task uses more than one slot.
    let task_seconds = mean_seconds(minutes).min(TARGET_SECONDS);
    let throttled = limits.tasks.iter().map(|task| task.throttled);
    let paused = groups.paused.iter().map(|group| group.queued);
    let limited = groups.limited.iter().map(|group| over_limit(group, task_seconds));

    let blocked = limits.suspended_tasks().max(throttled.chain(paused).chain(limited).sum());
    let ready = stats.queued.saturating_sub(blocked) as f64;
    let permitted = starts_per_second(limits.rate) * TARGET_SECONDS;
    let slots = (ready.min(permitted) * task_seconds / TARGET_SECONDS).ceil() as u64;
    // A group at its limit reuses the slots of its running tasks.
    let at_limit = groups.limited.iter().filter(|group| over_limit(group, task_seconds) > 0);
    let reused: u64 = at_limit.filter_map(|group| group.effective.concurrency).map(u64::from).sum();
    slots.saturating_sub(reused.min(stats.running))
}

/// Returns how many tasks of a group its limits keep from starting within the target time.
fn over_limit(group: &LimitedGroup, task_seconds: f64) -> u64 {
    let limits = group.effective;
    let by_concurrency = limits.concurrency.map_or(f64::INFINITY, |max| f64::from(max) / task_seconds);
    let permitted = by_concurrency.min(starts_per_second(limits.rate)) * TARGET_SECONDS;
    group.queued.saturating_sub(permitted as u64)
}

/// Returns the mean duration of an attempt in the latest ten minutes that had attempts.
fn mean_seconds(minutes: &[SeriesPoint]) -> f64 {
    let active = minutes.iter().rev().map(|point| &point.counts).filter(|counts| counts.durations.count() > 0);
    let recent: AttemptCounts = active.take(10).sum();
    if recent.attempts() == 0 {
        DEFAULT_TASK_SECONDS
    } else {
        recent.durations.sum.as_secs_f64() / recent.attempts() as f64
    }
}
