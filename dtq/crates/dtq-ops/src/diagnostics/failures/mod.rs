//! What is failing now: the unfinished tasks whose last attempt failed, grouped by their error.
//!
//! Tasks are retried for hours, so an incident usually ends before it has made a dead letter. `sample.rs` reads the failing
//! tasks, `grouping.rs` sorts them, and this file finds out what they have in common. The Failures page, the `failures` command,
//! the findings in `findings.rs` and the `dtq_failing_tasks` metric all show that result.

pub(super) mod findings;
pub(super) mod grouping;
mod sample;

use std::cmp::Reverse;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, QueueName, Status, TaskId, TaskSummary, Timestamp};
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::admin::{ErrorGroup, TaskFilter};
use dtq_runtime::client::Client;
use grouping::Alike;
use sample::{RecentSuccesses, Sample, failed_at};

use super::change::VersionEvidence;
use super::incident::{EXAMPLES, MIN_FAILURES, by_frequency};
use super::recovery::MIN_QUIET;
use crate::common::overview::{CheckDepth, Overview, QueueState, read_each};
use crate::text::phrases::{count, list, number};
use crate::text::shell;

/// Finding the cause of an error takes several reads, so it is only done for this many errors of a queue.
const MAX_INVESTIGATED: usize = 5;

/// A busy service always has tasks that fail once and succeed seconds later. A first failure only counts towards a problem if
/// it delays its task for this long.
const LONG_BACKOFF: Duration = Duration::from_secs(60);

/// The errors of all queues.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// Problems first, then those that affect the most tasks.
    pub(crate) errors: Vec<OngoingError>,
    /// The queues whose tasks could not be listed.
    pub(crate) unreadable: Vec<(QueueName, StoreError)>,
}

/// The unfinished tasks of one queue whose last attempts failed with the same error.
#[derive(Debug, Clone)]
pub(crate) struct OngoingError {
    pub(crate) queue: QueueName,
    pub(crate) kind: ErrorKind,
    /// What the messages have in common. `None` for the tasks of one name whose messages all differ.
    pub(crate) pattern: Option<String>,
    /// The task that failed last.
    pub(crate) example: TaskId,
    /// The message of that task.
    pub(crate) message: String,
    /// The task names, the most frequent first.
    pub(crate) names: Vec<String>,
    /// The number of tasks.
    pub(crate) count: u64,
    /// How many of them are waiting for the end of their backoff.
    pub(crate) retrying: u64,
    /// The number of retrying tasks that [`Self::filter`] selects. It can exceed `retrying`, because a filter cannot exclude
    /// other patterns or groups.
    pub(crate) retryable: u64,
    /// True if the queue has tasks that were not read, so that all counts are lower bounds.
    pub(crate) is_partial: bool,
    /// When the last of the retries is due.
    pub(crate) last_due_at: Option<Timestamp>,
    /// The time of the latest failure, if it is known.
    pub(crate) last_failure_at: Option<Timestamp>,
    /// The group that all of the tasks are in.
    pub(crate) group: Option<String>,
    /// The versions on which some examples had this error.
    pub(crate) versions: Vec<String>,
    /// The version that probably introduced the error.
    pub(crate) suspected_version: Option<String>,
    /// A version before the suspected one, on which the task is known to have worked.
    last_good_version: Option<String>,
    /// True if an operator has set a concurrency limit for the name of the example.
    has_limit_override: bool,
    /// How many of the tasks are steps, whose workflows are waiting for them.
    pub(crate) steps: u64,
    /// The number of tasks that must run after these, because they have the same ordered group or unique key.
    pub(crate) tasks_behind: u64,
    pub(crate) state: ErrorState,
}

/// Whether an error needs attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum ErrorState {
    /// Many tasks are affected, and nothing shows that the cause is gone.
    Failing,
    /// The cause seems to be gone, but many tasks have not been retried yet.
    Recovering,
    /// An operator has paused the queue, the group or the task.
    Paused,
    /// Few tasks are affected, or they have failed once and are retried soon, or they are waiting for a rate limit.
    Minor,
}

/// The narrowest pause that stops all tasks with an error.
pub(crate) enum PauseScope<'a> {
    Group(&'a str),
    /// A task name, which is paused by setting its concurrency limit to 0.
    Task(&'a str),
    Queue,
}

impl Failures {
    /// Reads the failing tasks. Returns an error if the store does not reply.
    pub(crate) async fn read(client: &Client, overview: &Overview) -> Result<Self, StoreError> {
        let has_failures = |queue: &&QueueState| queue.failing_for.is_some() || queue.stats.retrying > 0;
        let queues: Vec<_> = overview.queues.iter().filter(has_failures).collect();
        let sample_size = match overview.depth {
            CheckDepth::Full => 10_000,
            CheckDepth::Light => (2000 / queues.len().max(1)).clamp(20, 1000),
        };

        let mut failures = Self::default();
        let results = read_each(&queues, |queue| errors_of(client, overview, queue, sample_size)).await;
        for (queue, result) in queues.iter().zip(results) {
            match result {
                Ok(errors) => failures.errors.extend(errors),
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => failures.unreadable.push((queue.name.clone(), error)),
            }
        }
        failures.errors.sort_by_key(|error| (error.state, Reverse(error.count + error.tasks_behind)));
        Ok(failures)
    }

    /// Returns the queues that are missing from the errors.
    pub(crate) fn unavailable(&self, overview: &Overview) -> Unavailable {
        let unreadable = self.unreadable.iter().map(|(queue, error)| (queue.as_str(), error));
        Unavailable(
            overview.missing().chain(unreadable).map(|(name, error)| (name.to_owned(), error.clone())).collect(),
        )
    }

    /// Returns true if a queue has failing tasks, and an operator has paused all of them.
    pub(super) fn are_all_paused(&self, queue: &QueueName) -> bool {
        let mut errors = self.in_queue(queue).peekable();
        errors.peek().is_some() && errors.all(|error| error.state == ErrorState::Paused)
    }

    pub(super) fn in_queue<'a>(&'a self, queue: &'a QueueName) -> impl Iterator<Item = &'a OngoingError> {
        self.errors.iter().filter(move |error| error.queue == *queue)
    }
}

async fn errors_of(
    client: &Client,
    overview: &Overview,
    queue: &QueueState,
    sample_size: usize,
) -> Result<Vec<OngoingError>, StoreError> {
    let sample = Sample::read(client, queue, sample_size, overview.now()).await?;
    let mut errors = Vec::new();
    let mut successes = RecentSuccesses::default();
    for (rank, same_error) in grouping::by_error(&sample.failing).into_iter().enumerate() {
        let is_investigated = rank < MAX_INVESTIGATED;
        if is_investigated {
            successes.read_for(client, queue, &same_error.tasks).await?;
        }
        // Computing patterns is slow, so `retryable` is counted among the tasks that are known to match.
        let matching =
            if same_error.pattern.is_some() { same_error.tasks.clone() } else { Vec::from_iter(&sample.failing) };
        for alike in same_error.split_by_group(queue, &sample, &successes.tasks) {
            let Some(mut error) = OngoingError::new(&alike, queue, &sample) else { continue };
            // The tasks that had this error, and succeeded on a retry.
            let mut recovered = Vec::from_iter(&successes.tasks);
            recovered.retain(|task| alike.matches(task) && error.covers(task));
            if is_investigated {
                error.find_versions(client, overview, &alike, &recovered).await?;
            }

            let mut filter = error.filter(&[Status::Retrying]);
            filter.error_pattern = None;
            error.retryable = matching.iter().filter(|task| filter.matches(task, overview.now())).count() as u64;
            error.state = if error.is_paused(queue) {
                ErrorState::Paused
            } else if !error.is_significant(&alike.tasks) {
                ErrorState::Minor
            } else if error.is_version_replaced(overview) || error.do_retries_succeed(overview, &recovered) {
                ErrorState::Recovering
            } else {
                ErrorState::Failing
            };
            errors.push(error);
        }
    }
    Ok(errors)
}

/// Returns some tasks that are spread over the incident, beginning with the one that has failed most often.
fn examples(mut tasks: Vec<&TaskSummary>) -> Vec<TaskId> {
    tasks.sort_by_key(|task| (Reverse(task.attempt), task.enqueued_at));
    tasks.iter().step_by(tasks.len().div_ceil(EXAMPLES).max(1)).map(|task| task.id.clone()).collect()
}

/// Returns true unless the task has failed only once and is retried soon.
fn is_stuck(task: &TaskSummary) -> bool {
    let has_long_backoff = match (failed_at(task), task.due_at) {
        (Some(failed), Some(due)) => due.since(failed) >= LONG_BACKOFF,
        _ => false,
    };
    // The number of the attempt goes up when the retry is due.
    let failures = if task.status == Status::Retrying { task.attempt } else { task.attempt.saturating_sub(1) };
    failures > 1 || has_long_backoff
}

impl OngoingError {
    /// Describes tasks as far as their summaries tell. Returns `None` if there are none.
    fn new(Alike { kind, pattern, tasks }: &Alike<'_>, queue: &QueueState, sample: &Sample) -> Option<Self> {
        let latest = tasks.iter().max_by_key(|task| failed_at(task))?;
        let retrying = tasks.iter().filter(|task| task.status == Status::Retrying);
        let names = by_frequency(tasks.iter().map(|task| &task.task));
        let limit = queue.limits.tasks.iter().find(|limit| limit.task == latest.task);
        Some(Self {
            queue: latest.id.queue().clone(),
            kind: *kind,
            pattern: pattern.clone(),
            example: latest.id.clone(),
            message: latest.last_failure.as_ref()?.message.clone(),
            names: names.into_iter().map(|(name, _)| name.clone()).collect(),
            count: tasks.len() as u64,
            retrying: retrying.clone().count() as u64,
            retryable: 0,
            is_partial: sample.is_partial,
            last_due_at: retrying.filter_map(|task| task.due_at).max(),
            last_failure_at: failed_at(latest),
            group: if tasks.iter().all(|task| task.group == latest.group) { latest.group.clone() } else { None },
            versions: Vec::new(),
            suspected_version: None,
            last_good_version: None,
            has_limit_override: limit.is_some_and(|limit| limit.concurrency_override.is_some()),
            steps: tasks.iter().filter(|task| task.is_step).count() as u64,
            tasks_behind: sample.count_behind(tasks),
            state: ErrorState::Minor,
        })
    }

    /// Returns true if a task has one of the names, and the group if there is one.
    fn covers(&self, task: &TaskSummary) -> bool {
        self.names.contains(&task.task) && (self.group.is_none() || self.group == task.group)
    }

    /// Finds out on which versions the error has occurred, and whether one of them is to blame.
    async fn find_versions(
        &mut self,
        client: &Client,
        overview: &Overview,
        alike: &Alike<'_>,
        recovered: &[&TaskSummary],
    ) -> Result<(), StoreError> {
        // Beside a good version, most tasks that failed on a bad one have already recovered.
        let affected = [&alike.tasks[..], recovered].concat();
        let is_frequent = affected.len() as u64 >= MIN_FAILURES;
        let evidence = VersionEvidence::read(client, overview, &examples(affected), self.pattern.as_deref()).await?;

        // An error of a single tenant may well begin during a deployment.
        if is_frequent
            && self.group.is_none()
            && let Some(suspect) = evidence.suspect(client, overview, &self.queue).await?
        {
            self.last_good_version = suspect.last_good.map(|version| version.name.clone());
            self.suspected_version = Some(suspect.version.name.clone());
        }
        self.versions = Vec::from_iter(evidence.versions);
        Ok(())
    }

    fn is_significant(&self, tasks: &[&TaskSummary]) -> bool {
        if self.kind == ErrorKind::RateLimited {
            return false;
        }
        if self.suspected_version.is_some() {
            return true;
        }
        // Postponements do not count as attempts.
        if self.kind.postpones() {
            return self.count >= MIN_FAILURES;
        }
        // A retry that is running will probably succeed, unless the task hangs or crashes its worker.
        let fails_slowly = matches!(self.kind, ErrorKind::Timeout | ErrorKind::WorkerLost);
        let counted = tasks.iter().filter(|task| fails_slowly || task.status != Status::Running);
        let stuck = counted.filter(|task| is_stuck(task)).count() as u64;
        stuck > 0 && stuck + self.tasks_behind >= MIN_FAILURES
    }

    fn is_paused(&self, queue: &QueueState) -> bool {
        queue.limits.paused.is_some()
            || self.group.as_ref().is_some_and(|group| queue.groups.is_paused(group))
            || self.names.iter().all(|name| queue.stopped_tasks().any(|limit| limit.task == *name))
    }

    /// Returns true if the queue has workers, and none of them runs the suspected version.
    fn is_version_replaced(&self, overview: &Overview) -> bool {
        let Some(version) = &self.suspected_version else { return false };
        let mut workers = overview.workers_of(&self.queue).peekable();
        workers.peek().is_some() && workers.all(|worker| worker.version != *version)
    }

    fn do_retries_succeed(&self, overview: &Overview, recovered: &[&TaskSummary]) -> bool {
        let Some(last_failure) = self.last_failure_at else { return false };
        overview.now().since(last_failure) >= MIN_QUIET
            && recovered.iter().any(|task| task.finished_at > Some(last_failure))
    }

    /// Returns the task name, if all tasks have the same.
    pub(crate) fn only_name(&self) -> Option<&str> {
        if let [name] = self.names.as_slice() { Some(name) } else { None }
    }

    pub(crate) fn pause_scope(&self) -> PauseScope<'_> {
        match (&self.group, self.only_name()) {
            (Some(group), _) => PauseScope::Group(group),
            // Resuming a task restores its declared limit, which would lose a limit that an operator has set.
            (None, Some(name)) if !self.has_limit_override => PauseScope::Task(name),
            (None, _) => PauseScope::Queue,
        }
    }

    /// Returns the filter for the tasks with this error and one of these statuses, including those that were not read.
    pub(crate) fn filter(&self, statuses: &[Status]) -> TaskFilter {
        let mut filter = TaskFilter::default();
        filter.queue.push(self.queue.clone());
        filter.status.extend(statuses);
        filter.error_kind = Some(self.kind);
        filter.error_pattern.clone_from(&self.pattern);
        filter.task = self.only_name().map(str::to_owned);
        filter.group.clone_from(&self.group);
        filter
    }

    /// Returns what a person must do before a retry can succeed.
    pub(crate) fn repair(&self) -> String {
        if let Some(version) = &self.last_good_version {
            format!("roll back to version {version} or deploy a fix")
        } else if self.suspected_version.is_some() {
            "roll back or deploy a fix".to_owned()
        } else if self.group.is_some() {
            "fix the data, credentials or endpoint of this group".to_owned()
        } else {
            "fix the cause".to_owned()
        }
    }

    /// Returns the command that ends the backoff of these tasks, without the name of the program.
    pub(crate) fn retry_command(&self) -> String {
        format!("run-now {}", shell::filter_flags(&self.filter(&[Status::Retrying])))
    }

    /// Returns a warning if a retry by the filter would also reach tasks with another cause.
    pub(crate) fn describe_excess(&self) -> Option<String> {
        match self.retryable.saturating_sub(self.retrying) {
            0 => None,
            others => Some(format!("also retries {} with another error or group", count(others, "task"))),
        }
    }

    /// Returns the command that pauses these tasks, without the name of the program.
    pub(crate) fn pause_command(&self) -> String {
        let name = &self.queue;
        match self.pause_scope() {
            PauseScope::Group(group) => format!("queue pause {name} {}", shell::flag("group", group)),
            PauseScope::Task(task) => {
                format!("queue limits {name} {}", shell::flag("task-concurrency", &format!("{task}=0")))
            }
            PauseScope::Queue => format!("queue pause {name}"),
        }
    }

    /// Returns the error on one line.
    pub(crate) fn describe_error(&self) -> String {
        match self.pattern.as_deref() {
            Some("") => self.kind.to_string(),
            Some(pattern) => pattern.to_owned(),
            None => format!("various errors, such as: {}", ErrorGroup::pattern_of(&self.message)),
        }
    }

    /// Formats `148 charge and refund tasks`, or `1,000+ charge tasks` for a lower bound.
    pub(crate) fn describe_tasks(&self) -> String {
        const MAX_NAMES: usize = 3;

        let mut names: Vec<_> = self.names.iter().take(MAX_NAMES).cloned().collect();
        if self.names.len() > MAX_NAMES {
            names.push("other".to_owned());
        }
        if self.is_partial {
            format!("{}+ {} tasks", number(self.count), list(&names))
        } else {
            count(self.count, &format!("{} task", list(&names)))
        }
    }

    /// Formats what the tasks have in common, such as `group "acme", on 1.7.4 and 1.8.0`. It may be empty.
    pub(crate) fn describe_shared(&self) -> String {
        let mut parts = Vec::new();
        if let Some(group) = &self.group {
            parts.push(format!("group {group:?}"));
        }
        match (&self.suspected_version, self.versions.as_slice()) {
            (Some(version), _) => parts.push(format!("only on the new version {version}")),
            (None, []) => {}
            (None, [version]) => parts.push(format!("on version {version}")),
            (None, versions) => parts.push(format!("on versions {}", list(versions))),
        }
        parts.join(", ")
    }

    /// Formats the work that cannot continue, such as `the workflows of 3 steps`. It may be empty.
    pub(crate) fn describe_blocked(&self) -> String {
        let mut parts = Vec::new();
        match self.steps {
            0 => {}
            1 => parts.push("1 workflow".to_owned()),
            // Several steps may belong to the same workflow.
            steps => parts.push(format!("the workflows of {}", count(steps, "step"))),
        }
        if self.tasks_behind > 0 {
            parts.push(format!("{} with the same ordered group or key", count(self.tasks_behind, "later task")));
        }
        list(&parts)
    }
}

impl ErrorState {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Recovering => "recovering",
            Self::Paused => "paused",
            Self::Minor => "minor",
        }
    }
}
