//! Applies [the rule](super::rule) to the outcomes that the workers have reported.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use dtq_core::internal::{ids, sorted_distinct};
use dtq_core::store::StoreError;
use dtq_core::types::{ProgramVersion, QueueName, Timestamp};
use dtq_runtime::admin::outcomes::{self, OutcomePoint, Outcomes};
use dtq_runtime::client::Client;

use super::grouping::Alike;
use super::rule::{self, Attempts, Tally};
use crate::common::overview::{Overview, read_each};

/// Counts the failures with one error.
pub(super) type Count<'a> = &'a (dyn Fn(&Outcomes) -> u64 + Sync);

/// The latest time in which a task was failing.
#[derive(Debug, Clone)]
pub(crate) struct Outage {
    pub(crate) time: Range<Timestamp>,
    /// True if next to nothing has succeeded.
    pub(super) is_total: bool,
    /// True if later attempts have done better, or the suspect has been replaced.
    pub(super) is_over: bool,
    /// The version that probably introduced the error.
    pub(crate) suspect: Option<ProgramVersion>,
    /// The latest version before the suspect on which most attempts have succeeded.
    pub(super) last_good: Option<String>,
}

/// The last week of some task names in a queue.
pub(super) struct History<'a> {
    overview: &'a Overview,
    queue: &'a QueueName,
    /// The position of each version's first start, by its hash. A version that a rollback has restored is not new.
    versions: HashMap<String, usize>,
    points: HashMap<String, Vec<OutcomePoint>>,
}

impl<'a> History<'a> {
    pub(super) async fn read(
        client: &Client,
        overview: &'a Overview,
        queue: &'a QueueName,
        names: Vec<String>,
    ) -> Result<Self, StoreError> {
        let read = read_each(&names, |name| outcomes::read(&**client.store(), queue, name, overview.now())).await;
        let points = names.into_iter().zip(read).map(|(name, points)| Ok((name, points?)));
        let versions = overview.versions.iter().map(|version| ids::version_hash(&version.name)).enumerate().rev();
        let versions = versions.map(|(position, hash)| (hash, position)).collect();
        Ok(Self { overview, queue, versions, points: points.collect::<Result<_, StoreError>>()? })
    }

    /// Returns a function that counts the failures with the error of some tasks.
    pub(super) fn counter(&self, names: &[String], alike: &Alike<'_>) -> Box<dyn Fn(&Outcomes) -> u64 + Sync> {
        if alike.pattern.is_some() || !Outcomes::counts_by_pattern(alike.kind) {
            return Box::new(Outcomes::failures_with(alike.kind, alike.pattern.as_deref().unwrap_or_default()));
        }
        let examples = Vec::from_iter(alike.tasks.iter().filter_map(|task| task.last_failure.as_ref()));
        let all = Vec::from_iter(self.of(names).into_iter().map(|point| &point.outcomes));
        Box::new(Outcomes::failures_like(&examples, &all))
    }

    fn of(&self, names: &[String]) -> Vec<&OutcomePoint> {
        names.iter().filter_map(|name| self.points.get(name)).flatten().collect()
    }

    fn version_of(&self, point: &OutcomePoint) -> Option<usize> {
        self.versions.get(&point.version_hash).copied()
    }

    /// Returns the latest outage of these names. They are judged together, because each may be rare, and alone, because
    /// one may be far busier than the others. `may_blame` is true if a version can be the cause.
    pub(super) fn outage(&self, names: &[String], count: Count<'_>, may_blame: bool) -> Option<Outage> {
        let alone = names.chunks(1).filter(|_| names.len() > 1);
        let outages = alone.chain([names]).filter_map(|names| self.judge(&self.of(names), count, may_blame));
        outages.max_by_key(|outage| (!outage.is_over, outage.time.end))
    }

    fn judge(&self, points: &[&OutcomePoint], count: Count<'_>, may_blame: bool) -> Option<Outage> {
        let times = sorted_distinct(points.iter().map(|point| (point.time.start, point.time.end)));
        let attempts = points.iter().map(|point| Attempts {
            interval: times.partition_point(|(start, _)| *start < point.time.start),
            version: self.version_of(point).filter(|_| may_blame),
            tally: Tally { attempts: point.outcomes.attempts(), failures: count(&point.outcomes) },
        });
        let rule::Outage { intervals, is_total, is_over, version } = rule::judge(&Vec::from_iter(attempts))?;

        let has_worked = |version: &usize| {
            let own = points.iter().filter(|point| self.version_of(point) == Some(*version));
            let all =
                own.map(|point| Tally { attempts: point.outcomes.attempts(), failures: point.outcomes.failures() });
            let Tally { attempts, failures } = rule::sum(&Vec::from_iter(all));
            failures.saturating_mul(2) < attempts
        };
        let named = |version: usize| self.overview.versions[version].clone();
        let suspect = version.map(named);
        let mut workers = self.overview.workers_of(self.queue).peekable();
        let is_replaced =
            |suspect: &ProgramVersion| workers.peek().is_some() && workers.all(|worker| worker.version != suspect.name);
        Some(Outage {
            time: times[intervals.start].0..times[intervals.end - 1].1,
            is_total,
            is_over: is_over || suspect.as_ref().is_some_and(is_replaced),
            suspect,
            last_good: (0..version.unwrap_or(0)).rfind(has_worked).map(|version| named(version).name),
        })
    }

    /// Returns the versions that have had an error since a time.
    pub(super) fn versions_with(&self, names: &[String], count: Count<'_>, since: Timestamp) -> Vec<String> {
        let failed = self.of(names).into_iter().filter(|point| point.time.end > since && count(&point.outcomes) > 0);
        let versions: BTreeSet<_> = failed.filter_map(|point| self.version_of(point)).collect();
        versions.into_iter().map(|version| self.overview.versions[version].name.clone()).collect()
    }

    /// Returns the start of the latest interval in which a task has succeeded, and how often it has.
    pub(super) fn last_successes(&self, name: &str) -> Option<(Timestamp, u64)> {
        let successes = |point: &OutcomePoint| point.outcomes.attempts() - point.outcomes.failures();
        let all = self.points.get(name)?.iter().map(|point| (point.time.start, successes(point)));
        all.filter(|(_, successes)| *successes > 0).max()
    }
}
