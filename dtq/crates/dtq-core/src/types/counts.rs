//! Counts of attempts, and distributions of their times.

use std::time::Duration;

use super::buildable;

/// A histogram of durations, with fixed buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Histogram {
    pub(crate) buckets: [u64; Self::BOUNDS.len() + 1],
    /// The sum of all durations.
    pub sum: Duration,
}

impl Histogram {
    /// The upper limits of the buckets in seconds. The last bucket counts longer times. The limits never change,
    /// because stored series depend on them.
    pub const BOUNDS: &'static [f64] =
        &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 1800.0];

    /// Returns the number of durations in each bucket. See [`Histogram::BOUNDS`].
    pub const fn buckets(&self) -> &[u64] {
        &self.buckets
    }

    /// Merges another histogram into this one.
    pub fn add(&mut self, other: &Self) {
        for (bucket, more) in self.buckets.iter_mut().zip(other.buckets) {
            *bucket += more;
        }
        self.sum = self.sum.saturating_add(other.sum);
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the exact mean, or `None` if the histogram is empty.
    pub fn mean(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.sum.as_secs_f64() / self.count() as f64).ok()
    }

    /// Estimates a quantile, such as `0.95` for the 95th percentile. Returns `None` if the histogram is empty.
    ///
    /// The estimate is interpolated linearly within its bucket. For the last bucket, which has no upper bound, it is
    /// roughly the mean of that bucket.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let mut rank = share.clamp(0.0, 1.0) * self.count() as f64;
        let mut lower = 0.0;
        // Estimates the sum of the remaining buckets, by assuming that each earlier duration is in the middle of its
        // bucket.
        let mut sum_above = self.sum.as_secs_f64();
        let [limited @ .., longer] = self.buckets.map(|count| count as f64);
        for (count, &upper) in limited.into_iter().zip(Self::BOUNDS) {
            if count > 0.0 && rank <= count {
                return Duration::try_from_secs_f64(lower + (upper - lower) * rank / count).ok();
            }
            rank -= count;
            sum_above -= count * f64::midpoint(lower, upper);
            lower = upper;
        }
        if longer == 0.0 {
            return None;
        }
        Duration::try_from_secs_f64((sum_above / longer).max(lower)).ok()
    }

    /// Records one duration.
    #[doc(hidden)]
    pub fn record(&mut self, time: Duration) {
        let seconds = time.as_secs_f64();
        self.buckets[Self::BOUNDS.partition_point(|limit| *limit < seconds)] += 1;
        self.sum = self.sum.saturating_add(time);
    }
}

buildable!(
    /// Attempts that ended. An attempt whose worker was lost counts as `retried` or `failed`, without times.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct AttemptCounts {
        /// Attempts that succeeded.
        pub succeeded: u64,
        /// Attempts that failed, and whose task runs again.
        pub retried: u64,
        /// Attempts whose task failed permanently.
        pub failed: u64,
        /// Attempts whose task was cancelled, suspended, snoozed or rate-limited by an external service.
        pub other: u64,
        /// How long ready tasks waited for a worker. A batch counts once.
        pub waits: Histogram,
        /// How long task functions ran. A batch counts once.
        pub durations: Histogram,
    }
);

impl AttemptCounts {
    /// Adds other counts.
    pub fn add(&mut self, more: &Self) {
        self.succeeded += more.succeeded;
        self.retried += more.retried;
        self.failed += more.failed;
        self.other += more.other;
        self.waits.add(&more.waits);
        self.durations.add(&more.durations);
    }

    /// Returns the number of all attempts.
    pub const fn attempts(&self) -> u64 {
        self.succeeded + self.failures() + self.other
    }

    /// Returns the number of failed attempts, whether or not their task runs again.
    pub const fn failures(&self) -> u64 {
        self.retried + self.failed
    }
}

impl<'a> std::iter::Sum<&'a Self> for AttemptCounts {
    fn sum<I: Iterator<Item = &'a Self>>(all: I) -> Self {
        let mut sum = Self::default();
        all.for_each(|counts| sum.add(counts));
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quantile(seconds: &[u64], share: f64) -> Option<u64> {
        let mut times = Histogram::default();
        seconds.iter().for_each(|time| times.record(Duration::from_secs(*time)));
        times.quantile(share).map(|time| time.as_secs())
    }

    #[test]
    fn quantiles_are_interpolated() {
        assert_eq!(quantile(&[], 0.5), None);
        assert_eq!([0.0, 0.25, 0.5, 1.0].map(|share| quantile(&[11, 30, 31, 60], share)), [10, 20, 30, 60].map(Some));
    }

    #[test]
    fn a_quantile_may_exceed_the_last_limit() {
        assert_eq!(quantile(&[20, 7000, 7400], 0.95), Some(7200));
    }
}
