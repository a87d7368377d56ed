//! Finds the deployment or the manual action with which an incident began.

use std::collections::BTreeSet;
use std::time::Duration;

use dtq_core::internal::ids;
use dtq_core::store::StoreError;
use dtq_core::types::{AuditAction, ProgramVersion, QueueName, Record, Status, TaskId, Timestamp, WorkerId};
use dtq_runtime::admin::ErrorGroup;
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
        let mut evidence = VersionEvidence::read(client, overview, &cause.examples, Some(&cause.error)).await?;
        // The counts may reach further back than the examples. They give the start only to within one point of the chart.
        evidence.began = evidence.began.min(start.plus(span_since(start, overview.now()).interval()));
        if let Some(Suspect { version, .. }) = evidence.suspect(client, overview, &queue.name).await? {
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
pub(super) struct VersionEvidence {
    /// The versions of the workers that had the error, as far as they are known.
    pub(super) versions: BTreeSet<String>,
    /// The name of the example that had the error first.
    task: String,
    began: Timestamp,
}

/// The version that probably introduced an error.
pub(super) struct Suspect<'a> {
    pub(super) version: &'a ProgramVersion,
    /// An older version on which the task often succeeded before the error began.
    pub(super) last_good: Option<&'a ProgramVersion>,
}

impl VersionEvidence {
    /// Reads the attempts of the examples whose message has this pattern. Without a pattern, all failed attempts count.
    pub(super) async fn read(
        client: &Client,
        overview: &Overview,
        examples: &[TaskId],
        pattern: Option<&str>,
    ) -> Result<Self, StoreError> {
        let mut evidence = Self { versions: BTreeSet::new(), task: String::new(), began: Timestamp::MAX };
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
                if attempt.ended_at < evidence.began {
                    evidence.task.clone_from(&task.task);
                    evidence.began = attempt.ended_at;
                }
            }
        }
        Ok(evidence)
    }

    /// Returns the version that probably introduced the error: the error has occurred on no other version, it began soon after
    /// that version replaced or joined another one, and the task had not been working on it.
    pub(super) async fn suspect<'a>(
        &self,
        client: &Client,
        overview: &'a Overview,
        queue: &QueueName,
    ) -> Result<Option<Suspect<'a>>, StoreError> {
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
            .workers_of(queue)
            .any(|worker| older.iter().any(|old| old.name == worker.version) && worker.may_have_task(&self.task));
        let began_with_it = self.began >= version.since && (is_canary || self.began.since(version.since) <= WINDOW);
        if older.is_empty() || !began_with_it || self.has_worked_for_a_while(client, overview, queue, version).await? {
            return Ok(None);
        }
        let successes = self.earlier_successes(client, queue).await?;
        let has_worked_on = |name: &str| {
            let on_version = successes.iter().filter(|task| version_of(overview, task.worker.as_ref()) == Some(name));
            on_version.count() >= MIN_SUCCESSES
        };
        let last_good = older.iter().rfind(|old| has_worked_on(&old.name));
        Ok(if has_worked_on(&version.name) { None } else { Some(Suspect { version, last_good }) })
    }

    /// Returns true if the task succeeded for a whole interval of its series between a deployment and the error, and no other
    /// version can have run it. Unlike [`Self::earlier_successes`], this does not need the records of the tasks.
    async fn has_worked_for_a_while(
        &self,
        client: &Client,
        overview: &Overview,
        queue: &QueueName,
        version: &ProgramVersion,
    ) -> Result<bool, StoreError> {
        let has_other_version = overview.workers_of(queue).any(|worker| worker.version != version.name);
        let span = span_since(version.since, overview.now()).of_tasks();
        if has_other_version || self.began.since(version.since) < span.interval() {
            return Ok(false);
        }
        let points = client.queue(queue).task_series(&self.task, span).await?;
        let mut between =
            points.iter().filter(|point| point.at >= version.since && point.at.plus(span.interval()) <= self.began);
        Ok(between.any(|point| {
            point.counts.succeeded > 0
                && percent(point.counts.failures(), point.counts.attempts()) < MIN_FAILURE_PERCENT
        }))
    }

    /// Returns the last successes of the task before the error began.
    async fn earlier_successes(&self, client: &Client, queue: &QueueName) -> Result<Vec<Record>, StoreError> {
        let successes = client.queue(queue).tasks().status(Status::Succeeded).task(&self.task).newest_first();
        // The search passes all later successes, which are many in a busy queue. It gives up after a few thousand.
        let earlier = successes.finished_before(self.began).max_scan(MAX_SCAN).page(None, 2 * MIN_SUCCESSES).await?;
        let ids: Vec<_> = earlier.tasks.into_iter().map(|task| task.id).collect();
        records(client, &ids).await
    }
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
