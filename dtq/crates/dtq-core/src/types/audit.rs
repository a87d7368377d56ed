//! The audit log: administrative actions, by whom they were done, and why.

use super::formatting::forward_fmt;
use super::name::QueueName;
use super::named_enum::named_enum;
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

named_enum!(
    /// The kind of an administrative action.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    #[non_exhaustive]
    pub enum AuditAction {
        /// Tasks were cancelled.
        Cancel = "cancel",
        /// Finished tasks were requeued.
        Requeue = "requeue",
        /// Delayed or retrying tasks were queued before they were due.
        RunNow = "run_now",
        /// Tasks got other options, such as another priority or due time.
        Change = "change",
        /// Dead letters were discarded.
        Discard = "discard",
        /// Dead letters were deleted.
        PurgeDeadLetters = "purge_dead_letters",
        /// Tasks of the backlog were cancelled and deleted.
        PurgeBacklog = "purge_backlog",
        /// Records of finished tasks were deleted.
        Prune = "prune",
        /// A queue was paused.
        Pause = "pause",
        /// A queue was resumed.
        Resume = "resume",
        /// Limits of a queue or of a task were set.
        SetLimits = "set_limits",
        /// A schedule was added.
        AddSchedule = "add_schedule",
        /// A schedule was changed.
        ChangeSchedule = "change_schedule",
        /// A schedule was paused.
        PauseSchedule = "pause_schedule",
        /// A schedule was resumed.
        ResumeSchedule = "resume_schedule",
        /// A schedule was removed.
        RemoveSchedule = "remove_schedule",
        /// A task of a schedule was enqueued by hand.
        RunSchedule = "run_schedule",
        /// The unreadable signals of a workflow were dropped.
        DropSignals = "drop_signals",
        /// An action of a newer version.
        Other = "other",
    }

    /// Returns the name used in stores, JSON and the command line.
    pub const fn as_str(self) -> &'static str;
);

impl AuditAction {
    /// Returns the action with that name. Unknown names, which a newer version wrote, give [`AuditAction::Other`].
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Self {
        Self::VARIANTS.into_iter().find(|action| action.as_str() == name).unwrap_or(Self::Other)
    }
}

forward_fmt!(Display for AuditAction => self.as_str());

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
        for action in AuditAction::VARIANTS {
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
