//! Formats times: absolute in UTC, and relative to the store's clock.

use std::time::Duration;

use dtq_core::types::Timestamp;

/// Formats a time such as `2026-11-30 13:22:16Z (3m ago)`.
pub(crate) fn instant(at: Timestamp, now: Timestamp) -> String {
    format!("{} ({})", absolute(at), relative(at, now))
}

/// Formats a time such as `2026-11-30 13:22:16Z`.
pub(crate) fn absolute(at: Timestamp) -> String {
    format_utc(at, "%F %TZ")
}

/// Formats a time in UTC with a `strftime` pattern.
pub(super) fn format_utc(at: Timestamp, pattern: &str) -> String {
    let time = jiff::Timestamp::from_millisecond(at.as_millis().max(0)).unwrap_or(jiff::Timestamp::MAX);
    time.strftime(pattern).to_string()
}

/// Formats a time such as `3m ago` or `in 2h 5m`.
pub(crate) fn relative(at: Timestamp, now: Timestamp) -> String {
    if at > now { format!("in {}", span(at.since(now))) } else { ago(at, now) }
}

/// Formats a past time such as `3m ago`. A time after `now` gives `0s ago`.
pub(crate) fn ago(at: Timestamp, now: Timestamp) -> String {
    let age = now.since(at);
    if age.as_secs() == 0 { "0s ago".to_owned() } else { format!("{} ago", span(age)) }
}

/// Formats a duration in one or two units, rounded down: `850ms`, `42s`, `3m`, `5h 12m`, `3d 4h`.
pub(crate) fn span(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let two = |large: u64, small: u64, names: (&str, &str)| match small {
        0 => format!("{large}{}", names.0),
        small => format!("{large}{} {small}{}", names.0, names.1),
    };
    match seconds {
        0 => format!("{}ms", duration.as_millis()),
        1..60 => format!("{seconds}s"),
        60..3_600 => two(seconds / 60, seconds % 60, ("m", "s")),
        3_600..86_400 => two(seconds / 3_600, seconds % 3_600 / 60, ("h", "m")),
        _ => two(seconds / 86_400, seconds % 86_400 / 3_600, ("d", "h")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instants_are_told_both_ways() {
        let now = Timestamp::from_millis(1_733_000_000_123);
        let earlier = Timestamp::from_millis(now.as_millis() - 185_000);
        assert_eq!(instant(earlier, now), "2024-11-30 20:50:15Z (3m 5s ago)");
        assert_eq!(relative(now.plus(Duration::from_secs(7500)), now), "in 2h 5m");
        assert_eq!(relative(now, now), "0s ago");
        assert_eq!(ago(now.plus(Duration::from_millis(109)), now), "0s ago");
    }

    #[test]
    fn spans_have_two_units_at_most() {
        for (seconds, text) in
            [(42, "42s"), (60, "1m"), (3_599, "59m 59s"), (18_720, "5h 12m"), (273_600, "3d 4h"), (86_459, "1d")]
        {
            assert_eq!(span(Duration::from_secs(seconds)), text);
        }
    }
}
