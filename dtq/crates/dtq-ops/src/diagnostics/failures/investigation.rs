//! Describes each error of a queue, looks for its cause, and decides whether it needs attention.

use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, Record, Status, StepKind, TaskId, TaskSummary, Timestamp};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::client::Client;
use dtq_runtime::workflow::attempt::QUICK_RETRIES;

use super::error::{CommonError, ErrorState, Selection};
use super::grouping::{Alike, by_error};
use super::sample::{MIN_FAILURES, RecentSuccesses, Sample, failed_at, latest_successes, names_of};
use super::series::{INTERVAL, TaskSeries};
use super::versions::Evidence;
use crate::common::groups::queued_in;
use crate::common::overview::{Overview, QueueState};

/// Finding the cause of an error takes several reads, so it is only done for this many ongoing errors of a queue, and
/// as many that have stopped.
const MAX_INVESTIGATED: usize = 5;

/// A busy service always has tasks that fail once and succeed seconds later. A first failure only counts towards a
/// problem if it delays its task for this long.
const LONG_BACKOFF: Duration = Duration::from_secs(60);

/// The number of failed attempts after which a single workflow is a problem. An outage of the store causes fewer.
const MAX_WORKFLOW_FAILURES: u32 = 3;

/// The attempt from which a single task that loses its worker is a problem. A deployment may kill it once.
const CRASH_LOOP_ATTEMPT: u32 = 3;

/// A service that refuses the same task for this long is a problem.
const LONG_RATE_LIMIT: Duration = Duration::from_secs(5 * 60);

/// A shorter time without failures does not show that an error is over.
const MIN_QUIET: Duration = Duration::from_secs(30);

/// An error that has left nothing to retry is over after this time without failures, even if no task has run since.
const LONG_QUIET: Duration = Duration::from_secs(5 * 60);

/// The search for the errors of one queue.
pub(super) struct Investigation<'a> {
    pub(super) client: &'a Client,
    pub(super) overview: &'a Overview,
    pub(super) queue: &'a QueueState,
    /// Dead letters from before this time are old.
    pub(super) horizon: Timestamp,
}

impl Investigation<'_> {
    pub(super) async fn recent_errors(&self, sample: &Sample) -> Result<Vec<CommonError>, StoreError> {
        let mut errors = Vec::new();
        let mut successes = RecentSuccesses::default();
        let (mut ongoing, mut stopped) = (0, 0);
        let is_new = |task: &&TaskSummary| failed_at(task).is_none_or(|at| self.overview.now().since(at) < LONG_QUIET);
        for same_error in by_error(&sample.tasks) {
            let rank = if same_error.tasks.iter().any(is_new) { &mut ongoing } else { &mut stopped };
            *rank += 1;
            let is_investigated = *rank <= MAX_INVESTIGATED;
            if is_investigated {
                successes.read_for(self.client, self.queue, &same_error.tasks).await?;
            }
            let candidates = candidates(&same_error, sample);
            for alike in same_error.split_by_group(self.queue, sample, &successes.tasks) {
                let Some(mut error) = self.describe(&alike, &candidates, sample) else { continue };
                if is_investigated {
                    self.find_cause(&mut error, &alike, &successes.tasks).await?;
                    error.unfinished_saga = self.unfinished_saga(&error).await?;
                }
                error.state = self.state(&error, &alike, &successes.tasks).await?;
                errors.push(error);
            }
        }
        Ok(errors)
    }

    pub(super) fn old_errors(&self, sample: &Sample) -> Vec<CommonError> {
        let errors = by_error(&sample.tasks);
        errors.iter().filter_map(|alike| self.describe(alike, &candidates(alike, sample), sample)).collect()
    }

    /// Describes tasks as far as their summaries tell. Returns `None` if there are none.
    fn describe(&self, alike: &Alike<'_>, candidates: &[&TaskSummary], sample: &Sample) -> Option<CommonError> {
        let Alike { kind, pattern, tasks } = alike;
        let latest = tasks.iter().max_by_key(|task| failed_at(task))?;
        let is_old = latest.finished_at.is_some_and(|at| at < self.horizon);
        let names = names_of(tasks);
        let group = if tasks.iter().all(|task| task.group == latest.group) { latest.group.clone() } else { None };

        let select = |status| {
            let mut filter = TaskFilter::default();
            filter.queue.push(self.queue.name.clone());
            filter.status.push(status);
            filter.error_kind = Some(*kind);
            filter.task = if names.len() == 1 { Some(latest.task.clone()) } else { None };
            filter.group.clone_from(&group);
            match status {
                Status::DeadLettered if is_old => filter.finished_before = Some(self.horizon.into()),
                Status::DeadLettered => filter.finished_since = Some(self.horizon.into()),
                _ => {}
            }
            let selected = candidates.iter().filter(|task| filter.matches(task, self.overview.now())).count() as u64;
            filter.error_pattern.clone_from(pattern);
            let own = tasks.iter().filter(|task| task.status == status);
            let latest = own.clone().max_by_key(|task| failed_at(task)).map(|task| task.id.clone());
            Selection { count: own.count() as u64, latest, filter, selected }
        };
        let count = |is_counted: fn(&TaskSummary) -> bool| tasks.iter().filter(|task| is_counted(task)).count() as u64;
        let unfinished: Vec<_> = tasks.iter().copied().filter(|task| !task.status.is_terminal()).collect();
        let retrying = tasks.iter().filter(|task| task.status == Status::Retrying);
        let limit = self.queue.limits.tasks.iter().find(|limit| limit.task == latest.task);
        let cooled_down = group.as_ref().filter(|_| *kind == ErrorKind::RateLimited);
        let queued = cooled_down.and_then(|group| queued_in(&self.queue.limits, group)).unwrap_or(0);
        Some(CommonError {
            queue: self.queue.name.clone(),
            kind: *kind,
            pattern: pattern.clone(),
            example: latest.id.clone(),
            message: latest.last_failure.as_ref()?.message.clone(),
            count: tasks.len() as u64,
            unfinished: unfinished.len() as u64,
            stuck: unfinished.iter().filter(|task| is_stuck(task, *kind)).count() as u64,
            retries: select(Status::Retrying),
            dead_letters: select(Status::DeadLettered),
            requeue_refusal: None,
            can_requeue: tasks.iter().any(|task| task.status == Status::DeadLettered),
            has_workflows: tasks.iter().any(|task| task.policy.workflow),
            unfinished_saga: None,
            names,
            group,
            steps: count(|task| task.is_step && !task.status.is_terminal()),
            failed_steps: count(|task| task.is_step && task.status.is_terminal()),
            tasks_behind: sample.count_behind(&unfinished) + queued.saturating_sub(unfinished.len() as u64),
            is_partial: sample.is_partial,
            first_failure_at: tasks.iter().filter_map(|task| failed_at(task)).min(),
            last_failure_at: failed_at(latest),
            last_due_at: retrying.filter_map(|task| task.due_at).max(),
            versions: Vec::new(),
            suspect: None,
            is_outage: false,
            is_handled: false,
            has_limit_override: limit.is_some_and(|limit| limit.concurrency_override.is_some()),
            state: if is_old { ErrorState::Old } else { ErrorState::Minor },
        })
    }

    /// Finds out when the error began, whether it is an outage, and whether a version is to blame.
    async fn find_cause(
        &self,
        error: &mut CommonError,
        alike: &Alike<'_>,
        successes: &[TaskSummary],
    ) -> Result<(), StoreError> {
        let Self { client, overview, queue, .. } = self;
        // Beside a good version, most tasks that failed on a bad one have already recovered.
        let mut affected = alike.tasks.clone();
        affected.extend(successes.iter().filter(|task| covers(error, task) && alike.matches(task)));
        let is_frequent = affected.len() as u64 >= MIN_FAILURES;
        let mut evidence = Evidence::read(client, overview, affected, error.pattern.as_deref()).await?;

        if is_frequent {
            let series = TaskSeries::read(client, &queue.name, &alike.tasks).await?;
            if let Some(outage) = series.last_outage() {
                // An outage begins and ends somewhere within an interval, which may itself look healthy.
                let around = outage.start.minus(INTERVAL)..outage.end.plus(INTERVAL);
                let during = alike.tasks.iter().filter_map(|task| task.status_since).filter(|at| around.contains(at));
                error.is_outage = during.count() as u64 >= MIN_FAILURES;
                // A sample of the newest dead letters does not reach back to the start.
                if error.is_outage && error.is_partial {
                    evidence.first_at = evidence.first_at.min(Some(outage.start.plus(INTERVAL)));
                }
            }
            // An error of a single tenant may well begin during a deployment.
            if error.group.is_none() {
                error.suspect = evidence.suspect(client, overview, &queue.name, &error.names[0], &series).await?;
            }
        }
        error.first_failure_at = error.first_failure_at.into_iter().chain(evidence.first_at).min();
        error.last_failure_at = error.last_failure_at.max(evidence.last_at);
        error.is_handled = error.failed_steps == error.count && evidence.is_handled(client).await?;
        error.versions = Vec::from_iter(evidence.versions);
        Ok(())
    }

    /// A saga reports a failed cleanup only when its other steps have ended, which can take as long as their retries.
    async fn unfinished_saga(&self, error: &CommonError) -> Result<Option<TaskId>, StoreError> {
        if error.failed_steps == 0 {
            return Ok(None);
        }
        let example = self.client.get(&error.example).await?;
        let cleanup = example.filter(|task| task.status == Status::Failed && task.step_kind == Some(StepKind::Cleanup));
        let Some(saga) = cleanup.and_then(|task| task.parent) else { return Ok(None) };
        // A requeue of the saga repeats the cleanup.
        let is_waiting = |saga: &Record| {
            !saga.status.is_terminal() && saga.requeued.is_none_or(|requeue| Some(requeue.at) < error.last_failure_at)
        };
        Ok(self.client.get(&saga).await?.filter(is_waiting).map(|saga| saga.id))
    }

    async fn state(
        &self,
        error: &CommonError,
        alike: &Alike<'_>,
        successes: &[TaskSummary],
    ) -> Result<ErrorState, StoreError> {
        if error.is_about_cleanups() {
            return Ok(ErrorState::Failing);
        }
        let is_significant = is_significant(error, &alike.tasks) || self.stays_rate_limited(alike);
        Ok(if self.is_paused(error) && (is_significant || error.unfinished > 0) {
            ErrorState::Paused
        } else if !is_significant {
            ErrorState::Minor
        } else if error.is_version_replaced(self.overview) || self.is_over(error, alike, successes).await? {
            ErrorState::Recovering
        } else {
            ErrorState::Failing
        })
    }

    /// The wait alone does not tell, because a task may have spent it in a backlog.
    fn stays_rate_limited(&self, alike: &Alike<'_>) -> bool {
        let since = alike.tasks.iter().filter_map(|task| task.status_since).min();
        let waited = since.map(|since| self.overview.now().since(since));
        alike.kind == ErrorKind::RateLimited && waited.min(self.queue.failing_for) >= Some(LONG_RATE_LIMIT)
    }

    fn is_paused(&self, error: &CommonError) -> bool {
        let queue = self.queue;
        queue.limits.paused.is_some()
            || error.group.as_ref().is_some_and(|group| queue.groups.is_paused(group))
            || error.names.iter().all(|name| queue.stopped_tasks().any(|limit| limit.task == *name))
    }

    /// Returns true if the error has stopped, and tasks have succeeded since. Silence alone may be a backoff.
    async fn is_over(
        &self,
        error: &CommonError,
        alike: &Alike<'_>,
        successes: &[TaskSummary],
    ) -> Result<bool, StoreError> {
        let Some(last_failure) = error.last_failure_at else { return Ok(false) };
        let quiet = self.overview.now().since(last_failure);
        if quiet < MIN_QUIET {
            return Ok(false);
        }
        if quiet >= LONG_QUIET && error.unfinished == 0 {
            return Ok(true);
        }

        let mut successes = successes.to_vec();
        // The successes of a small group are rarely among the latest of all groups.
        if let Some(group) = &error.group {
            successes = latest_successes(self.client, self.queue, &error.names[0], Some(group)).await?;
        }
        successes.retain(|task| covers(error, task) && task.finished_at > Some(last_failure));
        // An error that spared most calls may depend on their arguments, so only a retry can show that it is gone.
        let do_new_calls_count = error.is_outage || error.group.is_some();
        Ok(successes.iter().any(|task| alike.matches(task))
            || (do_new_calls_count && successes.len() as u64 >= MIN_FAILURES))
    }
}

/// Returns the tasks that a filter with the pattern of an error can select. Computing their patterns again would be
/// slow.
fn candidates<'a>(same_error: &Alike<'a>, sample: &'a Sample) -> Vec<&'a TaskSummary> {
    if same_error.pattern.is_some() { same_error.tasks.clone() } else { Vec::from_iter(&sample.tasks) }
}

/// Returns true if a task has one of the names of an error, and its group if it has one.
fn covers(error: &CommonError, task: &TaskSummary) -> bool {
    error.names.contains(&task.task) && (error.group.is_none() || error.group == task.group)
}

fn is_significant(error: &CommonError, tasks: &[&TaskSummary]) -> bool {
    let is_stuck_workflow = |task: &&TaskSummary| {
        task.policy.workflow && task.status == Status::Retrying && task.attempt >= MAX_WORKFLOW_FAILURES
    };
    match error.kind {
        ErrorKind::RateLimited => false,
        ErrorKind::Blocked => error.stuck > 0,
        // A workflow may expect an error, such as a declined card, but not one that a deployment has introduced.
        _ if error.is_handled => error.suspect.is_some(),
        ErrorKind::WorkerLost if tasks.iter().any(|task| task.attempt >= CRASH_LOOP_ATTEMPT) => true,
        _ if error.is_outage || error.suspect.is_some() || tasks.iter().any(is_stuck_workflow) => true,
        // Postponements do not count as attempts.
        kind if kind.postpones() => error.unfinished >= MIN_FAILURES,
        _ => error.stuck > 0 && error.stuck + error.tasks_behind >= MIN_FAILURES,
    }
}

/// Returns true unless an unfinished task will probably succeed soon. `kind` is that of its error.
fn is_stuck(task: &TaskSummary, kind: ErrorKind) -> bool {
    // During a deployment, the quick retries of a blocked workflow reach a suitable worker.
    if kind == ErrorKind::Blocked {
        return task.status == Status::Retrying && task.attempt > QUICK_RETRIES;
    }
    // A retry that is running will probably succeed, unless the task hangs or crashes its worker.
    if task.status == Status::Running && !matches!(kind, ErrorKind::Timeout | ErrorKind::WorkerLost) {
        return false;
    }
    let has_long_backoff = match (failed_at(task), task.due_at) {
        (Some(failed), Some(due)) => due.since(failed) >= LONG_BACKOFF,
        _ => false,
    };
    // The number of the attempt goes up when the retry is due.
    let failures = if task.status == Status::Retrying { task.attempt } else { task.attempt.saturating_sub(1) };
    failures > 1 || has_long_backoff
}
