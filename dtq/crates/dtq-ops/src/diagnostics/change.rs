//! Finds the deployment or the manual action with which an incident began.

use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{AuditAction, ProgramVersion, Record, SeriesSpan, Status, TaskId, Timestamp, WorkerId};
use dtq_runtime::admin::ErrorGroup;
use dtq_runtime::client::Client;

use super::incident::{Cause, MAX_SCAN, span_since};
use crate::common::overview::{Overview, QueueState, read_each};
use crate::text::phrases::{count, duration};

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

/// Returns the version that has brought an error, or else the last manual action before an incident.
pub(super) async fn find(
    client: &Client,
    overview: &Overview,
    queue: &QueueState,
    start: Timestamp,
    cause: Option<&Cause>,
) -> Result<Option<Change>, StoreError> {
    if let Some((version, cause)) = deployment_at(overview, start).zip(cause)
        && !has_worked(overview, queue, version, start)
        && let Some((task, at)) = first_failure_on(client, overview, version, cause).await?
        && !has_task_worked(client, overview, version, &task, at).await?
    {
        let workers = overview.workers.iter().filter(|worker| worker.version == version.name).count();
        let predicate = format!("started on {}", count(workers as u64, "worker"));
        return Ok(Some(Change {
            at: version.since,
            subject: format!("version {}", version.name),
            predicate,
            is_version: true,
        }));
    }

    // An action within the first step of an incident is more likely a response.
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

/// Returns the version that followed another one shortly before an incident, whose start is rounded down to a step of its span.
fn deployment_at(overview: &Overview, start: Timestamp) -> Option<&ProgramVersion> {
    let latest_start = start.plus(span_since(start, overview.now()).step());
    let mut earlier = overview.versions.iter().rev().filter(|version| version.since < latest_start);
    earlier
        .next()
        .filter(|version| start.since(version.since) <= WINDOW && earlier.any(|other| other.name != version.name))
}

/// Returns true if tasks succeeded for a whole minute between a deployment and an incident, and no other version can have run them.
fn has_worked(overview: &Overview, queue: &QueueState, version: &ProgramVersion, start: Timestamp) -> bool {
    let mut workers = overview.workers.iter().filter(|worker| worker.queues.contains(&queue.name));
    let mut between = queue.minutes.iter().filter(|point| (version.since..start).contains(&point.at));
    // Without the counts of those minutes, the version gets the benefit of the doubt.
    let is_unknown = span_since(version.since, overview.now()) != SeriesSpan::Hour && version.since < start;
    workers.all(|worker| worker.version == version.name)
        && (is_unknown || between.any(|point| point.counts.succeeded > 0))
}

/// Returns the example that failed first, and when. Returns `None` unless the examples had their error on a worker with this version,
/// and neither on another version nor before it started.
async fn first_failure_on(
    client: &Client,
    overview: &Overview,
    version: &ProgramVersion,
    cause: &Cause,
) -> Result<Option<(Record, Timestamp)>, StoreError> {
    let examples = records(client, &cause.examples).await?;
    let failures: Vec<_> = examples
        .iter()
        .flat_map(|task| task.attempts.iter().map(move |attempt| (task, attempt)))
        .filter(|(_, attempt)| ErrorGroup::pattern_of(&attempt.failure.message) == cause.error)
        .collect();
    let on_version: Vec<_> =
        failures.iter().filter_map(|(_, attempt)| has_version(overview, attempt.worker.as_ref(), version)).collect();
    let first = failures.iter().map(|&(task, attempt)| (task, attempt.ended_at)).min_by_key(|&(_, at)| at);
    let is_only_on_version = !on_version.is_empty() && !on_version.contains(&false);
    Ok(first.filter(|&(_, at)| is_only_on_version && at >= version.since).map(|(task, at)| (task.clone(), at)))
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
    let earlier = successes.finished_before(before).newest_first().page(None, 2 * MIN_SUCCESSES).await?;
    let ids: Vec<_> = earlier.tasks.into_iter().map(|task| task.id).collect();
    let earlier = records(client, &ids).await?;
    Ok(earlier.iter().filter(|task| has_version(overview, task.worker.as_ref(), version) == Some(true)).count()
        >= MIN_SUCCESSES)
}

/// Returns `None` for a worker that is gone.
fn has_version(overview: &Overview, worker: Option<&WorkerId>, version: &ProgramVersion) -> Option<bool> {
    overview.workers.iter().find(|live| worker == Some(&live.id)).map(|live| live.version == version.name)
}

async fn records(client: &Client, ids: &[TaskId]) -> Result<Vec<Record>, StoreError> {
    read_each(ids, |id| client.get(id)).await.into_iter().filter_map(Result::transpose).collect()
}
