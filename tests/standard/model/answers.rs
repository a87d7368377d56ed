//! The steps, replies and visible state that the model and a store have in common.

use std::collections::BTreeMap;

use dtq::store::ActionOutcome;
use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, QueueStats, Status};

use super::operations::{Action, ClaimRequest, End, New, Ticks};

/// An operation whose tasks and leases are resolved.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    Enqueue(Vec<(usize, New)>),
    Claim(ClaimRequest),
    Settle(Vec<(usize, End)>),
    Call(usize, Vec<(usize, New)>),
    Signal(usize),
    Renew { worker: usize, leases: Vec<usize>, lease: Ticks },
    Cancel(usize),
    Pause { queue: usize, pause: bool },
    Purge(usize),
    TaskAction(usize, Action),
    Advance(Ticks),
    Reopen,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Answer {
    Enqueued(Vec<Reply>),
    Claimed {
        delivered: Vec<Delivered>,
        more: bool,
        /// Whether a task is due later.
        later: bool,
        paused: bool,
    },
    /// The status of each settled task; `None` for an old lease.
    Settled(Vec<Option<Status>>),
    /// The tasks that became steps; `None` for an old lease.
    Called(Option<Vec<usize>>),
    /// Whether the task is unfinished.
    Signalled(bool),
    Renewed(Vec<Renewed>),
    Cancelled(Cancelled),
    /// Whether that changed the task.
    Paused(bool),
    /// How many were dropped.
    Purged(u64),
    ActionOutcome(ActionOutcome),
    /// Not requeued, because this task holds the unique key.
    KeyConflict(usize),
    Nothing,
}

/// The reply to one task of an enqueue, with the new one or the one that has the key.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Reply {
    New(usize),
    Existing { task: usize, other_arguments: bool },
    InProgress { task: usize, other_arguments: bool },
    Unique(usize),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Delivered {
    pub(super) task: usize,
    pub(super) attempt: u32,
    pub(super) reclaimed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Renewed {
    Held,
    AskedToStop,
    Lost,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Cancelled {
    Now,
    Asked,
    Finished(Status),
    NotFound,
}

/// The visible state after an operation.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Seen {
    pub(super) tasks: BTreeMap<usize, Option<SeenTask>>,
    pub(super) stats: Vec<QueueStats>,
    /// By queue and sorted, because the order of dead letters from one step is not defined.
    pub(super) dead_letters: Vec<Vec<(usize, u32, ErrorKind)>>,
    /// The events of this operation by task, with the attempt of each.
    pub(super) events: BTreeMap<usize, Vec<(EventKind, u32)>>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct SeenTask {
    pub(super) status: Status,
    pub(super) attempt: u32,
    pub(super) attempts: Vec<(u32, ErrorKind, String)>,
    pub(super) due: bool,
    pub(super) finished: bool,
    pub(super) result: Option<String>,
    pub(super) cancel_requested: bool,
    pub(super) priority: u8,
    pub(super) payload: String,
    /// The number of requeues, and of the attempts before them.
    pub(super) lives: (u32, u32),
    pub(super) discarded: bool,
    /// True for a workflow that is suspended.
    pub(super) waits: bool,
    /// The numbers of calls and of messages in the history of a workflow.
    pub(super) history: (usize, usize),
}

/// The result of a task that gives one.
pub(super) const RESULT: &str = "1";

/// The reason why an attempt did not succeed.
pub(super) type Why = (ErrorKind, &'static str);
pub(super) const AGAIN: Why = (ErrorKind::Error, "again");
pub(super) const NO: Why = (ErrorKind::Error, "no");
pub(super) const MOOT: Why = (ErrorKind::Cancelled, "moot");
pub(super) const WITHDRAWN: Why = (ErrorKind::Cancelled, "withdrawn");
/// The store chooses this message.
pub(super) const LOST: Why = (ErrorKind::WorkerLost, "");
