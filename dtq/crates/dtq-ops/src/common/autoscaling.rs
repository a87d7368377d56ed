//! How many slots a queue needs, for autoscalers.

use std::time::Duration;

use dtq_core::types::{AttemptCounts, QueueLimits, QueueStats, SeriesPoint};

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
    minutes: &[SeriesPoint],
) -> u64 {
    if limits.paused.is_some() {
        return stats.running;
    }
    let slots = stats.running + for_ready_tasks(stats.queued, limits, minutes);
    let slots = limits.concurrency.map_or(slots, |limit| slots.min(limit.into())).max(stats.running);
    let needs_worker = stats.queued > 0 || next_due.is_some_and(|due| due <= LOOKAHEAD);
    slots.max(needs_worker.into())
}

fn for_ready_tasks(ready: u64, limits: &QueueLimits, minutes: &[SeriesPoint]) -> u64 {
    let ready = ready.saturating_sub(limits.throttled()) as f64;
    let permitted = limits.rate.map_or(ready, |rate| {
        let [starts, seconds, _] = rate.parts().map(f64::from);
        starts / seconds * TARGET_SECONDS
    });
    // No task uses more than one slot.
    (ready.min(permitted) * mean_seconds(minutes).min(TARGET_SECONDS) / TARGET_SECONDS).ceil() as u64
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
