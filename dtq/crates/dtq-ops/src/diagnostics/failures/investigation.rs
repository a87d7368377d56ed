//! Describes each error of a queue, looks for its cause, and decides whether it needs attention.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use dtq_core::internal::sorted_distinct;
use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, Record, ScheduleOrigin, Status, StepKind, TaskSummary, Timestamp};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::client::Client;

use super::error::{CommonError, ErrorState, Selection};
use super::grouping::{Alike, by_error, by_pattern};
use super::isolation::{self, FailingGroups};
use super::sample::{MIN_FAILURES, RecentSuccesses, Sample, failed_at, is_stuck, names_of};
use super::series::{INTERVAL, TaskSeries};
use super::versions::Evidence;
use crate::common::groups::queued_in;
use crate::common::overview::{Overview, QueueState};

/// The number of errors on the Failures page.
pub(crate) const MAX_SHOWN: usize = 30;

/// Finding the cause of an error takes several reads, so it is only done for this many ongoing errors of a queue, and
/// as many that have stopped.
const MAX_INVESTIGATED: usize = 5;

/// The successes of this many task names are read for an error.
const NAMES_PER_ERROR: usize = 2;

/// A single task that has been failing for this long is a problem.
const LONG_FAILURE: Duration = Duration::from_secs(30 * 60);

/// The attempt from which a single task that loses its worker is a problem. A deployment may kill it once.
const CRASH_LOOP_ATTEMPT: u32 = 3;

/// A step that fails this many times in a row fails for everyone, even if its workflows handle that.
const LONG_STREAK: usize = 10;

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

/// What the groups of a queue's failing tasks show.
#[derive(Default)]
struct Groups<'a> {
    /// The tasks of each group that is paused, or that fails while the others succeed.
    separate: BTreeMap<&'a str, Vec<&'a TaskSummary>>,
    /// The task names that succeed in most groups.
    healthy_names: HashSet<&'a str>,
}

impl Investigation<'_> {
    pub(super) async fn recent_errors(&self, sample: &Sample) -> Result<Vec<CommonError>, StoreError> {
        let mut successes = RecentSuccesses::default();
        let groups = self.compare_groups(sample, &mut successes).await?;
        let separate: HashSet<_> = groups.separate.values().flatten().map(|task| &task.id).collect();
        let common = by_error(sample.tasks.iter().filter(|task| !separate.contains(&task.id)));
        let of_groups = groups.separate.values().flat_map(|tasks| by_error(tasks.iter().copied()));

        let patterns = by_pattern(&sample.tasks);
        let mut errors = Vec::new();
        let (mut ongoing, mut stopped) = (0, 0);
        let is_new = |task: &&TaskSummary| failed_at(task).is_none_or(|at| self.overview.now().since(at) < LONG_QUIET);
        for alike in common.into_iter().chain(of_groups) {
            let Some(mut error) = self.describe(&alike, &patterns, sample) else { continue };
            let is_separate = separate.contains(&error.example);
            let rank = if alike.tasks.iter().any(is_new) { &mut ongoing } else { &mut stopped };
            *rank += 1;
            if *rank <= MAX_SHOWN {
                self.check_cleanup(&mut error).await?;
            }
            let others_succeed = error.names.iter().all(|name| groups.healthy_names.contains(&**name));
            if *rank <= MAX_INVESTIGATED && !is_separate {
                for name in error.names.iter().take(NAMES_PER_ERROR) {
                    let Some(task) = alike.tasks.iter().find(|task| task.task == *name) else { continue };
                    successes.like(self.client, task).await?;
                }
                self.find_cause(&mut error, &alike, &successes, others_succeed && !separate.is_empty()).await?;
            } else if alike.tasks.iter().any(|task| task.attempt > 1) {
                // A summary has only the time of the latest attempt.
                error.first_failure_at = None;
            }
            let is_isolated = others_succeed && error.group.is_some();
            error.state = self.state(&error, &alike, is_isolated, &successes).await?;
            errors.push(error);
        }
        Ok(errors)
    }

    async fn compare_groups<'a>(
        &self,
        sample: &'a Sample,
        successes: &mut RecentSuccesses,
    ) -> Result<Groups<'a>, StoreError> {
        let mut found = Groups::default();
        for (name, mut groups) in isolation::by_name(sample) {
            let persistent = groups.values().find(|group| group.is_persistent()).map(|group| group.tasks[0]);
            let paused = Vec::from_iter(groups.keys().filter(|group| self.queue.groups.is_paused(group)).copied());
            let mut separate = Vec::from_iter(paused.iter().filter_map(|group| groups.remove_entry(group)));
            if let Some(task) = persistent
                && let Some(isolated) = self.isolated(&groups, task, successes).await?
            {
                found.healthy_names.insert(name);
                separate.extend(isolated.iter().filter_map(|group| groups.remove_entry(group)));
            }
            for (group, failing) in separate {
                found.separate.entry(group).or_default().extend(failing.tasks);
            }
        }
        Ok(found)
    }

    /// Returns the groups that keep failing while the others succeed. `task` is one of their tasks.
    async fn isolated<'a>(
        &self,
        groups: &FailingGroups<'a>,
        task: &TaskSummary,
        successes: &mut RecentSuccesses,
    ) -> Result<Option<Vec<&'a str>>, StoreError> {
        Ok(match successes.like(self.client, task).await? {
            [] => isolation::by_counts(groups, &TaskSeries::read(self.client, &self.queue.name, &[task]).await?),
            successes => isolation::by_records(groups, successes),
        })
    }

    pub(super) fn old_errors(&self, sample: &Sample) -> Vec<CommonError> {
        let patterns = by_pattern(&sample.tasks);
        by_error(&sample.tasks).iter().filter_map(|alike| self.describe(alike, &patterns, sample)).collect()
    }

    /// Describes tasks as far as their summaries tell. Returns `None` if there are none. `patterns` has the whole
    /// sample, because computing them for each error would be slow.
    fn describe(&self, alike: &Alike<'_>, patterns: &[Alike<'_>], sample: &Sample) -> Option<CommonError> {
        let Alike { kind, pattern, tasks } = alike;
        let latest = tasks.iter().max_by_key(|task| failed_at(task))?;
        let is_owed = *kind == ErrorKind::Cleanup;
        let is_old = !is_owed && latest.finished_at.is_some_and(|at| at < self.horizon);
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
                Status::DeadLettered if !is_owed => filter.finished_since = Some(self.horizon.into()),
                _ => {}
            }
            let candidates = patterns.iter().filter(|other| pattern.is_none() || other.pattern == *pattern);
            let candidates = candidates.flat_map(|other| &other.tasks);
            let selected = candidates.filter(|task| filter.matches(task, self.overview.now())).count() as u64;
            filter.error_pattern.clone_from(pattern);
            let own = tasks.iter().filter(|task| task.status == status);
            let latest = own.clone().max_by_key(|task| failed_at(task)).map(|task| task.id.clone());
            Selection { count: own.count() as u64, latest, filter, selected }
        };
        let count = |is_counted: fn(&TaskSummary) -> bool| tasks.iter().filter(|task| is_counted(task)).count() as u64;
        let unfinished = count(|task| !task.status.is_terminal());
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
            unfinished,
            stuck: count(is_stuck),
            retries: select(Status::Retrying),
            dead_letters: select(Status::DeadLettered),
            requeue_refusal: None,
            can_requeue: tasks.iter().any(|task| task.status == Status::DeadLettered),
            has_workflows: tasks.iter().any(|task| task.policy.workflow),
            unfinished_saga: None,
            names,
            group,
            groups: sorted_distinct(tasks.iter().filter_map(|task| task.group.as_ref())).len() as u64,
            steps: count(|task| task.is_step && !task.status.is_terminal()),
            failed_steps: count(|task| task.is_step && task.status.is_terminal()),
            tasks_behind: sample.behind(tasks).len() as u64 + queued.saturating_sub(unfinished),
            is_partial: if is_owed { sample.has_more_sagas } else { sample.is_partial },
            first_failure_at: tasks.iter().filter_map(|task| failed_at(task)).min(),
            last_failure_at: failed_at(latest),
            last_due_at: retrying.filter_map(|task| task.due_at).max(),
            versions: Vec::new(),
            suspect: None,
            is_outage: false,
            has_outage_ended: false,
            is_handled: *kind == ErrorKind::Undone,
            is_cleanup: false,
            has_limit_override: limit.is_some_and(|limit| limit.concurrency_override.is_some()),
            state: if is_old { ErrorState::Old } else { ErrorState::Minor },
        })
    }

    /// Finds out when the error began, whether it is an outage, and whether a version is to blame. `has_isolated` is
    /// true if the task also fails in some isolated groups.
    async fn find_cause(
        &self,
        error: &mut CommonError,
        alike: &Alike<'_>,
        successes: &RecentSuccesses,
        has_isolated: bool,
    ) -> Result<(), StoreError> {
        let Self { client, overview, queue, .. } = self;
        // Beside a good version, most tasks that failed on a bad one have already recovered.
        let mut affected = alike.tasks.clone();
        affected.extend(error.successes(successes).into_iter().filter(|task| alike.matches(task)));
        let is_frequent = affected.len() as u64 >= MIN_FAILURES;
        let mut evidence = Evidence::read(client, overview, affected, error.pattern.as_deref()).await?;

        if is_frequent {
            let series = TaskSeries::read(client, &queue.name, &alike.tasks).await?;
            if let Some(outage) = series.last_outage() {
                // An outage begins and ends somewhere within an interval, which may itself look healthy.
                let around = outage.start.minus(INTERVAL)..outage.end.plus(INTERVAL);
                let during = alike.tasks.iter().filter_map(|task| task.status_since).filter(|at| around.contains(at));
                let during = during.count() as u64;
                // The retries of a few groups look like an outage in the series, so they must not be needed for one.
                error.is_outage = during >= MIN_FAILURES && (!has_isolated || series.is_broken_by(during, &outage));
                error.has_outage_ended = series.has_worked(outage.end..Timestamp::MAX);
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
        error.is_handled |= !error.is_cleanup && error.failed_steps > 0 && evidence.is_handled(client).await?;
        if overview.versions.len() > 1 {
            error.versions = Vec::from_iter(evidence.versions);
        }
        Ok(())
    }

    /// Finds out whether the example is a compensation or a final step. A saga reports a failed one only when its other
    /// steps have ended, which can take as long as their retries.
    async fn check_cleanup(&self, error: &mut CommonError) -> Result<(), StoreError> {
        if error.steps + error.failed_steps == 0 {
            return Ok(());
        }
        let cleanup = self.client.get(&error.example).await?.filter(|task| task.step_kind == Some(StepKind::Cleanup));
        error.is_cleanup = cleanup.is_some();
        let Some(saga) = cleanup.filter(|task| task.status == Status::Failed).and_then(|task| task.parent) else {
            return Ok(());
        };
        // A requeue of the saga repeats the cleanup.
        let is_waiting = |saga: &Record| {
            !saga.status.is_terminal() && saga.requeued.is_none_or(|requeue| Some(requeue.at) < error.last_failure_at)
        };
        error.unfinished_saga = self.client.get(&saga).await?.filter(is_waiting).map(|saga| saga.id);
        Ok(())
    }

    /// `is_isolated` is true if the tasks are in one group, and most other groups succeed.
    async fn state(
        &self,
        error: &CommonError,
        alike: &Alike<'_>,
        is_isolated: bool,
        successes: &RecentSuccesses,
    ) -> Result<ErrorState, StoreError> {
        let is_blocked = error.kind == ErrorKind::Blocked && error.stuck > 0;
        if error.is_about_cleanups() || is_blocked || error.kind.postpones() && error.unfinished > 0 {
            return Ok(ErrorState::Failing);
        }
        if self.is_paused(error) && (error.unfinished > 0 || error.count >= MIN_FAILURES && !error.is_handled) {
            return Ok(ErrorState::Paused);
        }
        if is_isolated && !error.is_cleanup && error.kind != ErrorKind::WorkerLost {
            let is_persistent = error.stuck > 0 || error.count + error.tasks_behind >= MIN_FAILURES;
            return Ok(if is_persistent { ErrorState::Isolated } else { ErrorState::Minor });
        }
        let is_significant = is_significant(error, &alike.tasks)
            || fails_for_everyone(error, &alike.tasks, successes)
            || self.stays_rate_limited(alike)
            || self.has_many_cooldowns(alike)
            || self.is_failed_schedule(alike)
            || self.has_lasted(alike).await?;
        Ok(if !is_significant {
            if error.is_handled { ErrorState::Handled } else { ErrorState::Minor }
        } else if error.is_version_replaced(self.overview) || self.is_over(error, alike, successes) {
            ErrorState::Recovering
        } else {
            ErrorState::Failing
        })
    }

    /// Returns true if the latest run of a declared schedule has become a dead letter. No caller would notice that.
    fn is_failed_schedule(&self, alike: &Alike<'_>) -> bool {
        let declared = self.queue.schedules.iter().filter(|info| info.schedule.origin == ScheduleOrigin::Code);
        let mut runs = declared.filter_map(|info| info.schedule.last_task_id.as_ref());
        runs.any(|run| alike.tasks.iter().any(|task| task.id == *run && task.status == Status::DeadLettered))
    }

    /// Returns true if the task with the most attempts has been failing for a long time.
    async fn has_lasted(&self, alike: &Alike<'_>) -> Result<bool, StoreError> {
        let is_long = |since| Some(self.overview.now().since(since)).min(self.queue.failing_for) >= Some(LONG_FAILURE);
        let old = alike.tasks.iter().filter(|task| is_stuck(task) && is_long(task.enqueued_at));
        let Some(task) = old.max_by_key(|task| task.attempt) else { return Ok(false) };
        // A record keeps only the latest attempts.
        let attempts = self.client.get(&task.id).await?.map(|task| task.attempts).unwrap_or_default();
        Ok(attempts.iter().rfind(|attempt| attempt.number == 1).is_none_or(|first| is_long(first.ended_at)))
    }

    /// The wait alone does not tell, because a task may have spent it in a backlog.
    fn stays_rate_limited(&self, alike: &Alike<'_>) -> bool {
        let since = alike.tasks.iter().filter_map(|task| task.status_since).min();
        let waited = since.map(|since| self.overview.now().since(since));
        alike.kind == ErrorKind::RateLimited && waited.min(self.queue.failing_for) >= Some(LONG_RATE_LIMIT)
    }

    /// Returns true if many groups have begun a long cooldown, as when all their circuit breakers open.
    fn has_many_cooldowns(&self, alike: &Alike<'_>) -> bool {
        let is_affected = |group: &str| alike.tasks.iter().any(|task| task.group.as_deref() == Some(group));
        let long = Some(self.overview.now().plus(LONG_RATE_LIMIT));
        let groups = self.queue.limits.tasks.iter().flat_map(|limit| &limit.busiest_groups);
        let cooling = groups.filter(|listed| listed.rate_limited_until >= long && is_affected(&listed.group));
        alike.kind == ErrorKind::RateLimited && cooling.count() as u64 >= MIN_FAILURES
    }

    fn is_paused(&self, error: &CommonError) -> bool {
        let queue = self.queue;
        queue.limits.paused.is_some()
            || error.group.as_ref().is_some_and(|group| queue.groups.is_paused(group))
            || error.names.iter().all(|name| queue.stopped_tasks().any(|limit| limit.task == *name))
    }

    /// Returns true if the error has stopped, and tasks have succeeded since. Silence alone may be a backoff.
    fn is_over(&self, error: &CommonError, alike: &Alike<'_>, successes: &RecentSuccesses) -> bool {
        let Some(last_failure) = error.last_failure_at else { return false };
        let quiet = self.overview.now().since(last_failure);
        // An error that is occasional again, such as a declined card, never stops.
        if error.has_outage_ended && error.stuck == 0 || quiet >= LONG_QUIET && error.unfinished == 0 {
            return true;
        }
        let later =
            Vec::from_iter(error.successes(successes).into_iter().filter(|task| task.finished_at > Some(last_failure)));
        // An error that spared most calls may depend on their arguments, so only a retry can show that it is gone.
        let do_new_calls_count = error.is_outage || error.group.is_some();
        quiet >= MIN_QUIET
            && (later.iter().any(|task| alike.matches(task))
                || do_new_calls_count && later.len() as u64 >= MIN_FAILURES)
    }
}

/// Returns true if a step no longer succeeds at all, as with an API key that has expired.
fn fails_for_everyone(error: &CommonError, tasks: &[&TaskSummary], successes: &RecentSuccesses) -> bool {
    let last_success = error.successes(successes).iter().filter_map(|task| task.finished_at).max();
    let streak = tasks.iter().filter(|task| task.finished_at > last_success).count();
    error.is_outage && error.failed_steps > 0 && error.kind != ErrorKind::Undone && streak >= LONG_STREAK
}

fn is_significant(error: &CommonError, tasks: &[&TaskSummary]) -> bool {
    let are_many_stuck = error.stuck > 0 && error.stuck + error.tasks_behind >= MIN_FAILURES;
    match error.kind {
        ErrorKind::RateLimited | ErrorKind::Blocked => false,
        ErrorKind::WorkerLost if tasks.iter().any(|task| task.attempt >= CRASH_LOOP_ATTEMPT) => true,
        // A workflow may expect an error, such as a declined card, but not an outage that a deployment has caused.
        _ if error.is_handled => are_many_stuck || error.is_outage && error.suspect.is_some(),
        _ => are_many_stuck || error.is_outage || error.suspect.is_some(),
    }
}
