//! What the attempt of a workflow needs from its worker, mostly to run inline steps.

use std::fmt::Debug;
use std::sync::Arc;

use dtq_core::store::{AdvanceRequest, ShortHistory, Transition};
use dtq_core::types::{NewTask, TaskId, Timestamp};
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::context::inline::InlineAttempt;

/// One of the worker's slots. Dropping it frees the slot.
pub(crate) type InlineSlot = Box<dyn Send + Sync>;

/// The worker's side of one attempt of a workflow.
pub(crate) trait InlineHost: Send + Sync + Debug {
    /// Returns true if the previous attempt of the workflow was lost with its worker.
    fn was_reclaimed(&self) -> bool;

    /// Returns true once the worker is shutting down.
    fn is_stopping(&self) -> bool;

    /// Returns since when the worker has been serving the workflow's queue without an outage or a pause.
    fn served_since(&self, now: Timestamp) -> Option<Timestamp>;

    /// Asks the store whether the workflow may still start work. It may not in a paused queue.
    fn may_start(&self) -> BoxFuture<'_, bool>;

    /// Takes a slot, unless all are busy, or the attempt is a resumption, which has passed no limit.
    fn acquire_slot(&self) -> BoxFuture<'_, Option<InlineSlot>>;

    /// Keeps other suspects from starting until the result is dropped. Returns `None` if one is running.
    fn isolate(&self) -> Option<Box<dyn Send + Sync>>;

    /// Runs the attempt of an inline step in a new Tokio task.
    fn start(&self, step: InlineCall);

    /// Notes that the workflow ends without a queued step that would have to be cancelled.
    fn leave_no_steps(&self);

    /// Returns the history that came with the delivery, but only once, and only while it is fresh.
    fn take_history(&self) -> Option<Box<ShortHistory>>;

    /// Leaves a write to the worker, which sends it together with the suspension that follows.
    fn write_with_suspension(&self, write: AdvanceRequest);
}

/// An attempt of an inline step to run.
pub(crate) struct InlineCall {
    pub(crate) attempt: Arc<InlineAttempt>,
    pub(crate) task: NewTask,
    pub(crate) token: CancellationToken,
    pub(crate) slot: InlineSlot,
    /// See [`InlineHost::isolate`].
    pub(crate) isolation: Option<Box<dyn Send + Sync>>,
    pub(crate) ends: mpsc::UnboundedSender<InlineEnd>,
}

/// How an attempt of an inline step has ended. The transition is the one that a queued task would get.
pub(crate) struct InlineEnd {
    pub(crate) step: TaskId,
    pub(crate) transition: Transition,
    pub(crate) slot: Option<InlineSlot>,
}
