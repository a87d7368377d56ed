//! The correct design, and wrong ones.

pub(super) const TASKS: usize = 2;
pub(super) const WORKERS: usize = 2;
pub(super) const MAX_ATTEMPTS: u8 = 2;
/// How often the mover may die. A limit is needed, because each death can leave another duplicate entry.
pub(super) const MOVER_DEATHS: u8 = 1;

/// A design of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Design {
    /// A settle writes the record, then acknowledges the entry.
    pub(super) acknowledge_last: bool,
    /// A settlement or a renewal is rejected unless its lease is the current one.
    pub(super) fencing: bool,
    /// The mover appends the entry of a due task, then removes the task from the schedule.
    pub(super) append_first: bool,
    /// A due task becomes queued only if it is still waiting.
    pub(super) queued_guard: bool,
    /// A claim drops an entry that the record does not name, or whose task is not queued.
    pub(super) absorb: bool,
}

impl Design {
    /// The design of the stores.
    pub(super) const RIGHT: Self =
        Self { acknowledge_last: true, fencing: true, append_first: true, queued_guard: true, absorb: true };
}
