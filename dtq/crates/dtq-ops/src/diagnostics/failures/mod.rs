//! What is failing now: the unfinished tasks whose last attempt failed, grouped by their error.
//!
//! Tasks are retried for hours, so an incident usually ends before it has made a dead letter. `sample.rs` reads the failing
//! tasks, and this file finds out what those with the same error have in common. The Failures page, the `failures` command,
//! the findings in `findings.rs` and the `dtq_failing_tasks` metric all show that result.

pub(super) mod findings;
mod sample;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, Limit, QueueName, Status, TaskId, TaskSummary, Timestamp};
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::admin::{ErrorGroup, TaskFilter};
use dtq_runtime::client::Client;
use sample::Sample;

use super::change::VersionEvidence;
use super::incident::{EXAMPLES, MIN_FAILURES, by_frequency, shared_group};
use super::recovery::has_recovered;
use crate::common::overview::{CheckDepth, Overview, QueueState, read_each};
use crate::text::phrases::{count, list, number};
use crate::text::shell;

/// Finding the versions of an error takes several reads, so it is only done for this many errors of a queue.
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
    /// True if the queue has tasks that were not read, so that all counts are lower bounds.
    pub(crate) is_partial: bool,
    /// When the last of the retries is due.
    pub(crate) last_due_at: Option<Timestamp>,
    /// The time of the latest failure, if it is known.
    pub(crate) last_failure_at: Option<Timestamp>,
    /// The group that nearly all of the tasks are in.
    pub(crate) group: Option<String>,
    /// The versions on which some examples had this error.
    pub(crate) versions: Vec<String>,
    /// The version that has probably brought the error.
    pub(crate) suspected_version: Option<String>,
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

    fn in_queue<'a>(&'a self, queue: &'a QueueName) -> impl Iterator<Item = &'a OngoingError> {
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
    for (rank, alike) in group_by_error(&sample.failing).into_iter().enumerate() {
        let Some(mut error) = OngoingError::new(&alike, &sample) else { continue };
        if rank < MAX_INVESTIGATED {
            let evidence = VersionEvidence::read(client, overview, &alike.examples(), alike.pattern.as_deref()).await?;
            // An error of one tenant may well begin during a deployment.
            if error.group.is_none() && error.count >= MIN_FAILURES {
                let suspect = evidence.suspect(client, overview).await?;
                error.suspected_version = suspect.map(|version| version.name.clone());
            }
            error.versions = evidence.versions();
        }
        error.state = if error.is_paused(queue) {
            ErrorState::Paused
        } else if !error.is_significant(&alike.tasks) {
            ErrorState::Minor
        } else if error.is_cause_gone(client, overview, queue).await? {
            ErrorState::Recovering
        } else {
            ErrorState::Failing
        };
        errors.push(error);
    }
    Ok(errors)
}

/// Tasks whose errors are alike.
struct Alike<'a> {
    kind: ErrorKind,
    pattern: Option<String>,
    tasks: Vec<&'a TaskSummary>,
}

impl Alike<'_> {
    /// Returns some tasks that are spread over the incident, beginning with the one that has failed most often.
    fn examples(&self) -> Vec<TaskId> {
        let mut tasks = self.tasks.clone();
        tasks.sort_by_key(|task| (Reverse(task.attempt), task.enqueued_at));
        tasks.iter().step_by(tasks.len().div_ceil(EXAMPLES).max(1)).map(|task| task.id.clone()).collect()
    }
}

/// Groups tasks by the kind and the pattern of their error. Returns the largest group first.
fn group_by_error(tasks: &[TaskSummary]) -> Vec<Alike<'_>> {
    let mut by_pattern = BTreeMap::new();
    for task in tasks {
        let Some(failure) = &task.last_failure else { continue };
        let pattern = ErrorGroup::pattern_of(&failure.message);
        let entry = by_pattern.entry((failure.kind.as_str(), pattern.clone()));
        entry.or_insert(Alike { kind: failure.kind, pattern: Some(pattern), tasks: Vec::new() }).tasks.push(task);
    }

    // A message that quotes its argument, such as an email address, gives each task its own pattern. So if a task name has
    // many rare patterns, they count as one error.
    let mut groups = Vec::new();
    let mut rare_by_name = BTreeMap::<_, Vec<_>>::new();
    for alike in by_pattern.into_values() {
        let name = &alike.tasks[0].task;
        let is_rare = (alike.tasks.len() as u64) < MIN_FAILURES;
        if is_rare && alike.tasks.iter().all(|task| task.task == *name) {
            rare_by_name.entry((name, alike.kind.as_str())).or_default().push(alike);
        } else {
            groups.push(alike);
        }
    }
    for rare in rare_by_name.into_values() {
        if (rare.len() as u64) < MIN_FAILURES {
            groups.extend(rare);
        } else {
            let kind = rare[0].kind;
            groups.push(Alike { kind, pattern: None, tasks: rare.into_iter().flat_map(|alike| alike.tasks).collect() });
        }
    }
    groups.sort_by_key(|alike| Reverse(alike.tasks.len()));
    groups
}

/// Returns when a task failed. That is only known until its retry is due.
fn failed_at(task: &TaskSummary) -> Option<Timestamp> {
    if matches!(task.status, Status::Retrying | Status::Delayed) { task.status_since } else { None }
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
    fn new(Alike { kind, pattern, tasks }: &Alike<'_>, sample: &Sample) -> Option<Self> {
        let latest = tasks.iter().max_by_key(|task| failed_at(task))?;
        let retrying = tasks.iter().filter(|task| task.status == Status::Retrying);
        let names = by_frequency(tasks.iter().map(|task| &task.task));
        Some(Self {
            queue: latest.id.queue().clone(),
            kind: *kind,
            pattern: pattern.clone(),
            example: latest.id.clone(),
            message: latest.last_failure.as_ref()?.message.clone(),
            names: names.into_iter().map(|(name, _)| name.clone()).collect(),
            count: tasks.len() as u64,
            retrying: retrying.clone().count() as u64,
            is_partial: sample.is_partial,
            last_due_at: retrying.filter_map(|task| task.due_at).max(),
            last_failure_at: failed_at(latest),
            group: shared_group(tasks.iter().copied()),
            versions: Vec::new(),
            suspected_version: None,
            steps: tasks.iter().filter(|task| task.is_step).count() as u64,
            tasks_behind: sample.count_behind(tasks),
            state: ErrorState::Minor,
        })
    }

    fn is_significant(&self, tasks: &[&TaskSummary]) -> bool {
        if self.kind == ErrorKind::RateLimited {
            return false;
        }
        // Beside a good version, the retries of a bad one soon succeed. Postponements do not count as attempts.
        if self.suspected_version.is_some() || self.kind.postpones() {
            return self.count >= MIN_FAILURES;
        }
        let stuck = tasks.iter().filter(|task| is_stuck(task)).count() as u64;
        stuck > 0 && stuck + self.tasks_behind >= MIN_FAILURES
    }

    fn is_paused(&self, queue: &QueueState) -> bool {
        let stopped = queue.limits.tasks.iter().filter(|limit| limit.concurrency() == Limit::AtMost(0));
        let stopped_names: BTreeSet<_> = stopped.map(|limit| &limit.task).collect();
        queue.limits.paused.is_some()
            || self.group.as_ref().is_some_and(|group| queue.groups.is_paused(group))
            || self.names.iter().all(|name| stopped_names.contains(name))
    }

    /// Returns true if the suspected version has been replaced, or if retries of these tasks succeed again.
    async fn is_cause_gone(
        &self,
        client: &Client,
        overview: &Overview,
        queue: &QueueState,
    ) -> Result<bool, StoreError> {
        if let Some(version) = &self.suspected_version {
            let mut workers = overview.workers_of(&queue.name).peekable();
            if workers.peek().is_some() && workers.all(|worker| worker.version != *version) {
                return Ok(true);
            }
        }
        // Attempts are counted by task name, and the successes of other groups say nothing about this one.
        if self.group.is_some() {
            return Ok(false);
        }
        let (_, by_name) = queue.task_counts(client).await?;
        let succeeds_again =
            |name| by_name.get(name).is_some_and(|counts| has_recovered(counts, queue, overview.now()));
        Ok(self.names.iter().all(succeeds_again))
    }

    /// Returns the task name, if all tasks have the same.
    pub(crate) fn only_name(&self) -> Option<&str> {
        if let [name] = self.names.as_slice() { Some(name) } else { None }
    }

    pub(crate) fn pause_scope(&self, queue: &QueueState) -> PauseScope<'_> {
        if let Some(group) = &self.group {
            return PauseScope::Group(group);
        }
        // Resuming a task restores its declared limit, which would lose a limit that an operator has set.
        if let Some(name) = self.only_name()
            && !queue.limits.tasks.iter().any(|limit| limit.task == name && limit.concurrency_override.is_some())
        {
            return PauseScope::Task(name);
        }
        PauseScope::Queue
    }

    /// Returns the filter for the tasks with this error and one of these statuses, including those that were not read.
    pub(crate) fn filter(&self, statuses: &[Status]) -> TaskFilter {
        let mut filter = TaskFilter::default();
        filter.queue.push(self.queue.clone());
        filter.status.extend(statuses);
        filter.error_kind = Some(self.kind);
        match &self.pattern {
            Some(pattern) => filter.error_pattern = Some(pattern.clone()),
            None => filter.task = self.only_name().map(str::to_owned),
        }
        filter
    }

    /// Returns what a person must do before a retry can succeed.
    pub(crate) fn repair(&self) -> String {
        if let Some(version) = &self.suspected_version {
            format!("roll back version {version} or deploy a fix")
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

    /// Returns the command that pauses these tasks, without the name of the program.
    pub(crate) fn pause_command(&self, queue: &QueueState) -> String {
        let name = &queue.name;
        match self.pause_scope(queue) {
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
