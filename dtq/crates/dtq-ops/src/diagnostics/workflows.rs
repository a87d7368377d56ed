//! Workflows that cannot continue, and workflows that have failed because of a step.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{AttemptCounts, ErrorKind, QueueName, TaskId, TaskSummary, Timestamp};
use dtq_runtime::admin::ErrorGroup;
use dtq_runtime::client::Client;
use dtq_runtime::workflow::{HistoryEventState, StepError};

use super::incident::{Cause, MAX_SCAN, MIN_FAILURES, by_frequency};
use super::{Finding, Kind};
use crate::common::overview::{Overview, QueueState, read_each};
use crate::text::phrases::{count, count_are};

/// The number of failed attempts after which a workflow is reported. An outage of the store causes fewer.
const STUCK_AFTER: u32 = 3;

/// Older dead letters are not examined.
const MAX_AGE: Duration = Duration::from_secs(8 * 3600);

/// The number of errors for which the history of a workflow is read, in each queue.
const MAX_ERRORS: usize = 3;

/// How far a failure is followed through steps that are workflows.
const MAX_DEPTH: usize = 4;

/// Reports workflows that stay blocked.
pub(super) fn blocked(queue: &QueueState) -> Option<Finding> {
    let retrying = &queue.retrying_workflows;
    let TaskSummary { id, task, last_failure, .. } = retrying.blocked.first()?;
    let at_least = if retrying.is_partial { "At least " } else { "" };
    let headline =
        format!("{at_least}{} blocked in {}.", count_are(retrying.blocked.len() as u64, "workflow"), queue.name);
    let cause = Cause::new(last_failure.as_ref()?.message.clone(), task.clone(), id.clone());
    let finding = Finding::new(Kind::BlockedWorkflow, headline, "Workers keep retrying, and nothing is lost.");
    Some(Finding { cause: Some(cause), example: Some(id.clone()), ..finding })
}

/// Reports workflows with signals that no worker could read.
pub(super) async fn unreadable_signals(
    client: &Client,
    overview: &Overview,
    queue: &QueueState,
) -> Result<Option<Finding>, StoreError> {
    if queue.stats.unfinished() == 0 {
        return Ok(None);
    }
    let ids = client.store().with_unreadable_signals(&queue.name, overview.sample_size).await?;
    Ok(ids.first().map(|id| {
        let at_least = if ids.len() == overview.sample_size { "At least " } else { "" };
        let headline =
            format!("{at_least}{} in {} cannot read a signal.", count(ids.len() as u64, "workflow"), queue.name);
        let finding = Finding::new(
            Kind::UnreadableSignal,
            headline,
            "The signal is kept, and is offered to each new version. Deadlines keep running.",
        );
        Finding { example: Some(id.clone()), ..finding }
    }))
}

/// Reports the sagas among the latest dead letters that may have left an effect behind.
pub(super) async fn unfinished_sagas(
    client: &Client,
    overview: &Overview,
    queue: &QueueState,
) -> Result<Option<Finding>, StoreError> {
    if queue.stats.dead_letters == 0 {
        return Ok(None);
    }
    let mut letters = client.queue(&queue.name).dead_letters().newest_first().list(overview.sample_size).await?;
    let at_least = if letters.len() == overview.sample_size { "At least " } else { "" };
    letters.retain(|letter| letter.last_failure.as_ref().is_some_and(|failure| failure.kind == ErrorKind::Cleanup));
    Ok(letters.first().map(|latest| {
        let headline =
            format!("{at_least}{} in {} could not clean up.", count(letters.len() as u64, "saga"), queue.name);
        let detail = "A compensation or a final step has failed, or the effect of a step is in doubt.";
        Finding { example: Some(latest.id.clone()), ..Finding::new(Kind::UnfinishedSaga, headline, detail) }
    }))
}

/// Reports workflows whose attempts fail again and again for another reason.
pub(super) fn stuck(queue: &QueueState) -> Option<Finding> {
    let stuck: Vec<_> = queue.retrying_workflows.failing.iter().filter(|task| task.attempt >= STUCK_AFTER).collect();
    let TaskSummary { id, task, last_failure, .. } = stuck.first()?;
    let headline = format!("{} in {} cannot continue.", count(stuck.len() as u64, "workflow"), queue.name);
    let error = last_failure.as_ref().map_or("", |failure| &failure.message);
    Some(Finding::new(Kind::StuckWorkflow, headline, format!("For example, {task} ({id}): {error}")))
}

/// Dead letters of one workflow function, some of which have failed because of the same step.
///
/// A failed step is not a dead letter, and its record may have expired. Its error is found in the history of its workflow.
#[derive(Debug, Clone)]
pub(crate) struct FailedWorkflows {
    pub(crate) queue: QueueName,
    pub(crate) task: String,
    /// They have failed at this time or later.
    pub(crate) since: Timestamp,
    /// When they failed, newest first.
    failed_at: Vec<Timestamp>,
    /// True if there may be more than were read.
    pub(crate) is_partial: bool,
    /// The latest one with this step's error.
    latest: TaskId,
    step: StepError,
}

impl FailedWorkflows {
    /// Returns the largest set of workflows that have failed since `from` because of a step in `queue`.
    pub(super) fn because_of(all: &[Self], queue: &QueueName, step: Option<&str>, from: Timestamp) -> Option<Self> {
        let is_cause = |error: &StepError| {
            error.id.as_ref().is_some_and(|id| id.queue() == queue) && step.is_none_or(|step| step == error.task)
        };
        let candidates = all.iter().filter(|workflows| is_cause(&workflows.step));
        let recent = candidates.filter_map(|workflows| workflows.failed_since(from));
        recent.min_by_key(|workflows| Reverse(workflows.count()))
    }

    fn failed_since(&self, from: Timestamp) -> Option<Self> {
        let failed_at: Vec<_> = self.failed_at.iter().copied().filter(|at| *at >= from).collect();
        if failed_at.is_empty() {
            return None;
        }
        // Unread dead letters are older than all that were read, so they matter only if the sample does not reach back to `from`.
        let is_partial = self.is_partial && self.failed_at.last().is_some_and(|oldest| *oldest >= from);
        Some(Self { since: from, failed_at, is_partial, ..self.clone() })
    }

    pub(crate) fn count(&self) -> u64 {
        self.failed_at.len() as u64
    }

    pub(super) fn requeue_command(&self, program: &str) -> String {
        let Self { queue, task, since, .. } = self;
        format!("{program} dlq requeue --queue {queue} --task {task} --finished-since {since}")
    }

    /// Formats `12 workflows in orders have failed.`.
    pub(super) fn summary(&self) -> String {
        let at_least = if self.is_partial { "At least " } else { "" };
        let have = if self.count() == 1 { "has" } else { "have" };
        format!("{at_least}{} in {} {have} failed.", count(self.count(), "workflow"), self.queue)
    }

    pub(super) fn cause(&self) -> Cause {
        let tasks = format!("the {} step of {}", self.step.task, self.task);
        Cause::new(ErrorGroup::pattern_of(&self.step.message), tasks, self.latest.clone())
    }
}

/// Returns the workflows that have recently failed because of a step. Reads nothing unless steps may be failing.
pub(super) async fn failed(client: &Client, overview: &Overview) -> Result<Vec<FailedWorkflows>, StoreError> {
    let last_hour = |queue: &QueueState| queue.minutes.iter().map(|point| &point.counts).sum::<AttemptCounts>();
    // `stats.failed` counts failures without a dead letter, as for steps. The `failed` of a series also counts dead letters.
    if !overview.queues.iter().any(|queue| queue.stats.failed > 0 && last_hour(queue).failures() >= MIN_FAILURES) {
        return Ok(Vec::new());
    }

    let queues = overview.queues.iter().filter(|queue| queue.stats.dead_letters > 0 && last_hour(queue).failed > 0);
    let queues: Vec<_> = queues.map(|queue| &queue.name).collect();
    let mut found = Vec::new();
    for workflows in read_each(&queues, |queue| failed_in(client, queue, overview.now())).await {
        match workflows {
            Ok(workflows) => found.extend(workflows),
            Err(error) if error.is_transient() => return Err(error),
            // The checks of that queue report its damaged data.
            Err(_) => {}
        }
    }
    Ok(found)
}

async fn failed_in(client: &Client, queue: &QueueName, now: Timestamp) -> Result<Vec<FailedWorkflows>, StoreError> {
    let letters = client.queue(queue).dead_letters().newest_first().list(MAX_SCAN).await?;
    let is_partial = letters.len() == MAX_SCAN;
    let mut failed_at = BTreeMap::<_, Vec<_>>::new();
    let mut latest = BTreeMap::new();
    let mut errors = Vec::new();
    for letter in letters.iter().filter(|letter| letter.is_workflow) {
        let (Some(at), Some(failure)) = (letter.finished_at, &letter.last_failure) else { continue };
        if now.since(at) <= MAX_AGE {
            let error = (&letter.task, ErrorGroup::pattern_of(&failure.message));
            failed_at.entry(&letter.task).or_default().push(at);
            latest.entry(error.clone()).or_insert(&letter.id);
            errors.push(error);
        }
    }

    let mut found = Vec::new();
    for (error, _) in by_frequency(errors).into_iter().take(MAX_ERRORS) {
        let task = error.0;
        let latest = latest[&error];
        found.extend(failed_step(client, latest).await?.map(|step| FailedWorkflows {
            queue: queue.clone(),
            task: task.clone(),
            since: now.minus(MAX_AGE),
            failed_at: failed_at[task].clone(),
            is_partial,
            latest: latest.clone(),
            step,
        }));
    }
    Ok(found)
}

/// Returns the error of the last step that has failed. If that step is a workflow, returns the error of its own step.
async fn failed_step(client: &Client, workflow: &TaskId) -> Result<Option<StepError>, StoreError> {
    let mut found = None;
    let mut next = Some(workflow.clone());
    for _ in 0..MAX_DEPTH {
        let Some(id) = next else { break };
        let events = client.history(&id).await?.events;
        let step = events.into_iter().rfind(|event| {
            event.kind.is_step() && matches!(event.state, HistoryEventState::Failed | HistoryEventState::InDoubt)
        });
        let Some(error) = step.and_then(|step| step.error) else { break };
        next = error.id.clone();
        found = Some(error);
    }
    Ok(found)
}
