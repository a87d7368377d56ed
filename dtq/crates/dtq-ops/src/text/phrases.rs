//! Numbers and times as they stand in sentences and on pages. Times are in UTC.

use std::fmt::Display;
use std::time::Duration;

pub(crate) use dtq_core::internal::counts::{count, number};
use dtq_core::types::{Actor, DeclaredQueueLimits, GroupLimits, GroupOverride, Limit, Timestamp};

use super::times::format_utc;

/// Times that are further from now have a date.
const SAME_DAY: Duration = Duration::from_secs(20 * 3600);

/// Formats `1 task is` or `1,204 tasks are`.
pub(crate) fn count_are(number: u64, noun: &str) -> String {
    format!("{} {}", count(number, noun), if number == 1 { "is" } else { "are" })
}

/// Returns the words that begin a sentence about a count, if that count is a lower bound.
pub(crate) const fn at_least(is_lower_bound: bool) -> &'static str {
    if is_lower_bound { "At least " } else { "" }
}

/// Formats `a, b and c`.
pub(crate) fn list(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}

/// Describes the declared limits of a queue, such as `concurrency 1, rate 100/m`, if there are any.
pub(crate) fn declared_limits(limits: &DeclaredQueueLimits) -> Option<String> {
    let mut parts = Vec::from_iter(limits.concurrency.map(|max| format!("concurrency {max}")));
    parts.extend(limits.rate.map(|rate| format!("rate {rate}")));
    parts.extend(limits.groups.concurrency.map(|max| format!("group concurrency {max}")));
    parts.extend(limits.groups.rate.map(|rate| format!("group rate {rate}")));
    parts.extend(limits.max_depth.map(|max| format!("depth {max}")));
    if parts.is_empty() { None } else { Some(parts.join(", ")) }
}

/// Describes the limits of a group, such as `concurrency 1 and rate 100/m`, if there are any.
pub(crate) fn group_limits(limits: GroupLimits) -> Option<String> {
    let mut parts = Vec::from_iter(limits.concurrency.map(|max| format!("concurrency {max}")));
    parts.extend(limits.rate.map(|rate| format!("rate {rate}")));
    if parts.is_empty() { None } else { Some(list(&parts)) }
}

/// Describes the limits that an operator has set for a group, such as `concurrency 5, rate 1/s for charge`, if there
/// are any.
pub(crate) fn own_limits(own: &GroupOverride) -> Option<String> {
    let mut parts = Vec::from_iter(own.concurrency.map(|max| limit("concurrency", &max)));
    parts.extend(own.rate.map(|rate| limit("rate", &rate)));
    parts.extend(own.task_concurrency.iter().map(|(task, max)| format!("{} for {task}", limit("concurrency", max))));
    parts.extend(own.task_rates.iter().map(|(task, rate)| format!("{} for {task}", limit("rate", rate))));
    if parts.is_empty() { None } else { Some(parts.join(", ")) }
}

fn limit(kind: &str, limit: &Limit<impl Display>) -> String {
    if let Limit::AtMost(bound) = limit { format!("{kind} {bound}") } else { format!("no {kind} limit") }
}

/// Formats the name of a group for a table. It is quoted if it begins or ends with whitespace.
pub(crate) fn group_name(group: &str) -> String {
    if group.trim() == group { group.to_owned() } else { format!("{group:?}") }
}

/// Formats `by ann: “the bank is down”`.
pub(crate) fn by_actor(Actor { name, reason, .. }: &Actor) -> String {
    if reason.is_empty() { format!("by {name}") } else { format!("by {name}: “{reason}”") }
}

/// Returns a share in percent, rounded down, so that 100 means all.
pub(crate) fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

/// Formats a duration in one unit, rounded down: `40 ms`, `0.4 s`, `60 s`, `12 min`, `2 h`, `3 days`.
pub(crate) fn duration(time: Duration) -> String {
    match (time.as_secs(), time.subsec_millis()) {
        (0, millis @ 0..100) => format!("{millis} ms"),
        (seconds @ 0..10, millis @ 100..) => format!("{seconds}.{} s", millis / 100),
        (seconds @ 0..120, _) => format!("{seconds} s"),
        (seconds @ 120..7_200, _) => format!("{} min", seconds / 60),
        (seconds @ 7_200..172_800, _) => format!("{} h", seconds / 3_600),
        (seconds, _) => count(seconds / 86_400, "day"),
    }
}

/// Formats `12 min ago`, or `just now`. A time may be after `now` if it was read later.
pub(crate) fn ago(at: Timestamp, now: Timestamp) -> String {
    match now.since(at).as_secs() {
        0 => "just now".to_owned(),
        seconds => format!("{} ago", duration(Duration::from_secs(seconds))),
    }
}

/// Formats `02:41:07`.
pub(crate) fn time_of_day(at: Timestamp) -> String {
    format_utc(at, "%T")
}

/// Formats `14 Dec`.
pub(crate) fn date(at: Timestamp) -> String {
    format_utc(at, "%-d %b")
}

/// Returns true if the time of day is enough to name an instant.
pub(crate) fn is_near(at: Timestamp, now: Timestamp) -> bool {
    now.since(at).max(at.since(now)) < SAME_DAY
}

/// Formats `02:41`, or `14 Dec 02:41` for another day.
pub(crate) fn minute(at: Timestamp, now: Timestamp) -> String {
    let time = &time_of_day(at)[..5];
    if is_near(at, now) { time.to_owned() } else { format!("{} {time}", date(at)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_exact() {
        assert_eq!([0, 999, 1000, 1_002_003].map(number), ["0", "999", "1,000", "1,002,003"]);
        assert_eq!([1, 2].map(|tasks| count_are(tasks, "task")), ["1 task is", "2 tasks are"]);
        assert_eq!((percent(999, 1000), percent(1, 0)), (99, 0));
    }

    #[test]
    fn durations_have_one_unit() {
        let shown = [40, 450, 3_000, 60_400, 779_000, 7_200_000, 260_000_000].map(Duration::from_millis).map(duration);
        assert_eq!(shown, ["40 ms", "0.4 s", "3 s", "60 s", "12 min", "2 h", "3 days"]);
    }

    #[test]
    fn an_age_has_no_milliseconds() {
        let shown =
            [9_500, 9_000, 8_600, 5_600].map(|at| ago(Timestamp::from_millis(at), Timestamp::from_millis(9_000)));
        assert_eq!(shown, ["just now", "just now", "just now", "3 s ago"]);
    }

    #[test]
    fn times_of_other_days_have_a_date() {
        let at = Timestamp::from_millis(1_733_000_000_123);
        assert_eq!([at, at.plus(SAME_DAY)].map(|now| minute(at, now)), ["20:53", "30 Nov 20:53"]);
    }
}
