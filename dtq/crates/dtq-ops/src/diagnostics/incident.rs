//! Finds out when a queue began to fail, with which error, and what changed before.
//!
//! The times come from the queue's time series, in which each point counts the attempts of one interval. The search finds the
//! latest five minutes with many failures, and walks back through the failing points before them. If it reaches the beginning
//! of the series, it continues in a longer and coarser one. The series has no error messages, so the cause comes from a sample
//! of dead letters and retries.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{AttemptCounts, ErrorKind, SeriesPoint, SeriesSpan, Status, TaskId, TaskSummary, Timestamp};
use dtq_runtime::client::{Client, Queue};

use super::change::{self, Change};
use super::failures::grouping::{blamed_group, by_pattern};
use super::recovery::has_recovered;
use super::workflows::FailedWorkflows;
use crate::common::overview::{Overview, QueueState};
use crate::text::phrases::{count, list, percent};

/// A queue fails if, within `WINDOW`, `MIN_FAILURES` attempts and `MIN_FAILURE_PERCENT` percent of all attempts fail.
const WINDOW: Duration = Duration::from_secs(5 * 60);
pub(super) const MIN_FAILURES: u64 = 5;
pub(super) const MIN_FAILURE_PERCENT: u64 = 20;

/// This many successes end an incident early, after a whole minute with few failures.
const MIN_RECOVERY_SUCCESSES: u64 = 10;

/// A longer time with few failures ends an incident.
const MAX_GAP: Duration = Duration::from_secs(3 * 60);

/// How much later than its end an attempt may be counted.
const MAX_COUNT_DELAY: Duration = Duration::from_secs(15);

/// The number of dead letters, and of manual actions, that are read.
pub(super) const MAX_SCAN: usize = 200;

/// The number of retries that are read. They are fewer, because Redis reads them with their payloads.
const MAX_RETRIES_SCANNED: usize = 25;

/// The number of latest failures whose records are read, to find out which version they ran on.
pub(super) const EXAMPLES: usize = 8;

/// A time in which many attempts of a queue failed.
#[derive(Debug, Clone)]
pub(crate) struct Incident {
    pub(crate) start: Timestamp,
    /// `None` while it lasts.
    pub(crate) end: Option<Timestamp>,
    pub(super) last_failure: Option<Timestamp>,
    /// The number of failed attempts.
    pub(super) failures: u64,
    /// The number of dead letters since the start.
    pub(crate) dead_letters: u64,
    /// Dead letters up to this age are those since the start.
    #[cfg_attr(not(feature = "web"), allow(dead_code, reason = "only the dashboard shows it"))]
    pub(crate) age: Duration,
    pub(super) cause: Option<Cause>,
    /// The workflows that have failed since the start, because of steps in this queue.
    pub(super) workflows: Option<FailedWorkflows>,
    /// True if most of the failures are retries of blocked workflows.
    pub(super) is_blocked_workflows: bool,
    /// The last change before the start.
    pub(crate) change: Option<Change>,
}

impl Incident {
    /// Returns the time of its first dead letter at the earliest.
    pub(super) fn dead_letters_since(&self) -> Timestamp {
        self.start.minus(MAX_COUNT_DELAY)
    }
}

/// The most frequent error of some failed tasks.
#[derive(Debug, Clone)]
pub(crate) struct Cause {
    /// The message, with `#` for each number.
    pub(crate) error: String,
    /// Where the error occurs, to follow the word "in": `18 charge tasks and 1 refund task`.
    pub(crate) tasks: String,
    /// The latest of them.
    pub(crate) latest: TaskId,
    /// Some of the latest, and the earliest.
    pub(super) examples: Vec<TaskId>,
    /// A kind of error that most of the failed tasks have, such as `94 % timeouts`.
    pub(super) main_kind: Option<String>,
    /// The group that is to blame.
    pub(super) group: Option<String>,
}

impl Cause {
    pub(super) const fn new(error: String, tasks: String, latest: TaskId) -> Self {
        Self { error, tasks, latest, examples: Vec::new(), main_kind: None, group: None }
    }
}

/// Returns the ongoing incident, or one of the last 8 hours that left dead letters, here or among workflows.
pub(super) async fn find(
    client: &Client,
    overview: &Overview,
    state: &QueueState,
    failed_workflows: &[FailedWorkflows],
) -> Result<Option<Incident>, StoreError> {
    let queue = client.queue(&state.name);
    let deployments = Vec::from_iter(overview.versions.iter().map(|version| version.since));
    let Some(period) = latest_period(&queue, state, &deployments).await? else { return Ok(None) };
    let Period { start, end, is_ongoing, counts, .. } = extend_start(&queue, period, &deployments).await?;
    let is_ongoing = is_ongoing && !is_repaired(client, state, overview.now()).await?;
    let from = start.minus(MAX_COUNT_DELAY);
    let mut letters = queue.dead_letters().newest_first().list(MAX_SCAN).await?;
    letters.retain(|letter| letter.finished_at >= Some(from));
    let dead_letters = match letters.len() {
        MAX_SCAN => many_dead_letters(&queue, state, from, &counts).await?,
        all => all as u64,
    };
    if !is_ongoing {
        letters.retain(|letter| letter.finished_at <= Some(end.plus(WINDOW)));
    }
    let workflows = FailedWorkflows::because_of(failed_workflows, &state.name, None, from);
    if !is_ongoing && letters.is_empty() && workflows.is_none() {
        return Ok(None);
    }

    // The dead letters show the cause, and while there are few of them, so do retries.
    let mut failed = letters;
    if is_ongoing && failed.len() < MAX_RETRIES_SCANNED {
        // Retries that are due wait at the end of the queue.
        let retries = queue.tasks().status(Status::Retrying).status(Status::Queued).newest_first();
        failed.extend(retries.list(MAX_RETRIES_SCANNED).await?);
    }
    failed.retain(|task| task.last_failure.is_some());
    let blocked = failed.iter().filter(|task| error_kind(task) == Some(ErrorKind::Blocked)).count();
    let group = blamed_group(client, state, &failed).await?;
    let cause = cause(&failed, group).or_else(|| workflows.as_ref().map(FailedWorkflows::cause));
    let change = change::find(client, overview, state, start, cause.as_ref()).await?;
    Ok(Some(Incident {
        start,
        end: if is_ongoing { None } else { Some(end.min(overview.now())) },
        last_failure: counts.last_failure,
        failures: counts.failures(),
        dead_letters,
        age: overview.now().since(from),
        cause,
        workflows,
        is_blocked_workflows: 2 * blocked > failed.len(),
        change,
    }))
}

/// Returns true if all task names with `MIN_FAILURES` have recovered. If no name has that many, checks those with the most.
async fn is_repaired(client: &Client, state: &QueueState, now: Timestamp) -> Result<bool, StoreError> {
    let (_, tasks) = state.task_counts(client).await?;
    let threshold = tasks.values().map(AttemptCounts::failures).max().unwrap_or(0).clamp(1, MIN_FAILURES);
    let mut failing = tasks.values().filter(|counts| counts.failures() >= threshold).peekable();
    Ok(failing.peek().is_some() && failing.all(|counts| has_recovered(counts, state, now)))
}

/// Returns the number of dead letters since an instant, without reading them. It is an estimate if there are many older ones.
async fn many_dead_letters(
    queue: &Queue,
    state: &QueueState,
    from: Timestamp,
    counts: &AttemptCounts,
) -> Result<u64, StoreError> {
    let oldest = queue.dead_letters().list(MAX_SCAN).await?;
    let older = oldest.iter().filter(|letter| letter.finished_at < Some(from)).count();
    let others = state.stats.dead_letters.saturating_sub(older as u64);
    Ok(if older < MAX_SCAN { others } else { others.min(counts.failed) })
}

/// The failing points of one series.
struct Period {
    span: SeriesSpan,
    start: Timestamp,
    end: Timestamp,
    /// True if it reaches the last five minutes, and the queue has not recovered since.
    is_ongoing: bool,
    /// True if it reaches the beginning of the series.
    may_start_earlier: bool,
    counts: AttemptCounts,
}

impl Period {
    fn latest(points: &[SeriesPoint], span: SeriesSpan, deployments: &[Timestamp]) -> Option<Self> {
        let (first, last) = latest_run(points, span.interval(), deployments)?.into_inner();
        let later = &points[last + 1..];
        // The last point is incomplete, so it takes two points to cover a whole interval.
        let has_ended =
            later.len() > 1 && later.iter().map(|point| point.counts.succeeded).sum::<u64>() >= MIN_RECOVERY_SUCCESSES;
        let is_recent = span == SeriesSpan::Hour && last + intervals(WINDOW, span.interval()) >= points.len();
        Some(Self {
            span,
            start: points[first].at,
            end: points[last].at.plus(span.interval()),
            is_ongoing: is_recent && !has_ended,
            may_start_earlier: first <= intervals(MAX_GAP, span.interval()),
            counts: points[first..=last].iter().map(|point| &point.counts).sum(),
        })
    }
}

async fn latest_period(
    queue: &Queue,
    state: &QueueState,
    deployments: &[Timestamp],
) -> Result<Option<Period>, StoreError> {
    let recent = Period::latest(&state.minutes, SeriesSpan::Hour, deployments);
    if recent.is_some() || state.stats.dead_letters == 0 {
        return Ok(recent);
    }
    Ok(Period::latest(&queue.series(SeriesSpan::EightHours).await?, SeriesSpan::EightHours, deployments))
}

/// Reads longer series until one contains the start.
async fn extend_start(queue: &Queue, mut period: Period, deployments: &[Timestamp]) -> Result<Period, StoreError> {
    for &span in SeriesSpan::ALL {
        if span > period.span && period.may_start_earlier {
            // Sums over longer intervals can hide a short period, and show another one.
            let longer = Period::latest(&queue.series(span).await?, span, deployments);
            let Some(longer) = longer.filter(|longer| (longer.start..=longer.end).contains(&period.start)) else {
                break;
            };
            period = Period { end: period.end, is_ongoing: period.is_ongoing, ..longer };
        }
    }
    Ok(period)
}

fn intervals(time: Duration, interval: Duration) -> usize {
    (time.as_secs() / interval.as_secs()) as usize
}

/// Returns the first and the last point of the latest incident.
fn latest_run(points: &[SeriesPoint], interval: Duration, deployments: &[Timestamp]) -> Option<RangeInclusive<usize>> {
    let have_failures = |points: &[SeriesPoint], at_least: u64| {
        let failures = points.iter().map(|point| point.counts.failures()).sum();
        failures >= at_least
            && percent(failures, points.iter().map(|point| point.counts.attempts()).sum()) >= MIN_FAILURE_PERCENT
    };
    let is_failing = |at: &usize| have_failures(&points[*at..=*at], 1);
    let width = intervals(WINDOW, interval).max(1);
    let window = points.windows(width).rposition(|window| have_failures(window, MIN_FAILURES))?;
    let last = (window..window + width).rfind(is_failing)?;

    // Walks back to earlier failing points, across gaps of up to `MAX_GAP`.
    let mut first = last;
    while let Some(earlier) = (first.saturating_sub(intervals(MAX_GAP, interval) + 1)..first).rfind(is_failing)
        && !are_separate(&points[earlier..=first], interval, deployments)
    {
        first = earlier;
    }
    Some(first..=last)
}

/// Returns true if the first and the last point belong to different incidents, because a version started or the queue worked in between.
fn are_separate(points: &[SeriesPoint], interval: Duration, deployments: &[Timestamp]) -> bool {
    let [earlier, gap @ .., later] = points else { return false };
    let between = earlier.counts.last_failure.unwrap_or(earlier.at)..later.at.plus(interval);
    let counts: AttemptCounts = gap.iter().map(|point| &point.counts).sum();
    let has_worked = gap.len() > 1 && counts.failures() == 0 && counts.succeeded >= MIN_RECOVERY_SUCCESSES;
    let has_deployment = !gap.is_empty() && deployments.iter().any(|at| between.contains(at));
    has_worked || has_deployment
}

/// Returns the most frequent error. `failed` has the latest task first.
fn cause(failed: &[TaskSummary], group: Option<String>) -> Option<Cause> {
    let most_frequent = by_pattern(failed).into_iter().min_by_key(|alike| Reverse(alike.tasks.len()))?;
    let error = most_frequent.pattern?;
    let alike = most_frequent.tasks;
    let names = by_frequency(alike.iter().map(|task| &task.task));
    let mut cause = Cause::new(error, describe_tasks(&names, failed.len()), alike.first()?.id.clone());
    cause.examples = alike.iter().take(EXAMPLES).chain(alike.last()).map(|task| task.id.clone()).collect();
    cause.group = group;

    // The first share above 50% is shown, so a kind such as timeouts takes precedence over the common pattern.
    let mut kinds = by_frequency(failed.iter().filter_map(error_kind).filter_map(plural));
    kinds.push(("with the same error", alike.len() as u64));
    let mut shares = kinds.into_iter().map(|(kind, tasks)| (kind, percent(tasks, failed.len() as u64)));
    cause.main_kind = shares.find(|(_, share)| *share > 50).map(|(kind, share)| format!("{share}% {kind}"));
    Some(cause)
}

fn error_kind(task: &TaskSummary) -> Option<ErrorKind> {
    task.last_failure.as_ref().map(|failure| failure.kind)
}

/// Formats the three most frequent task names with their counts, and says when they come from a sample.
fn describe_tasks(names: &[(&String, u64)], examined: usize) -> String {
    let counts: Vec<_> = names.iter().take(3).map(|(name, tasks)| count(*tasks, &format!("{name} task"))).collect();
    let list = list(&counts);
    if examined < MAX_RETRIES_SCANNED { list } else { format!("{list} (of the last {examined} tasks that failed)") }
}

/// Counts equal items. Returns the most frequent first.
pub(super) fn by_frequency<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<(T, u64)> {
    let mut counts = BTreeMap::new();
    for item in items {
        *counts.entry(item).or_default() += 1;
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts
}

/// Returns the word for errors of a kind that points to a cause.
fn plural(kind: ErrorKind) -> Option<&'static str> {
    match kind {
        ErrorKind::Timeout => Some("timeouts"),
        ErrorKind::Panic => Some("panics"),
        ErrorKind::WorkerLost => Some("from workers that died"),
        ErrorKind::Undecodable => Some("with undecodable arguments"),
        _ => None,
    }
}

/// Returns the shortest span that contains an instant.
pub(crate) fn span_since(at: Timestamp, now: Timestamp) -> SeriesSpan {
    SeriesSpan::ALL
        .iter()
        .copied()
        .find(|span| intervals(now.since(at), span.interval()) < span.points())
        .unwrap_or(SeriesSpan::Week)
}

#[cfg(test)]
mod tests {
    use dtq_core::build;

    use super::*;

    /// Each digit is a minute with ten attempts, of which so many failed.
    fn run(minutes: &str) -> Option<RangeInclusive<usize>> {
        let point = |digit: u8| {
            let retried = u64::from(digit - b'0');
            let counts = build!(AttemptCounts { retried, succeeded: 10 - retried, ..AttemptCounts::default() });
            build!(SeriesPoint { at: Timestamp::default(), counts, sample: None })
        };
        latest_run(&minutes.bytes().map(point).collect::<Vec<_>>(), SeriesSpan::Hour.interval(), &[])
    }

    #[test]
    fn a_cause_names_its_tasks_and_the_size_of_its_sample() {
        let [charge, refund, ship] = ["charge", "refund", "ship"].map(String::from);
        assert_eq!(describe_tasks(&[(&charge, 1)], 1), "1 charge task");
        assert_eq!(describe_tasks(&[(&charge, 40)], 40), "40 charge tasks (of the last 40 tasks that failed)");
        assert_eq!(
            describe_tasks(&[(&charge, 7), (&refund, 2), (&ship, 1)], 10),
            "7 charge tasks, 2 refund tasks and 1 ship task"
        );
    }

    #[test]
    fn few_failures_are_no_incident() {
        assert_eq!([run("0000000"), run("1111111"), run("0009000")], [None, None, None]);
    }

    #[test]
    fn an_incident_starts_in_its_first_failing_minute() {
        assert_eq!(run("0112999999"), Some(3..=9));
        assert_eq!(run("0099900000000"), Some(2..=4));
    }

    #[test]
    fn two_minutes_without_failures_end_an_incident_and_so_do_four_with_few() {
        assert_eq!([run("09909999"), run("099009999")], [Some(1..=7), Some(5..=8)]);
        assert_eq!(run("0991119999"), Some(1..=9));
        assert_eq!(run("09911119999"), Some(7..=10));
    }
}
