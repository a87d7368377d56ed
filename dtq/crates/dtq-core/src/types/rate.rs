//! Rate limits, with the generic cell rate algorithm (GCRA).
//!
//! A store keeps one number for each limit, `used_until`: the theoretical arrival time of GCRA, in microseconds since
//! the Unix epoch. Each start moves it one *interval* (the period divided by its starts) further into the future. A task
//! may start while `used_until` is at most the *burst tolerance* ahead of the clock.

use std::fmt;
use std::str::FromStr;

use super::timestamp::Timestamp;

/// A rate limit: how many tasks may start per period, across all workers.
///
/// The store enforces it with the generic cell rate algorithm (GCRA, ITU-T Recommendation I.371), which is equivalent
/// to a token bucket. Starts are evenly spaced, so `100/s` allows one every 10 ms, apart from a [burst](Rate::burst)
/// after an idle period. Every attempt counts as a start, including retries.
///
/// ```
/// use dtq::types::limits::Rate;
///
/// assert_eq!("100/m".parse(), Ok(Rate::per_minute(100)));
/// assert_eq!(Rate::per_minute(100).burst(5).to_string(), "100/m, burst 5");
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Rate {
    starts: u32,
    seconds: u32,
    burst: u32,
}

/// The names of the periods, with their seconds.
const PERIODS: [(&str, u32); 4] = [("s", 1), ("m", 60), ("h", 3600), ("d", 86_400)];

impl Rate {
    /// Creates a rate of `starts` per period of `seconds`. Zero is treated as one for both.
    pub const fn new(starts: u32, seconds: u32) -> Self {
        let starts = if starts == 0 { 1 } else { starts };
        let seconds = if seconds == 0 { 1 } else { seconds };
        let per_100_ms = starts / seconds / 10;
        Self { starts, seconds, burst: if per_100_ms == 0 { 1 } else { per_100_ms } }
    }

    /// Creates a rate of `starts` per second.
    pub const fn per_second(starts: u32) -> Self {
        Self::new(starts, 1)
    }

    /// Creates a rate of `starts` per minute.
    pub const fn per_minute(starts: u32) -> Self {
        Self::new(starts, 60)
    }

    /// Creates a rate of `starts` per hour.
    pub const fn per_hour(starts: u32) -> Self {
        Self::new(starts, 3600)
    }

    /// Creates a rate of `starts` per day.
    pub const fn per_day(starts: u32) -> Self {
        Self::new(starts, 86_400)
    }

    /// Sets the burst size: how many tasks may start at once after an idle period.
    ///
    /// The default is the number of starts that the rate allows in 100 ms, and at least 1. At most `starts + burst - 1`
    /// tasks start in any one period.
    #[must_use]
    pub const fn burst(mut self, tasks: u32) -> Self {
        self.burst = if tasks == 0 { 1 } else { tasks };
        self
    }

    /// Returns `used_until`, or zero if it is further ahead than this rate could have moved it. That happens if the
    /// rate was slower before, or the clock was set back, and must not block the tasks.
    fn unless_stale(self, used_until: i64, now: Timestamp) -> i64 {
        let latest = self.used_until_for(now).saturating_add(self.interval());
        if used_until > latest { 0 } else { used_until }
    }

    /// Returns how many microseconds earlier than at the even rate the last task of a burst starts.
    fn burst_tolerance(self) -> i64 {
        i64::from(self.burst - 1).saturating_mul(self.interval())
    }

    /// Returns the time between two starts in microseconds.
    fn interval(self) -> i64 {
        (i64::from(self.seconds) * 1_000_000 / i64::from(self.starts)).max(1)
    }
}

/// The members of [`Rate`] that `dtq` does not export.
#[doc(hidden)]
pub trait RateInternals {
    /// Returns the number of starts, the seconds of the period, and the burst.
    fn parts(self) -> [u32; 3];

    /// Formats the rate for a store.
    fn write(self) -> String;

    /// Returns when the next task may start. The time is rounded up to a millisecond.
    fn next_start(self, used_until: i64, now: Timestamp) -> Timestamp;

    /// Returns the value of `used_until` for which the next task may start at a time, and the following ones at the
    /// even rate.
    fn used_until_for(self, time: Timestamp) -> i64;

    /// Returns how many tasks may start now.
    fn permitted(self, used_until: i64, now: Timestamp) -> u64;

    /// Counts starts: returns the new value of `used_until`.
    fn start(self, used_until: i64, now: Timestamp, count: u64) -> i64;

    /// Creates a rate from the result of `parts`.
    fn of_parts(parts: [u32; 3]) -> Self;
}

impl RateInternals for Rate {
    fn parts(self) -> [u32; 3] {
        [self.starts, self.seconds, self.burst]
    }

    fn write(self) -> String {
        self.parts().map(|part| part.to_string()).join(" ")
    }

    fn next_start(self, used_until: i64, now: Timestamp) -> Timestamp {
        let used_until = self.unless_stale(used_until, now);
        Timestamp::from_millis(used_until.saturating_sub(self.burst_tolerance()).saturating_add(999).div_euclid(1000))
    }

    fn used_until_for(self, time: Timestamp) -> i64 {
        time.as_millis().saturating_mul(1000).saturating_add(self.burst_tolerance())
    }

    fn permitted(self, used_until: i64, now: Timestamp) -> u64 {
        let used_until = self.unless_stale(used_until, now);
        let now = now.as_millis().saturating_mul(1000);
        let left = now.saturating_add(self.burst_tolerance()).saturating_sub(used_until.max(now));
        u64::try_from(left.div_euclid(self.interval()).saturating_add(1)).unwrap_or(0)
    }

    fn start(self, used_until: i64, now: Timestamp, count: u64) -> i64 {
        let time = i64::try_from(count).unwrap_or(i64::MAX).saturating_mul(self.interval());
        self.unless_stale(used_until, now).max(now.as_millis().saturating_mul(1000)).saturating_add(time)
    }

    fn of_parts([starts, seconds, burst]: [u32; 3]) -> Self {
        Self::new(starts, seconds).burst(burst)
    }
}

/// Formats the rate as it is written in options, such as `100/m` or `100/m, burst 5`.
impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { starts, seconds, burst } = *self;
        match PERIODS.iter().find(|(_, period)| *period == seconds) {
            Some((name, _)) => write!(f, "{starts}/{name}")?,
            None => write!(f, "{starts} in {seconds} s")?,
        }
        if burst == Self::new(starts, seconds).burst { Ok(()) } else { write!(f, ", burst {burst}") }
    }
}

/// Parses `100/m`, optionally with a burst: `100/m,5`.
impl FromStr for Rate {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        parse_rate(text)
            .ok_or_else(|| format!("{text:?} is not a rate: write a number per s, m, h or d, such as 100/m"))
    }
}

fn parse_rate(text: &str) -> Option<Rate> {
    let (rate, burst) = match text.split_once(',') {
        Some((rate, burst)) => (rate, Some(burst)),
        None => (text, None),
    };
    let (starts, period) = rate.split_once('/')?;
    let (_, seconds) = PERIODS.iter().find(|(name, _)| *name == period.trim())?;
    let mut rate = Rate::new(parse_positive(starts)?, *seconds);
    if let Some(burst) = burst {
        rate = rate.burst(parse_positive(burst)?);
    }
    Some(rate)
}

fn parse_positive(text: &str) -> Option<u32> {
    let number: u32 = text.trim().parse().ok()?;
    if number == 0 { None } else { Some(number) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_read_back() {
        for (text, shown, parts) in [
            ("100/m", "100/m", [100, 60, 1]),
            ("1000/s", "1000/s", [1000, 1, 100]),
            ("10/h, 3", "10/h, burst 3", [10, 3600, 3]),
        ] {
            let rate: Rate = text.parse().unwrap();
            assert_eq!((rate.to_string().as_str(), rate.parts()), (shown, parts));
            assert_eq!(Rate::of_parts(parts), rate);
        }
        for wrong in ["", "100", "0/s", "5/w", "-1/s", "5/s,0"] {
            assert!(wrong.parse::<Rate>().unwrap_err().contains("such as 100/m"), "{wrong}");
        }
    }
}
