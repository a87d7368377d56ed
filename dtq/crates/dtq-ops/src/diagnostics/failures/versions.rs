//! Finds out when an error began, on which versions it has occurred, and whether one of them introduced it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use dtq_core::internal::ids;
use dtq_core::store::StoreError;
use dtq_core::types::{ProgramVersion, QueueName, Record, Status, TaskId, TaskSummary, Timestamp, WorkerId};
use dtq_runtime::admin::error_pattern::pattern_of;
use dtq_runtime::client::Client;
use dtq_runtime::workflow::HistoryEventState;

use super::sample::{MAX_SCAN, failed_at};
use super::series::TaskSeries;
use crate::common::overview::{Overview, read_each};

/// The number of tasks whose records are read for one error, besides the latest one.
const EXAMPLES: usize = 8;

/// How long after its start a version can be blamed for a new error.
const WINDOW: Duration = Duration::from_secs(15 * 60);

/// How many successes before the first failure show that a version has worked. A bug may affect only some arguments.
const MIN_SUCCESSES: usize = 10;

/// When, and on which versions, some example tasks have had an error.
pub(super) struct Evidence {
    /// The versions of the workers that had the error, as far as they are known.
    pub(super) versions: BTreeSet<String>,
    /// The workflows of the examples that are steps.
    workflows: Vec<TaskId>,
    pub(super) first_at: Option<Timestamp>,
    pub(super) last_at: Option<Timestamp>,
}

/// The version that probably introduced an error.
#[derive(Debug, Clone)]
pub(crate) struct Suspect {
    pub(crate) version: ProgramVersion,
    /// An older version on which the task often succeeded before the error began.
    pub(super) last_good: Option<String>,
}

impl Evidence {
    /// Reads the attempts of a few tasks whose message has this pattern. Without a pattern, all failed attempts count.
    pub(super) async fn read(
        client: &Client,
        overview: &Overview,
        tasks: Vec<&TaskSummary>,
        pattern: Option<&str>,
    ) -> Result<Self, StoreError> {
        let records = records(client, &examples(tasks)).await?;
        let mut attempts: Vec<_> = records.iter().flat_map(|task| &task.attempts).collect();
        if let Some(pattern) = pattern {
            attempts.retain(|attempt| pattern == pattern_of(&attempt.failure.message));
        }
        // Any version may end a workflow whose step has failed. The error of that step names the right one.
        let is_passed_on = is_caused_by_step(client, &records).await;
        let versions = attempts.iter().filter_map(|attempt| version_of(overview, attempt.worker.as_ref()));
        Ok(Self {
            versions: if is_passed_on { BTreeSet::new() } else { versions.map(str::to_owned).collect() },
            workflows: records.iter().filter_map(|task| task.parent.clone()).collect(),
            first_at: attempts.iter().map(|attempt| attempt.ended_at).min(),
            last_at: attempts.iter().map(|attempt| attempt.ended_at).max(),
        })
    }

    /// Returns true if the examples are steps, and none of their workflows has simply failed. A saga that could not
    /// clean up has an error of its own.
    pub(super) async fn is_handled(&self, client: &Client) -> Result<bool, StoreError> {
        let has_failed = |workflow: &Record| {
            matches!(workflow.status, Status::Failed | Status::DeadLettered)
                && !workflow.last_failure().is_some_and(|failure| failure.kind.ends_saga())
        };
        Ok(!self.workflows.is_empty() && !records(client, &self.workflows).await?.iter().any(has_failed))
    }

    /// Returns the version that probably introduced the error: the error has occurred on no other version, it began
    /// soon after that version replaced or joined another one, and the task had not been working on it.
    pub(super) async fn suspect(
        &self,
        client: &Client,
        overview: &Overview,
        queue: &QueueName,
        task: &str,
        series: &TaskSeries,
    ) -> Result<Option<Suspect>, StoreError> {
        // A version that a rollback has restored is not new, so only its first start counts.
        let index = overview.versions.iter().position(|version| self.versions.contains(&version.name));
        let (Some(index), Some(began), 1) = (index, self.first_at, self.versions.len()) else { return Ok(None) };
        let version = &overview.versions[index];
        let older = &overview.versions[..index];
        // A canary's tasks soon succeed elsewhere, so no example reaches back to its start.
        let is_canary = overview
            .workers_of(queue)
            .any(|worker| older.iter().any(|old| old.name == worker.version) && worker.may_have_task(task));
        let began_with_it = began >= version.since && (is_canary || began.since(version.since) <= WINDOW);
        // The series does not tell versions apart, but it outlasts the records of the successes.
        let is_only_version = overview.workers_of(queue).all(|worker| worker.version == version.name);
        if older.is_empty() || !began_with_it || (is_only_version && series.has_worked(version.since..began)) {
            return Ok(None);
        }

        let successes = successes_before(client, queue, task, began).await?;
        let has_worked_on = |name: &str| {
            let on_version = successes.iter().filter(|task| version_of(overview, task.worker.as_ref()) == Some(name));
            on_version.count() >= MIN_SUCCESSES
        };
        if has_worked_on(&version.name) {
            return Ok(None);
        }
        let last_good = older.iter().rfind(|old| has_worked_on(&old.name)).map(|old| old.name.clone());
        Ok(Some(Suspect { version: version.clone(), last_good }))
    }
}

/// Returns true if the examples are workflows that have failed after one of their steps did. It reads one history.
async fn is_caused_by_step(client: &Client, examples: &[Record]) -> bool {
    let is_failed_workflow =
        |task: &Record| task.policy.workflow && matches!(task.status, Status::Failed | Status::DeadLettered);
    let Some(workflow) = examples.first().filter(|_| examples.iter().all(is_failed_workflow)) else { return false };
    let history = client.history_showing(&workflow.id, &|_| Vec::new()).await.unwrap_or_default();
    history.steps().any(|step| step.state == HistoryEventState::Failed)
}

/// Returns some tasks that are spread over the incident. They include the one that has failed most often, and the
/// latest.
fn examples(mut tasks: Vec<&TaskSummary>) -> Vec<TaskId> {
    tasks.sort_by_key(|task| (Reverse(task.attempt), task.enqueued_at));
    let spread = tasks.iter().step_by(tasks.len().div_ceil(EXAMPLES).max(1));
    let latest = tasks.iter().max_by_key(|task| failed_at(task));
    spread.chain(latest).map(|task| task.id.clone()).collect()
}

/// Returns the last successes of a task name before an instant.
async fn successes_before(
    client: &Client,
    queue: &QueueName,
    task: &str,
    at: Timestamp,
) -> Result<Vec<Record>, StoreError> {
    let successes = client.queue(queue).tasks().status(Status::Succeeded).task(task).newest_first();
    // The search passes all later successes, which are many in a busy queue.
    let earlier = successes.finished_before(at).max_scan(2 * MAX_SCAN).page(None, 2 * MIN_SUCCESSES).await?;
    let ids: Vec<_> = earlier.tasks.into_iter().map(|task| task.id).collect();
    records(client, &ids).await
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
