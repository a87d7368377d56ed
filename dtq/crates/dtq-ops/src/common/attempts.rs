//! The entries in the attempt history of a task.

use dtq_core::types::Attempt;

/// Returns false for the entry of a task that was cancelled while it waited.
pub(crate) fn has_started(attempt: &Attempt) -> bool {
    !attempt.failure.kind.is_cancellation() || attempt.worker.is_some()
}
