//! The one rule that decides whether a task is failing. It reads nothing, and knows no clock.
//!
//! Some attempts are *suspicious* if their share of failures is significantly above that of the others, or if next to
//! nothing among them succeeds. The rule applies that to the attempts of a period, which it compares with the earlier
//! ones, and to those of a version.

#[cfg(test)]
mod tests;

use std::ops::{Add, Range};

/// The [`evidence`] that makes a difference significant. Chance reaches it about once in a million comparisons.
const SIGNIFICANT: f64 = 13.0;

/// Less evidence shows that an outage is over, or that its time explains it better than a version does.
const LIKELY: f64 = 5.0;

/// A busy task makes tiny differences significant. So a share must also be twice the usual one, which counts as at
/// least this.
const MIN_USUAL_SHARE: f64 = 0.01;

/// Next to nothing succeeds if this share fails.
const NEARLY_ALL: f64 = 0.8;

/// That needs no history, because it is compared with this share instead, which a healthy task may have.
const HEALTHY_SHARE: f64 = 0.1;

/// Some attempts, and how many of them have failed with the error in question.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) attempts: u64,
    pub(super) failures: u64,
}

/// The attempts that one version has made in one interval.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempts {
    /// The number of the interval. Later ones have higher numbers.
    pub(super) interval: usize,
    /// The position of the version in the order of their first starts, if it is known.
    pub(super) version: Option<usize>,
    pub(super) tally: Tally,
}

/// The latest time in which a task was failing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) intervals: Range<usize>,
    /// True if next to nothing has succeeded.
    pub(super) is_total: bool,
    /// True if later attempts have done better. Silence shows nothing.
    pub(super) is_over: bool,
    /// The version that explains it.
    pub(super) version: Option<usize>,
}

/// Returns the latest outage, if there was one.
pub(super) fn judge(attempts: &[Attempts]) -> Option<Outage> {
    let mut series = vec![Tally::default(); attempts.iter().map(|own| own.interval + 1).max()?];
    for own in attempts {
        series[own.interval] = series[own.interval] + own.tally;
    }

    // Find the clearest outage, and then those after it. None of them is part of what is usual.
    let (mut from, mut usual, mut explained, mut latest) = (0, Tally::default(), 0.0, None);
    while let Some((suspicion, intervals)) = most_suspicious(&series, from, usual) {
        let (during, after) = (sum(&series[intervals.clone()]), sum(&series[intervals.end..]));
        usual = usual + sum(&series[from..intervals.start]);
        from = intervals.end;
        explained += suspicion;
        let is_over = after.attempts >= LIKELY as u64 && evidence(during, after) >= LIKELY;
        latest = Some(Outage { intervals, is_total: during.share() >= NEARLY_ALL, is_over, version: None });
    }

    let versions = attempts.iter().filter_map(|own| own.version).max().map_or(0, |last| last + 1);
    // The later versions may have inherited the fault.
    let blamed = (1..versions).rev().find_map(|first| {
        let outages = [first..first + 1, first..versions].map(|versions| blame(attempts, versions, explained));
        outages.into_iter().flatten().max_by(|(one, _), (other, _)| one.total_cmp(other)).map(|(_, outage)| outage)
    });
    match (blamed, latest) {
        (Some(blamed), Some(latest)) if blamed.intervals.end <= latest.intervals.start => Some(latest),
        (blamed, latest) => blamed.or(latest),
    }
}

/// Returns the outage of some versions with its evidence, if they do worse than the older ones. They must also explain
/// the failures about as well as their times do, which they do not if they have worked before them, or if other
/// versions have failed meanwhile.
fn blame(attempts: &[Attempts], suspects: Range<usize>, explained_by_times: f64) -> Option<(f64, Outage)> {
    let of = |versions: Range<usize>| {
        attempts.iter().filter(move |own| own.version.is_some_and(|version| versions.contains(&version)))
    };
    let tally = |versions| of(versions).fold(Tally::default(), |sum, own| sum + own.tally);
    let (older, own, newer) = (tally(0..suspects.start), tally(suspects.clone()), tally(suspects.end..usize::MAX));
    let does_worse = suspicion(own, older) >= SIGNIFICANT && evidence(own, older) >= LIKELY;
    let explained = suspicion(own, older + newer);
    if !does_worse || explained + LIKELY < explained_by_times {
        return None;
    }
    let intervals = || of(suspects.clone()).map(|own| own.interval);
    let intervals = intervals().min()?..intervals().max()? + 1;
    let version = of(suspects).filter(|own| own.tally.failures > 0).filter_map(|own| own.version).max();
    Some((explained, Outage { intervals, is_total: own.share() >= NEARLY_ALL, is_over: false, version }))
}

/// Returns the most suspicious period from an interval on, if that is significant. `usual` has the earlier attempts.
fn most_suspicious(series: &[Tally], from: usize, usual: Tally) -> Option<(f64, Range<usize>)> {
    // The most suspicious period has the most failures above some share. Kadane's algorithm finds that for each share,
    // so there is no need to try all periods.
    let periods = [0.02, 0.05, 0.1, 0.2, 0.35, 0.5, 0.75].into_iter().filter_map(|share| {
        let (mut start, mut excess, mut most, mut best) = (from, 0.0, 0.0, None);
        for (interval, tally) in series.iter().enumerate().skip(from) {
            if excess <= 0.0 {
                (start, excess) = (interval, 0.0);
            }
            excess += tally.failures as f64 - share * tally.attempts as f64;
            if excess > most {
                (most, best) = (excess, Some(start..interval + 1));
            }
        }
        best
    });
    periods
        .map(|period| (suspicion(sum(&series[period.clone()]), usual + sum(&series[from..period.start])), period))
        .filter(|(suspicion, _)| *suspicion >= SIGNIFICANT)
        .max_by(|(one, _), (other, _)| one.total_cmp(other))
}

/// Returns the evidence that some attempts fail too often.
fn suspicion(own: Tally, usual: Tally) -> f64 {
    let usual = Tally { failures: usual.failures.max((usual.attempts as f64 * MIN_USUAL_SHARE) as u64), ..usual };
    let above_usual = if own.share() >= 2.0 * usual.share() { evidence(own, usual) } else { 0.0 };
    let nothing_succeeds = if own.share() >= NEARLY_ALL { own.deviation_from(HEALTHY_SHARE) } else { 0.0 };
    above_usual.max(nothing_succeeds)
}

/// Returns the evidence that `higher` really has a higher share than `lower`. This is the log-likelihood ratio of a
/// G-test, so chance reaches a value `x` with a probability of at most `exp(-x)`.
fn evidence(higher: Tally, lower: Tally) -> f64 {
    let common = (higher + lower).share();
    if higher.share() > lower.share() { higher.deviation_from(common) + lower.deviation_from(common) } else { 0.0 }
}

pub(super) fn sum(series: &[Tally]) -> Tally {
    series.iter().fold(Tally::default(), |sum, tally| sum + *tally)
}

impl Tally {
    fn share(self) -> f64 {
        self.failures as f64 / self.attempts.max(1) as f64
    }

    /// Returns the logarithm of how much more likely these attempts are with their own share than with another.
    fn deviation_from(self, share: f64) -> f64 {
        let term = |count: u64, share: f64| match count as f64 {
            0.0 => 0.0,
            count => count * (count / (self.attempts as f64 * share)).ln(),
        };
        term(self.failures, share) + term(self.attempts.saturating_sub(self.failures), 1.0 - share)
    }
}

impl Add for Tally {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            attempts: self.attempts.saturating_add(other.attempts),
            failures: self.failures.saturating_add(other.failures),
        }
    }
}
