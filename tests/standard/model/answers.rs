//! The steps, replies and visible state that the model and a store have in common.

use std::collections::BTreeMap;

use dtq::store::{ActionOutcome, SignalOutcome};
use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, QueueStats, Status};

use super::operations::{Action, ClaimRequest, End, New, Ticks};

/// An operation whose tasks and leases are resolved.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    Enqueue(Vec<(usize, New)>),
    Claim(ClaimRequest),
    Settle(Vec<(usize, End)>),
    Call(Call),
    ContinueAsNew(usize),
    CancelSteps { grant: usize, number: Option<u32>, force: bool },
    Signal(usize),
    Renew { worker: usize, leases: Vec<usize>, lease: Ticks },
    Cancel { task: usize, force: bool },
    Pause { queue: usize, pause: bool },
    Purge(usize),
    TaskAction(usize, Action),
    Advance(Ticks),
    Reopen,
}

/// The attempt of a workflow calls tasks as one step.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Call {
    pub(super) grant: usize,
    /// The number of the step.
    pub(super) number: u32,
    pub(super) steps: Vec<(usize, New)>,
    /// `WorkflowStep::previous` of the first task.
    pub(super) previous: Option<usize>,
    pub(super) first_after_requeue: u32,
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
    /// The tasks that were created; `None` if the store refused the entry.
    Called(Option<Vec<usize>>),
    Signalled(SignalOutcome),
    Renewed(Vec<Renewed>),
    Cancelled(Cancelled),
    /// Whether that changed the task.
    Paused(bool),
    /// How many were dropped.
    Purged(u64),
    ActionOutcome(ActionOutcome),
    /// Not requeued, because this task owns one of its keys.
    KeyConflict(usize),
    /// The task with the latest call, and whether the dead letter is discarded.
    Superseded(usize, bool),
    Nothing,
}

/// The reply to one task of an enqueue, with the new one or the one that has the key.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Reply {
    New(usize),
    Existing { task: usize, other_arguments: bool },
    InProgress { task: usize, other_arguments: bool },
    Conflict { task: usize, other_arguments: bool, conflict: dtq::store::KeyConflict },
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Delivered {
    pub(super) task: usize,
    pub(super) attempt: u32,
    pub(super) reclaimed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Renewed {
    Owned,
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
    /// The workflow whose step it is.
    pub(super) parent: Option<usize>,
    pub(super) history: SeenHistory,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct SeenHistory {
    entries: Vec<Entry>,
    writes: u64,
    signals: u64,
    /// The numbers and tasks of the unfinished steps.
    steps: Vec<(u32, usize)>,
}

impl SeenHistory {
    /// Sorts the entries between those of workers, because one operation may add several in any order.
    pub(super) fn new(mut entries: Vec<Entry>, writes: u64, signals: u64, mut steps: Vec<(u32, usize)>) -> Self {
        entries.split_mut(|entry| *entry == Entry::Worker).for_each(<[Entry]>::sort);
        steps.sort_unstable();
        Self { entries, writes, signals, steps }
    }
}

/// An entry of a history.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Entry {
    Worker,
    Step { number: u32, part: Option<u32>, task: usize, shared: bool, status: &'static str, value: String },
    Signal,
    Cancel { force: bool },
    Requeue { restart: bool },
    RunNow,
}

/// How the message of a step begins if another task prevents it.
pub(super) const REFUSED: &str = "not enqueued";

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
