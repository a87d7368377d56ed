//! New options for a task in the backlog.

use std::fmt;
use std::time::Duration;

use crate::types::{Delay, Policy, Priority, Status, TaskSummary, Timestamp, attempt_limit};

/// The valid options of a [`TaskAction::Change`](super::TaskAction::Change).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckedChanges {
    /// The new priority.
    pub priority: Option<Priority>,
    /// The new due time. With [`Delay::None`], the task keeps its own.
    pub due: Delay,
    /// The new attempt limit, which may be [`UNLIMITED_ATTEMPTS`](crate::types::UNLIMITED_ATTEMPTS).
    pub max_attempts: Option<u32>,
    /// The new crash limit.
    pub max_crashes: Option<u32>,
    /// The least time to live. It counts from the same instant as the old one.
    pub ttl: Option<Duration>,
    /// The least retention.
    pub retention: Option<Duration>,
    /// True to make the task a dead letter if it fails permanently.
    pub dead_letter: bool,
}

impl CheckedChanges {
    /// Returns the policy of a task after the change.
    pub fn apply_to(&self, old: Policy) -> Policy {
        Policy {
            max_attempts: self.max_attempts.map_or(old.max_attempts, attempt_limit),
            max_crashes: self.max_crashes.unwrap_or(old.max_crashes),
            ttl: old.ttl.map(|ttl| ttl.max(self.ttl.unwrap_or_default())),
            retention: old.retention.max(self.retention.unwrap_or_default()),
            dead_letter: old.dead_letter || self.dead_letter,
            ..old
        }
    }

    /// Returns the new due time of a task that is changed at `now`.
    pub fn due_at(&self, now: Timestamp) -> Option<Timestamp> {
        self.due.instant().or(self.due.duration().map(|delay| now.plus(delay)))
    }

    /// Returns true if a task already has these options. A delay counts as applied if it began between `since` and
    /// `now`.
    pub fn are_in_effect(&self, task: &TaskSummary, since: Timestamp, now: Timestamp) -> bool {
        let has_due_time = match self.due {
            Delay::None => true,
            Delay::At(at) if at > now => task.due_at == Some(at),
            Delay::After(delay) if !delay.is_zero() => {
                let changed_since = task.status_since.is_some_and(|at| at >= since);
                changed_since && task.due_at.is_some_and(|due| (since..=now).contains(&due.minus(delay)))
            }
            // The new due time is not in the future.
            _ => matches!(task.status, Status::Queued | Status::Waiting),
        };
        let has_priority = self.priority.is_none_or(|priority| priority == task.priority);
        has_due_time && has_priority && self.apply_to(task.policy) == task.policy
    }
}

/// Formats the options for the audit log, such as `priority 2, delay 10m`.
impl fmt::Display for CheckedChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let options = [
            self.priority.map(|priority| format!("priority {priority}")),
            self.due.duration().map(|delay| format!("delay {}", humantime::format_duration(delay))),
            self.due.instant().map(|instant| format!("at {instant}")),
            self.max_attempts.map(|attempts| match attempt_limit(attempts) {
                Some(limit) => format!("max_attempts {limit}"),
                None => "max_attempts unlimited".to_owned(),
            }),
            self.max_crashes.map(|crashes| format!("max_crashes {crashes}")),
            self.ttl.map(|ttl| format!("ttl {}", humantime::format_duration(ttl))),
            self.retention.map(|retention| format!("retention {}", humantime::format_duration(retention))),
            self.dead_letter.then(|| "dead_letter true".to_owned()),
        ];
        f.write_str(&Vec::from_iter(options.into_iter().flatten()).join(", "))
    }
}

/// Why a task in the backlog was not changed. `Display` gives the reason and the remedy.
// The stores check these in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChangeRefusal {
    /// It is a workflow that has started, so only its retention and `dead_letter` can change.
    StartedWorkflow,
    /// It has lost its worker, and is about to run again.
    Reclaimed,
    /// It is a workflow, which has no limit on attempts or crashes.
    WorkflowAttempts,
    /// The new limit would leave it no attempt.
    NoAttemptLeft,
    /// It is in an ordered group, and so cannot get a due time.
    Ordered,
    /// It is a step, so its error goes to its workflow instead of making it a dead letter.
    StepDeadLetter,
    /// Its time to live would end before the new due time.
    WouldExpire,
}

impl fmt::Display for ChangeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::StartedWorkflow => {
                "it is a workflow that has started; only the tasks of its queued steps can be changed"
            }
            Self::Reclaimed => "it has lost its worker, and runs again before other tasks; to stop it, cancel it",
            Self::WorkflowAttempts => "a workflow has no limit on attempts or crashes; set one on its steps instead",
            Self::NoAttemptLeft => "it has already used that many attempts; allow more, or cancel it",
            Self::Ordered => {
                "its due time would hold up its whole ordered group; pause the group instead, or use run-now to skip a \
                 backoff"
            }
            Self::StepDeadLetter => "it is a step, which never becomes a dead letter; leave out that option",
            Self::WouldExpire => "its time to live would end first; choose an earlier time, or a longer ttl",
        })
    }
}
