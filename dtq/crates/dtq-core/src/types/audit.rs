//! The audit log: administrative actions, by whom they were done, and why.

use std::fmt;

use super::name::QueueName;
use super::record::cut;
use super::timestamp::Timestamp;
use super::{TaskId, buildable};

/// The user or program that requests an action, and the reason. Both are stored with the action.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Actor {
    /// The name of a person or a program; truncated to [`Actor::MAX_NAME`] bytes.
    pub name: String,
    /// The reason, as free text; truncated to [`Actor::MAX_REASON`] bytes.
    pub reason: String,
}

impl Actor {
    /// The maximum length of a name in bytes.
    pub const MAX_NAME: usize = 128;
    /// The maximum length of a reason in bytes.
    pub const MAX_REASON: usize = super::record::Failure::MAX_MESSAGE;

    /// Creates an actor. A name or a reason that is too long is truncated.
    pub fn new(name: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { name: cut(name.into(), Self::MAX_NAME), reason: cut(reason.into(), Self::MAX_REASON) }
    }
}

/// The kind of an administrative action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AuditAction {
    /// Tasks were cancelled.
    Cancel,
    /// Finished tasks were requeued.
    Requeue,
    /// Delayed or retrying tasks were queued before they were due.
    RunNow,
    /// Tasks got other options, such as another priority or due time.
    Change,
    /// Dead letters were discarded.
    Discard,
    /// Dead letters were deleted.
    PurgeDeadLetters,
    /// Tasks of the backlog were cancelled and deleted.
    PurgeBacklog,
    /// Records of finished tasks were deleted.
    Prune,
    /// A queue was paused.
    Pause,
    /// A queue was resumed.
    Resume,
    /// Limits of a queue or of a task were set.
    SetLimits,
    /// A schedule was added.
    AddSchedule,
    /// A schedule was changed.
    ChangeSchedule,
    /// A schedule was paused.
    PauseSchedule,
    /// A schedule was resumed.
    ResumeSchedule,
    /// A schedule was removed.
    RemoveSchedule,
    /// A task of a schedule was enqueued by hand.
    RunSchedule,
    /// The unreadable signals of a workflow were dropped.
    DropSignals,
    /// An action of a newer version.
    Other,
}

impl AuditAction {
    const ALL: [Self; 18] = [
        Self::Cancel,
        Self::Requeue,
        Self::RunNow,
        Self::Change,
        Self::Discard,
        Self::PurgeDeadLetters,
        Self::PurgeBacklog,
        Self::Prune,
        Self::Pause,
        Self::Resume,
        Self::SetLimits,
        Self::AddSchedule,
        Self::ChangeSchedule,
        Self::PauseSchedule,
        Self::ResumeSchedule,
        Self::RemoveSchedule,
        Self::RunSchedule,
        Self::DropSignals,
    ];

    /// Returns the name used in stores, JSON and the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Cancel => "cancel",
            Self::Requeue => "requeue",
            Self::RunNow => "run_now",
            Self::Change => "change",
            Self::Discard => "discard",
            Self::PurgeDeadLetters => "purge_dead_letters",
            Self::PurgeBacklog => "purge_backlog",
            Self::Prune => "prune",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::SetLimits => "set_limits",
            Self::AddSchedule => "add_schedule",
            Self::ChangeSchedule => "change_schedule",
            Self::PauseSchedule => "pause_schedule",
            Self::ResumeSchedule => "resume_schedule",
            Self::RemoveSchedule => "remove_schedule",
            Self::RunSchedule => "run_schedule",
            Self::DropSignals => "drop_signals",
            Self::Other => "other",
        }
    }

    /// Returns the action with that name. Unknown names, which a newer version wrote, give [`AuditAction::Other`].
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Self {
        Self::ALL.into_iter().find(|action| action.as_str() == name).unwrap_or(Self::Other)
    }
}

impl fmt::Display for AuditAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

buildable!(
    /// One administrative action. The store writes the entry in the same transition as the action.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct AuditEntry {
        /// The position in the queue's audit log. Pass it as `before` to read the next page.
        pub position: String,
        /// When it was done, by the store's clock.
        pub at: Timestamp,
        /// The queue.
        pub queue: QueueName,
        /// What was done.
        pub action: AuditAction,
        /// What it was done to: a task id, a queue, a schedule, or a filter as text. A requeue adds its options in
        /// parentheses.
        pub target: String,
        /// The number of tasks that the action changed.
        pub tasks: u64,
        /// By whom, and why.
        pub actor: Actor,
    }
);

impl AuditEntry {
    /// Returns the task if the action selected a single one by its id.
    pub fn task_id(&self) -> Option<TaskId> {
        let first_word = self.target.split(' ').next()?;
        let id: TaskId = first_word.parse().ok()?;
        if *id.queue() == self.queue { Some(id) } else { None }
    }

    /// The minimum number of entries that each queue's log keeps.
    pub const MAX_KEPT: usize = 10_000;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back() {
        for action in AuditAction::ALL {
            assert_eq!(AuditAction::from_name(action.as_str()), action);
        }
        assert_eq!(AuditAction::from_name("of a newer version"), AuditAction::Other);
    }

    #[test]
    fn what_is_overlong_is_cut() {
        let actor = Actor::new("é".repeat(100), "x".repeat(5000));
        assert!(actor.name.len() <= Actor::MAX_NAME && actor.name.ends_with(" [cut]"));
        assert_eq!(actor.reason.len(), Actor::MAX_REASON);
    }
}
