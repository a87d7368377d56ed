//! Rate limits, with the generic cell rate algorithm (GCRA).
//!
//! A store keeps a [`RateUsage`] for each limit, with GCRA's theoretical arrival time (TAT). Each start advances the
//! TAT by the interval between two starts, such as 10 ms for `100/s`. A task may start while the TAT is at most
//! `burst - 1` intervals ahead of the clock.
//!
//! When a rate changes, the burst refills at the faster of the two rates between the last start and the next one. A
//! raised rate therefore applies at once, and a store may still delete a usage when its TAT has passed.

use std::fmt;
use std::str::FromStr;

use dtq_syntax::duration::parse_rate;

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

    /// Returns how much of the burst is in use. Another rate may have written `usage`.
    fn bucket(self, usage: RateUsage, now: Timestamp) -> Bucket {
        let old_interval = if usage.interval > 0 { usage.interval } else { self.interval() };
        let interval = old_interval.min(self.interval());
        let size = i64::from(self.burst).saturating_mul(interval);

        let used_at = micros(usage.used_at);
        let used_then = rescale(usage.tat.saturating_sub(used_at), old_interval, interval).min(size);
        let used = used_then.saturating_sub(micros(now).saturating_sub(used_at));
        let was_clock_set_back = used > size;
        Bucket { interval, size, used: if was_clock_set_back { 0 } else { used.max(0) } }
    }

    /// Returns the time between two starts in microseconds.
    fn interval(self) -> i64 {
        (i64::from(self.seconds) * 1_000_000 / i64::from(self.starts)).max(1)
    }

    /// Returns the number of starts, the seconds of the period, and the burst.
    #[doc(hidden)]
    pub fn parts(self) -> [u32; 3] {
        [self.starts, self.seconds, self.burst]
    }

    /// Formats the rate for a store.
    #[doc(hidden)]
    pub fn write(self) -> String {
        self.parts().map(|part| part.to_string()).join(" ")
    }

    /// Returns true if recent starts count for at least another millisecond.
    #[doc(hidden)]
    pub fn is_in_use(&self, usage: RateUsage, now: Timestamp) -> bool {
        self.bucket(usage, now).used >= 1000
    }

    /// Returns when the next task may start: `now` or later, rounded up to a millisecond.
    #[doc(hidden)]
    pub fn next_start(self, usage: RateUsage, now: Timestamp) -> Timestamp {
        let bucket = self.bucket(usage, now);
        let wait = (bucket.interval - bucket.free()).max(0);
        Timestamp::from_millis(now.as_millis().saturating_add((wait + 999) / 1000))
    }

    /// Returns how many tasks may start now.
    #[doc(hidden)]
    pub fn permitted(self, usage: RateUsage, now: Timestamp) -> u64 {
        let bucket = self.bucket(usage, now);
        u64::try_from(bucket.free() / bucket.interval).unwrap_or(0)
    }

    /// Returns the usage after `count` more starts.
    #[doc(hidden)]
    pub fn start(self, usage: RateUsage, now: Timestamp, count: u64) -> RateUsage {
        let interval = self.interval();
        let bucket = self.bucket(usage, now);
        let earlier = rescale(bucket.used, bucket.interval, interval);
        let added = i64::try_from(count).unwrap_or(i64::MAX).saturating_mul(interval);
        RateUsage { used_at: now, tat: micros(now).saturating_add(earlier).saturating_add(added), interval }
    }

    /// Creates a rate from the result of `parts`.
    #[doc(hidden)]
    pub fn of_parts([starts, seconds, burst]: [u32; 3]) -> Self {
        Self::new(starts, seconds).burst(burst)
    }
}

fn micros(time: Timestamp) -> i64 {
    time.as_millis().saturating_mul(1000)
}

/// Converts the time that some starts take from one interval to another.
fn rescale(time: i64, from: i64, to: i64) -> i64 {
    i64::try_from(i128::from(time.max(0)) * i128::from(to) / i128::from(from)).unwrap_or(i64::MAX)
}

/// The burst of a rate at one moment. Each field is the number of microseconds that it takes to refill.
struct Bucket {
    /// One start.
    interval: i64,
    /// The whole burst.
    size: i64,
    /// The part that recent starts have used.
    used: i64,
}

impl Bucket {
    fn free(&self) -> i64 {
        self.size - self.used
    }
}

/// What a store remembers of the starts under one rate limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RateUsage {
    /// The time of the last start.
    pub used_at: Timestamp,
    /// The TAT after that start, in microseconds since the Unix epoch.
    pub tat: i64,
    /// The interval of the rate that applied then, in microseconds.
    pub interval: i64,
}

/// Formats the rate for display, such as `100/m` or `100/m, burst 5`.
impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { starts, seconds, burst } = *self;
        match PERIODS.iter().rfind(|(_, period)| seconds.is_multiple_of(*period)).unwrap_or(&PERIODS[0]) {
            (name, period) if seconds == *period => write!(f, "{starts}/{name}")?,
            (name, period) => write!(f, "{starts}/{}{name}", seconds / period)?,
        }
        if burst == Self::new(starts, seconds).burst { Ok(()) } else { write!(f, ", burst {burst}") }
    }
}

/// Parses a rate such as `100/m`, `100/15min` or `100/m, burst 5`.
impl FromStr for Rate {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (starts, seconds, burst) = parse_rate(text)
            .ok_or_else(|| format!("{text:?} is not a rate: write a rate such as 100/m, 100/15min or 5/s"))?;
        let rate = Self::new(starts, seconds);
        Ok(burst.map_or(rate, |burst| rate.burst(burst)))
    }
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
            ("100/min", "100/m", [100, 60, 1]),
            ("100 / Hour", "100/h", [100, 3600, 1]),
            ("100/15m, Burst 7", "100/15m, burst 7", [100, 900, 7]),
            ("5/week", "5/7d", [5, 604_800, 1]),
        ] {
            let rate: Rate = text.parse().unwrap();
            assert_eq!((rate.to_string().as_str(), rate.parts()), (shown, parts));
            assert_eq!((Rate::of_parts(parts), shown.parse()), (rate, Ok(rate)));
        }
        for wrong in ["", "100", "0/s", "5/M", "5/0s", "5/500ms", "5/", "-1/s", "5/s,0"] {
            assert!(wrong.parse::<Rate>().unwrap_err().contains("such as 100/m"), "{wrong}");
        }
    }
}
