//! Finds the runs of a schedule that are due.

use std::time::Duration;

use super::Recurrence;
use crate::types::{Timestamp, Timing};

/// The due runs of a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Due {
    /// The latest due runs, in order. The caller limits their number.
    pub runs: Vec<Timestamp>,
    /// The number of all due runs, at most `MAX_COUNT`.
    pub count: usize,
    /// The first run after now.
    pub next: Option<Timestamp>,
}

/// The maximum number of runs to count, which limits the cost after a long outage.
const MAX_COUNT: usize = 10_000;

/// A cron schedule repeats no run if the clock is set back by at most this much.
const SMALL_SETBACK: Duration = Duration::from_secs(5 * 60);

/// Returns the first run after `after`. `last` is the latest run that enqueued a task.
///
/// If the clock was set back, `last` is later than `after`. To avoid repeating runs, the schedule then continues after
/// `last`, provided that this skips only one run, or that it is a cron schedule and the clock moved only a little.
/// Otherwise it follows the clock, so that it is not idle until the clock has caught up.
pub fn first_run(recurrence: &Recurrence, after: Timestamp, last: Option<Timestamp>) -> Option<Timestamp> {
    let first = recurrence.next_after(after)?;
    let Some(last) = last else { return Some(first) };
    if first > last {
        return Some(first);
    }
    let is_small_setback = matches!(recurrence.timing(), Timing::Cron { .. }) && last.since(after) <= SMALL_SETBACK;
    if first == last || is_small_setback { recurrence.next_after(last) } else { Some(first) }
}

/// Returns the latest `max` runs from `from` (inclusive) to `now`.
pub fn due(recurrence: &Recurrence, from: Timestamp, now: Timestamp, max: usize) -> Due {
    let next = recurrence.next_after(now);
    let before = Timestamp::from_millis(from.as_millis().saturating_sub(1));
    let count = between(recurrence, before, now).take(MAX_COUNT).count();
    // Search back from now, twice as far each time. The cost depends on the number of runs to return, not on
    // the length of the outage.
    let mut back: i64 = 60_000;
    loop {
        let begin = Timestamp::from_millis(now.as_millis().saturating_sub(back)).max(before);
        let mut runs: Vec<_> = between(recurrence, begin, now).collect();
        if runs.len() >= max || begin == before {
            runs.drain(..runs.len().saturating_sub(max));
            return Due { runs, count, next };
        }
        back = back.saturating_mul(2);
    }
}

fn between(recurrence: &Recurrence, after: Timestamp, until: Timestamp) -> impl Iterator<Item = Timestamp> {
    let runs = std::iter::successors(recurrence.next_after(after), |run| recurrence.next_after(*run));
    runs.take_while(move |run| *run <= until)
}
