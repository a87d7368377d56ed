//! Helpers for the store's replies to enqueued tasks.

use dtq::types::TaskId;
use dtq_core::store::{EnqueueOutcome, KeyConflict, Refusal};

/// Helpers for a reply.
pub trait Reply {
    /// True when the store created a task.
    fn is_new(&self) -> bool;

    /// The new task, or the one that has the key.
    ///
    /// # Panics
    /// When the queue was full.
    fn id(&self) -> &TaskId;

    /// The same reply for a call with other arguments than the task that has the key.
    #[must_use]
    fn with_other_arguments(self) -> Self;
}

impl Reply for EnqueueOutcome {
    fn is_new(&self) -> bool {
        matches!(self, Self::New(_))
    }

    fn id(&self) -> &TaskId {
        match self {
            Self::New(id) | Self::Existing { id, .. } | Self::Refused(Refusal::Key { id, .. }) => id,
            Self::Refused(refusal) => panic!("no task stands for this one: {refusal:?}"),
        }
    }

    fn with_other_arguments(mut self) -> Self {
        match &mut self {
            Self::Existing { other_arguments, .. } | Self::Refused(Refusal::Key { other_arguments, .. }) => {
                *other_arguments = true;
            }
            _ => panic!("this reply has no arguments: {self:?}"),
        }
        self
    }
}

/// The reply to a task whose key this task already has, with the same arguments.
pub fn existing(id: &TaskId) -> EnqueueOutcome {
    EnqueueOutcome::Existing { id: id.clone(), other_arguments: false, in_progress: false }
}

/// The reply to a task whose idempotency key this unfinished task has, with the same arguments.
pub fn in_progress(id: &TaskId) -> EnqueueOutcome {
    EnqueueOutcome::Existing { id: id.clone(), other_arguments: false, in_progress: true }
}

/// The refusal of a task whose key belongs to this task, which cannot stand for it.
pub fn conflict(id: &TaskId, conflict: KeyConflict) -> EnqueueOutcome {
    let other_arguments = conflict == KeyConflict::OtherArguments;
    EnqueueOutcome::Refused(Refusal::Key { id: id.clone(), other_arguments, conflict })
}
