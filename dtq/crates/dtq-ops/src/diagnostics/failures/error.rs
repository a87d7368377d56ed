//! An error that several tasks have in common, and how the front ends describe it and act on its tasks.

use std::cmp::Reverse;

use dtq_core::named_enum;
use dtq_core::types::{ErrorKind, QueueName, TaskId, Timestamp};
use dtq_runtime::admin::TaskFilter;

use super::history::Outage;
use crate::text::phrases::{ago, count, group_name, list, minute, number};
use crate::text::shell;

/// The tasks of one queue whose last attempts failed with the same error.
#[derive(Debug, Clone)]
pub(crate) struct CommonError {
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
    /// The group that all of the tasks are in.
    pub(crate) group: Option<String>,
    /// The number of their groups.
    pub(super) groups: u64,
    /// The number of tasks.
    pub(crate) count: u64,
    /// How many of them will run again.
    pub(crate) unfinished: u64,
    /// How many of those have failed repeatedly, or have a long backoff.
    pub(crate) stuck: u64,
    /// Those that are waiting for the end of their backoff.
    pub(crate) retries: Selection,
    pub(crate) dead_letters: Selection,
    /// Why a plain requeue does not apply to a workflow among the dead letters.
    pub(crate) requeue_refusal: Option<String>,
    /// True if a plain requeue applies to some of the dead letters.
    pub(crate) can_requeue: bool,
    /// The workflow of the example, if that is a failed compensation or final step, and the workflow has not ended.
    pub(crate) unfinished_saga: Option<TaskId>,
    /// How many of the tasks are unfinished steps, whose workflows are waiting for them.
    pub(crate) steps: u64,
    /// How many of the tasks are steps that have failed permanently.
    pub(crate) failed_steps: u64,
    /// The number of tasks that must run after these, because they have the same ordered or rate-limited group, or
    /// unique key.
    pub(crate) tasks_behind: u64,
    /// True if the queue has tasks that were not read, so that all counts are lower bounds.
    pub(crate) is_partial: bool,
    /// The time of the earliest known failure.
    pub(crate) first_failure_at: Option<Timestamp>,
    /// The time of the latest known failure.
    pub(crate) last_failure_at: Option<Timestamp>,
    /// When the last of the retries is due.
    pub(crate) last_due_at: Option<Timestamp>,
    /// The versions that have had this error lately. Empty if only one version is known.
    pub(crate) versions: Vec<String>,
    /// The latest time in which the error was far more frequent than usual.
    pub(super) outage: Option<Outage>,
    /// True if one of the tasks needs a person, however many others succeed.
    pub(super) is_stranded: bool,
    /// True if the tasks are sagas that were undone, or steps whose workflows have not failed or were undone.
    pub(super) is_handled: bool,
    /// True if the example is a compensation or a final step.
    pub(super) is_cleanup: bool,
    /// True if an operator has set a concurrency limit for the name of the example.
    pub(super) has_limit_override: bool,
    pub(super) has_workflows: bool,
    pub(crate) state: ErrorState,
}

/// The tasks with an error that one action applies to.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    /// The number of tasks.
    pub(crate) count: u64,
    /// The one that failed last.
    #[cfg_attr(not(feature = "web"), expect(dead_code))]
    pub(crate) latest: Option<TaskId>,
    /// Selects these tasks, and also those that were not read.
    pub(crate) filter: TaskFilter,
    /// The number of tasks that the filter selects. It can exceed `count`, because a filter cannot exclude other
    /// patterns or groups.
    pub(crate) selected: u64,
}

named_enum!(
    /// Whether an error needs attention.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
    #[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
    #[serde(rename_all = "lowercase")]
    pub(crate) enum ErrorState {
        /// The error is far more frequent than usual, or a task needs a person, and nothing shows that the cause is
        /// gone.
        Failing = "failing",
        /// The cause seems to be gone, but tasks have not been retried or requeued yet.
        Recovering = "recovering",
        /// An operator has paused the queue, the group or the task.
        Paused = "paused",
        /// The tasks are in one of a few groups that fail while the others succeed.
        Isolated = "isolated",
        /// Workflows have handled the error, or were undone.
        Handled = "handled",
        /// The error is about as frequent as usual, or its tasks have just met a rate limit.
        Minor = "minor",
        /// The tasks have been dead letters for more than eight hours.
        Old = "old",
    }

    pub(crate) const fn as_str(self) -> &'static str;
);

/// The narrowest pause that stops all tasks with an error.
pub(crate) enum PauseScope<'a> {
    Group(&'a str),
    /// A task name, which is paused by setting its concurrency limit to 0.
    Task(&'a str),
    Queue,
}

impl CommonError {
    /// Returns a key that sorts the most urgent error first.
    pub(crate) fn urgency(&self) -> (bool, ErrorState, bool, Reverse<u64>) {
        (!self.is_about_cleanups(), self.state, self.outage.is_none(), Reverse(self.count + self.tasks_behind))
    }

    /// Returns true if a pause would save attempts.
    pub(crate) fn may_need_pause(&self) -> bool {
        matches!(self.state, ErrorState::Failing | ErrorState::Isolated)
            && !self.is_about_cleanups()
            && !self.kind.postpones()
            && !matches!(self.kind, ErrorKind::RateLimited | ErrorKind::Blocked)
    }

    /// Returns true if a person must act: to fix the cause, or to requeue the dead letters that it has left.
    #[cfg(feature = "web")]
    pub(crate) fn is_problem(&self) -> bool {
        self.state == ErrorState::Failing || self.state == ErrorState::Recovering && self.can_requeue
    }

    /// Returns true if sagas owe something because of this error.
    pub(super) fn is_about_cleanups(&self) -> bool {
        self.kind == ErrorKind::Cleanup || self.unfinished_saga.is_some()
    }

    /// Returns true if its dead letters are sagas that owe nothing, so that they can be discarded.
    pub(crate) fn is_undone(&self) -> bool {
        self.dead_letters.count > 0 && self.kind == ErrorKind::Undone
    }

    /// Returns true if no requeue of all its dead letters is possible or needed.
    pub(crate) fn ends_with_discard(&self) -> bool {
        self.is_undone() || self.dead_letters.count > 0 && self.kind == ErrorKind::Refused
    }

    /// Returns true if the error is more than a healthy service has. A workflow may expect an error, such as a declined
    /// card, but not one that a deployment has caused, that keeps its steps waiting, or that every step has.
    pub(in crate::diagnostics) fn is_incident(&self) -> bool {
        let is_unexpected = |outage: &Outage| {
            outage.suspect.is_some() || self.stuck > 0 || outage.is_total && self.kind != ErrorKind::Undone
        };
        let is_outage = self.outage.as_ref().is_some_and(|outage| !self.is_handled || is_unexpected(outage));
        // During a deployment, the quick retries of a blocked workflow reach a suitable worker.
        self.is_stranded || is_outage && self.kind != ErrorKind::Blocked
    }

    /// Returns true if later attempts have done better, or the suspected version has been replaced.
    pub(in crate::diagnostics) fn is_over(&self) -> bool {
        self.outage.as_ref().is_some_and(|outage| outage.is_over)
    }

    /// Returns the version that probably introduced the error.
    pub(crate) fn suspected_version(&self) -> Option<&str> {
        Some(&self.outage.as_ref()?.suspect.as_ref()?.name)
    }

    /// Returns the task name, if all tasks have the same.
    pub(crate) fn only_name(&self) -> Option<&str> {
        if let [name] = self.names.as_slice() { Some(name) } else { None }
    }

    pub(crate) fn pause_scope(&self) -> PauseScope<'_> {
        match (&self.group, self.only_name()) {
            // No limit stops a workflow that has started.
            _ if self.has_workflows => PauseScope::Queue,
            (Some(group), _) => PauseScope::Group(group),
            // Resuming a task restores its declared limit, which would lose a limit that an operator has set.
            (None, Some(name)) if !self.has_limit_override => PauseScope::Task(name),
            (None, _) => PauseScope::Queue,
        }
    }

    /// Returns the filter for the tasks with this error, whatever their status.
    #[cfg(feature = "web")]
    pub(crate) fn filter(&self) -> TaskFilter {
        use dtq_core::types::Status;

        let mut filter = self.retries.filter.clone();
        // Tasks that have succeeded since keep their last error.
        filter.status = [&Status::UNFINISHED[..], &[Status::DeadLettered, Status::Failed]].concat();
        filter
    }

    /// Returns what a person must do before the tasks can succeed.
    pub(crate) fn repair(&self) -> String {
        self.specific_repair().unwrap_or_else(|| "fix the cause".to_owned())
    }

    /// Returns the repair if something is known about the cause.
    pub(crate) fn specific_repair(&self) -> Option<String> {
        Some(match self.outage.as_ref().filter(|outage| outage.suspect.is_some()) {
            _ if self.kind == ErrorKind::RateLimited => "restore the service or raise its quota".into(),
            Some(Outage { last_good: Some(version), .. }) => format!("roll back to version {version} or deploy a fix"),
            Some(_) => "roll back or deploy a fix".into(),
            None if self.group.is_some() => "fix the data, credentials or endpoint of this group".into(),
            None => return None,
        })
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

    /// Formats `charge and refund`.
    pub(crate) fn describe_names(&self) -> String {
        const MAX_NAMES: usize = 3;

        let mut names: Vec<_> = self.names.iter().take(MAX_NAMES).cloned().collect();
        if self.names.len() > MAX_NAMES {
            names.push("others".to_owned());
        }
        list(&names)
    }

    /// Returns what is known about the tasks, apart from their queue and their error.
    pub(crate) fn facts(&self, now: Timestamp) -> Vec<(&'static str, String)> {
        let tasks = |tasks| (tasks > 0).then(|| number(tasks) + if self.is_partial { "+" } else { "" });
        let version = match self.outage.as_ref().and_then(|outage| outage.suspect.as_ref()) {
            Some(version) if self.versions.len() <= 1 => {
                Some(format!("only {}, since {}", version.name, minute(version.since, now)))
            }
            _ => (!self.versions.is_empty()).then(|| list(&self.versions)),
        };
        let facts = [
            ("Task", Some(self.describe_names())),
            ("Group", self.group.as_deref().map(group_name)),
            ("Groups", tasks(self.groups).filter(|_| self.groups > 1)),
            ("Version", version),
            ("To be retried", tasks(self.unfinished)),
            ("Dead letters", tasks(self.dead_letters.count)),
            ("Failed", tasks(self.count - self.unfinished - self.dead_letters.count)),
            ("Tasks behind them", tasks(self.tasks_behind)),
            ("Awaited steps", tasks(self.steps)),
            ("Saga", self.unfinished_saga.as_ref().map(TaskId::to_string)),
            ("First seen", self.first_failure_at.map(|at| minute(at, now))),
            ("Last seen", self.last_failure_at.map(|at| ago(at, now))),
            ("Last retry due", self.last_due_at.map(|at| minute(at, now))),
            ("Cannot requeue", self.requeue_refusal.clone().filter(|_| !self.is_undone())),
        ];
        facts.into_iter().filter_map(|(label, value)| Some((label, value?))).collect()
    }
}

impl Selection {
    /// Returns a command for these tasks, such as `run-now`, with the flags of the filter.
    pub(crate) fn command(&self, name: &str) -> String {
        format!("{name} {}", shell::filter_flags(&self.filter))
    }

    /// Returns a warning if the filter also selects tasks with another cause.
    pub(crate) fn describe_excess(&self) -> Option<String> {
        match self.selected.saturating_sub(self.count) {
            0 => None,
            others => Some(format!("also applies to {} with another error or group", count(others, "task"))),
        }
    }
}
