//! How often the attempts of a task have failed with each error, on each version and over the last week.
//!
//! Workers count this, because records cannot tell: they are retried, requeued, discarded and pruned. A series is named
//! `<task> <version hash>`.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::ops::Range;
use std::time::Duration;

use dtq_core::internal::join_boxed;
use dtq_core::store::point_text::MAXIMA;
use dtq_core::store::{Measurement, Result, SeriesQuery, SeriesSelector, Store};
use dtq_core::types::{ErrorKind, Failure, QueueName, Resolution, Timestamp};
use fnv::FnvHasher;

use super::error_pattern::pattern_of;

/// Messages can have any number of patterns, so a point is a count-min sketch. It has two halves with this many cells,
/// and each error counts in one cell of each. One in a thousand other errors has the same two.
const HALF: usize = 32;

/// A rate limit that lasts this long counts as a failure, like a circuit breaker that opens.
pub const LONG_RATE_LIMIT: Duration = Duration::from_mins(5);

/// A cell belongs to another error if its share of all failures exceeds that of the examples by this much.
const FOREIGN_SHARE: f64 = 0.1;

/// The number of attempts, the number of failures, and then the cells. Missing numbers are zero.
#[derive(Debug, Clone, Default)]
pub struct Outcomes(Vec<u64>);

impl Outcomes {
    const ATTEMPTS: usize = 0;
    const FAILURES: usize = 1;
    const FIRST_CELL: usize = 2;

    fn get(&self, index: usize) -> u64 {
        self.0.get(index).copied().unwrap_or(0)
    }

    fn add(&mut self, index: usize, count: u64) {
        self.0.resize(self.0.len().max(index + 1), 0);
        self.0[index] = self.0[index].saturating_add(count);
    }

    /// Returns false if all failures of a kind count as one error. The message of a lost attempt names its worker.
    pub fn counts_by_pattern(kind: ErrorKind) -> bool {
        kind != ErrorKind::WorkerLost
    }

    /// Returns one cell of each half.
    fn cells_of(kind: ErrorKind, pattern: &str) -> [usize; 2] {
        let mut hasher = FnvHasher::default();
        hasher.write(kind.as_str().as_bytes());
        hasher.write(if Self::counts_by_pattern(kind) { pattern.as_bytes() } else { &[] });
        let [low, _, _, _, _, middle, ..] = hasher.finish().to_le_bytes().map(|byte| usize::from(byte) % HALF);
        [low, HALF + middle].map(|cell| Self::FIRST_CELL + cell)
    }

    /// Returns the number of attempts that have succeeded or failed.
    pub fn attempts(&self) -> u64 {
        self.get(Self::ATTEMPTS)
    }

    /// Returns the number of failures with any error.
    pub fn failures(&self) -> u64 {
        self.get(Self::FAILURES).min(self.attempts())
    }

    fn half(&self, half: usize) -> [u64; HALF] {
        std::array::from_fn(|cell| self.get(Self::FIRST_CELL + half * HALF + cell))
    }

    /// Returns a function that counts the failures with an error.
    pub fn failures_with(kind: ErrorKind, pattern: &str) -> impl Fn(&Self) -> u64 + use<> {
        let cells = Self::cells_of(kind, pattern);
        // An error whose messages differ adds about as much to every cell.
        let above_median = move |own: &Self, half: usize| {
            let mut all = own.half(half);
            own.get(cells[half]).saturating_sub(*all.select_nth_unstable(HALF / 2).1)
        };
        move |own| above_median(own, 0).min(above_median(own, 1)).min(own.failures())
    }

    /// Returns a function that counts the failures with an error whose messages differ, from some examples. It leaves
    /// out the cells that have a clearly larger share of `all` failures than of those.
    pub fn failures_like(examples: &[&Failure], all: &[&Self]) -> impl Fn(&Self) -> u64 + use<> {
        let (mut known, mut total) = (Self::default(), Self::default());
        examples
            .iter()
            .for_each(|failure| known.add_failure(Self::cells_of(failure.kind, &pattern_of(&failure.message))));
        for (index, count) in all.iter().flat_map(|outcomes| outcomes.0.iter().enumerate()) {
            total.add(index, *count);
        }
        let share = |of: &Self, cell: usize| of.get(cell) as f64 / of.get(Self::FAILURES).max(1) as f64;
        let cells = Self::FIRST_CELL..Self::FIRST_CELL + HALF;
        let cells = Vec::from_iter(cells.filter(|cell| share(&total, *cell) < share(&known, *cell) + FOREIGN_SHARE));
        move |own| cells.iter().map(|cell| own.get(*cell)).fold(0, u64::saturating_add).min(own.failures())
    }

    fn add_failure(&mut self, [one, other]: [usize; 2]) {
        for index in [Self::ATTEMPTS, Self::FAILURES, one, other] {
            self.add(index, 1);
        }
    }
}

fn series_name(task: &str, version_hash: &str) -> String {
    format!("{task} {version_hash}")
}

/// A failed attempt, in a form that is quick to add while a lock is held.
#[derive(Debug)]
pub struct CountedFailure(String, [usize; 2]);

impl CountedFailure {
    /// Finds the series and the cells in which a failure counts.
    pub fn new(task: &str, version_hash: &str, failure: &Failure) -> Self {
        Self(series_name(task, version_hash), Outcomes::cells_of(failure.kind, &pattern_of(&failure.message)))
    }
}

/// The outcomes in one queue that a worker has not sent yet.
#[derive(Debug, Default)]
pub struct OutcomeReport(BTreeMap<String, Outcomes>);

impl OutcomeReport {
    /// Counts attempts that have succeeded.
    pub fn add_successes(&mut self, task: &str, version_hash: &str, count: u64) {
        self.0.entry(series_name(task, version_hash)).or_default().add(Outcomes::ATTEMPTS, count);
    }

    /// Counts an attempt that has failed.
    pub fn add_failure(&mut self, CountedFailure(series, cells): CountedFailure) {
        self.0.entry(series).or_default().add_failure(cells);
    }

    /// Adds the outcomes to the series of a queue.
    pub async fn send(self, store: &dyn Store, queue: &QueueName) -> Result<()> {
        let counted = self.0.into_iter().filter(|(_, outcomes)| outcomes.attempts() > 0);
        let series: BTreeMap<_, _> = counted.map(|(name, outcomes)| (name, outcomes.0)).collect();
        if series.is_empty() { Ok(()) } else { store.add_to_series(queue, Measurement::Outcomes(series)).await }
    }
}

/// The outcomes of a task on one version in one interval.
#[derive(Debug, Clone)]
pub struct OutcomePoint {
    /// The interval.
    pub time: Range<Timestamp>,
    /// The [hash](dtq_core::internal::ids::version_hash) of the version.
    pub version_hash: String,
    /// What its workers have reported.
    pub outcomes: Outcomes,
}

/// Returns each resolution with the time for which it is the finest. These times follow each other without a gap.
pub fn resolutions(now: Timestamp) -> [(Resolution, Range<Timestamp>); 3] {
    let [fine, medium, coarse] = Resolution::OF_OUTCOMES;
    // It leaves a whole interval to spare, because the store's time is later than `now`.
    let border = |finer: Resolution, coarser: Resolution| {
        coarser.interval_start(now.minus(finer.length()).plus(2 * coarser.interval), 0)
    };
    let (recent, today) = (border(fine, medium), border(medium, coarse));
    [(coarse, now.minus(coarse.length())..today), (medium, today..recent), (fine, recent..Timestamp::MAX)]
}

/// Reads the outcomes of a task in the last week, in any order.
pub async fn read(store: &dyn Store, queue: &QueueName, task: &str, now: Timestamp) -> Result<Vec<OutcomePoint>> {
    let read_part = async |(span, part): (Resolution, Range<Timestamp>)| -> Result<Vec<_>> {
        let of = SeriesSelector::Prefix(series_name(task, ""));
        let stored = store.series(SeriesQuery { queue: queue.clone(), of, span, intervals: span.points }).await?;
        let point = |(name, at, numbers): (String, Timestamp, Vec<u64>)| {
            let (_, version_hash) = name.rsplit_once(' ').filter(|(own, _)| *own == task && part.contains(&at))?;
            let outcomes = Outcomes(numbers.get(MAXIMA..)?.to_vec());
            Some(OutcomePoint { time: at..at.plus(span.interval), version_hash: version_hash.to_owned(), outcomes })
        };
        Ok(stored.points.into_iter().filter_map(point).collect())
    };
    let parts: Result<Vec<_>> = join_boxed(resolutions(now).map(read_part)).await.into_iter().collect();
    Ok(parts?.concat())
}
