//! Finds the deployment or the manual action with which an incident began.

use std::collections::BTreeSet;
use std::time::Duration;

use dtq_core::internal::ids;
use dtq_core::store::StoreError;
use dtq_core::types::{
    AuditAction, ProgramVersion, Record, SeriesSpan, Status, TaskId, Timestamp, WorkerId, WorkerInfoInternals,
};
use dtq_runtime::admin::{ErrorGroup, ErrorGroupInternals, TasksInternals};
use dtq_runtime::client::Client;

use super::incident::{Cause, MAX_SCAN, MIN_FAILURE_PERCENT, span_since};
use crate::common::overview::{Overview, QueueState, read_each};
use crate::text::phrases::{count, duration, percent};

/// How long before the start a change counts as a possible cause.
const WINDOW: Duration = Duration::from_secs(15 * 60);

/// How many successes before the first failure show that a version has worked. A bug may affect only some arguments.
const MIN_SUCCESSES: usize = 10;

/// A new version or a manual action.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    at: Timestamp,
    /// Such as `version 1.8.0`.
    pub(crate) subject: String,
    /// Such as `started on 6 workers`.
    pub(crate) predicate: String,
    pub(crate) is_version: bool,
}

impl Change {
    /// Formats the time from the change to the start of an incident, such as `2 min after`.
    pub(crate) fn distance(&self, start: Timestamp) -> String {
        match start.since(self.at) {
            time if time.as_secs() < 60 => "right after".into(),
            time => format!("{} after", duration(time)),
        }
    }
}

/// Returns the version that introduced an error, or else the last manual action before an incident.
pub(super) async fn find(
    client: &Client,
    overview: &Overview,
    queue: &QueueState,
    start: Timestamp,
    cause: Option<&Cause>,
) -> Result<Option<Change>, StoreError> {
    if let Some(cause) = cause
        && cause.group.is_none()
    {
        let evidence = VersionEvidence::read(client, overview, &cause.examples, Some(&cause.error)).await?;
        // The counts may reach further back than the examples. They give the start only to within one point of the chart.
        let latest_start = start.plus(span_since(start, overview.now()).interval());
        if let Some(version) = evidence.began_by(latest_start).suspect(client, overview).await? {
            let workers = overview.workers.iter().filter(|worker| worker.version == version.name).count();
            let predicate = if workers == 0 {
                "started".to_owned()
            } else {
                format!("started on {}", count(workers as u64, "worker"))
            };
            return Ok(Some(Change {
                at: version.since,
                subject: format!("version {}", version.name),
                predicate,
                is_version: true,
            }));
        }
    }

    // An action within the first interval of an incident is more likely a response.
    let actions = client.queue(&queue.name).audit(None, MAX_SCAN).await?.into_iter();
    let before = actions.filter(|entry| entry.at < start && start.since(entry.at) <= WINDOW);
    Ok(before.max_by_key(|entry| entry.at).map(|entry| Change {
        at: entry.at,
        subject: format!("the action “{}”", entry.action.as_str().replace('_', " ")),
        predicate: match entry.action {
            AuditAction::Pause | AuditAction::Resume | AuditAction::SetLimits => {
                format!("by {} ({})", entry.actor.name, entry.target)
            }
            // The target may be a filter with values that not every role can see.
            _ => format!("by {}", entry.actor.name),
        },
        is_version: false,
    }))
}

/// On which versions, and since when, some example tasks have had an error.
#[derive(Default)]
pub(super) struct VersionEvidence {
    /// The versions of the workers that had the error, as far as they are known.
    versions: BTreeSet<String>,
    /// The example that had the error first, and when the error began.
    first: Option<(Record, Timestamp)>,
}

impl VersionEvidence {
    /// Reads the attempts of the examples whose message has this pattern. Without a pattern, all failed attempts count.
    pub(super) async fn read(
        client: &Client,
        overview: &Overview,
        examples: &[TaskId],
        pattern: Option<&str>,
    ) -> Result<Self, StoreError> {
        let mut evidence = Self::default();
        // With only one version, there is nothing to compare.
        if overview.versions.len() < 2 {
            return Ok(evidence);
        }
        for task in records(client, examples).await? {
            for attempt in &task.attempts {
                if pattern.is_some_and(|pattern| pattern != ErrorGroup::pattern_of(&attempt.failure.message)) {
                    continue;
                }
                evidence.versions.extend(version_of(overview, attempt.worker.as_ref()).map(str::to_owned));
                if evidence.first.as_ref().is_none_or(|(_, began)| attempt.ended_at < *began) {
                    evidence.first = Some((task.clone(), attempt.ended_at));
                }
            }
        }
        Ok(evidence)
    }

    /// Adds the knowledge that the error began at this time or earlier.
    fn began_by(mut self, time: Timestamp) -> Self {
        if let Some((_, began)) = &mut self.first {
            *began = time.min(*began);
        }
        self
    }

    pub(super) fn versions(self) -> Vec<String> {
        self.versions.into_iter().collect()
    }

    /// Returns the version that probably introduced the error: the error has occurred on no other version, it began soon after
    /// that version replaced or joined another one, and the task had not been working on it.
    pub(super) async fn suspect<'a>(
        &self,
        client: &Client,
        overview: &'a Overview,
    ) -> Result<Option<&'a ProgramVersion>, StoreError> {
        let Some((task, began)) = &self.first else { return Ok(None) };
        if self.versions.len() != 1 {
            return Ok(None);
        }
        // A version that a rollback has restored is not new, so only its first start counts.
        let Some(index) = overview.versions.iter().position(|version| self.versions.contains(&version.name)) else {
            return Ok(None);
        };
        let version = &overview.versions[index];
        let older = &overview.versions[..index];
        // A canary's tasks soon succeed elsewhere, so no example reaches back to its start.
        let is_canary = overview
            .workers_of(task.id.queue())
            .any(|worker| older.iter().any(|old| old.name == worker.version) && worker.may_have_task(&task.task));
        let began_with_it = *began >= version.since && (is_canary || began.since(version.since) <= WINDOW);
        if older.is_empty() || !began_with_it {
            return Ok(None);
        }
        let has_worked = has_worked_for_a_minute(client, overview, version, task, *began).await?
            || has_task_worked(client, overview, version, task, *began).await?;
        Ok(if has_worked { None } else { Some(version) })
    }
}

/// Returns true if tasks with the name of `task` succeeded for a whole minute between a deployment and an instant, and no other
/// version can have run them. Unlike [`has_task_worked`], this does not need the records of the tasks.
async fn has_worked_for_a_minute(
    client: &Client,
    overview: &Overview,
    version: &ProgramVersion,
    task: &Record,
    before: Timestamp,
) -> Result<bool, StoreError> {
    let queue = task.id.queue();
    let minute = SeriesSpan::Hour.interval();
    if before.since(version.since) < minute || overview.workers_of(queue).any(|worker| worker.version != version.name) {
        return Ok(false);
    }
    let span = span_since(version.since, overview.now());
    let points = client.queue(queue).task_series(&task.task, span).await?;
    let mut between =
        points.iter().filter(|point| point.at >= version.since && point.at.plus(span.interval()) <= before);
    Ok(between.any(|point| {
        point.counts.succeeded > 0 && percent(point.counts.failures(), point.counts.attempts()) < MIN_FAILURE_PERCENT
    }))
}

/// Returns true if tasks with the name of `task` often succeeded on this version before an instant.
async fn has_task_worked(
    client: &Client,
    overview: &Overview,
    version: &ProgramVersion,
    task: &Record,
    before: Timestamp,
) -> Result<bool, StoreError> {
    let successes = client.queue(task.id.queue()).tasks().status(Status::Succeeded).task(&task.task);
    // The search passes all later successes, which are many in a busy queue. It gives up after a few thousand.
    let earlier =
        successes.finished_before(before).newest_first().max_scan(MAX_SCAN).page(None, 2 * MIN_SUCCESSES).await?;
    let ids: Vec<_> = earlier.tasks.into_iter().map(|task| task.id).collect();
    let earlier = records(client, &ids).await?;
    let on_version = earlier.iter().filter(|task| version_of(overview, task.worker.as_ref()) == Some(&version.name));
    Ok(on_version.count() >= MIN_SUCCESSES)
}

/// Returns the version of a worker, even if it has stopped since.
fn version_of<'a>(overview: &'a Overview, worker: Option<&WorkerId>) -> Option<&'a str> {
    let worker = worker?;
    if let Some(live) = overview.workers.iter().find(|live| live.id == *worker && !live.version.is_empty()) {
        return Some(&live.version);
    }
    overview
        .versions
        .iter()
        .rev()
        .map(|version| version.name.as_str())
        .find(|version| ids::is_of_version(worker, version))
}

async fn records(client: &Client, ids: &[TaskId]) -> Result<Vec<Record>, StoreError> {
    read_each(ids, |id| client.get(id)).await.into_iter().filter_map(Result::transpose).collect()
}
