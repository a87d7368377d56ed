//! The stored data, and the state of the workers and the mover.

use std::cmp::Ordering;

use super::design::{TASKS, WORKERS};

/// The maximum number of entries of a task. A property checks that it is enough.
const ENTRIES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct State {
    pub(super) tasks: [Task; TASKS],
    /// Sorted, because their order makes no difference.
    pub(super) workers: [Worker; WORKERS],
    pub(super) mover: Mover,
    pub(super) mover_deaths: u8,
}

/// The stored data of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub(super) struct Task {
    pub(super) status: Status,
    pub(super) attempt: u8,
    /// The entry in the record.
    pub(super) entry: usize,
    pub(super) entries: [Entry; ENTRIES],
    /// Its place in the schedule: the number of attempts when it was put there.
    pub(super) due: Option<u8>,
    pub(super) asked_to_stop: bool,
    /// Only for the properties: the started attempts, one bit for each.
    started: u8,
    /// Only for the properties: an attempt was started twice.
    pub(super) started_twice: bool,
    /// Only for the properties: the status changed after a final one.
    pub(super) revived: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub(super) enum Status {
    #[default]
    Unknown,
    Delayed,
    Queued,
    Running,
    Retrying,
    Ended(End),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum End {
    Succeeded,
    /// With a dead letter or without.
    Failed,
    Cancelled,
}

/// An entry in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub(super) enum Entry {
    #[default]
    None,
    Ready,
    /// Delivered and not acknowledged; `live` until its lease ends.
    Held {
        live: bool,
    },
    Removed,
}

/// The delivery that a worker has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Lease {
    pub(super) task: usize,
    pub(super) entry: usize,
    pub(super) attempt: u8,
    /// By the clock, whether or not the worker has noticed.
    pub(super) live: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Worker {
    Idle,
    /// Runs the handler, or is paused in it.
    Working(Lease),
    /// Between the two writes of a settlement.
    Settling(Lease, Write),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Write {
    /// The record; for a retry also the place in the schedule.
    Record(Verdict),
    Acknowledgement,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Verdict {
    Succeeded,
    Retry,
    Failed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Mover {
    Idle,
    /// Has found a due task; `half_way` between its two writes.
    Moving {
        task: usize,
        after: u8,
        half_way: bool,
    },
}

impl State {
    /// The initial state.
    pub(super) fn empty() -> Self {
        let mover = Mover::Idle;
        Self { tasks: <_>::default(), workers: [Worker::Idle; WORKERS], mover, mover_deaths: 0 }
    }

    /// The same state in a normal form, so that fewer states are visited: without removed entries that neither the
    /// record nor a worker refers to, and with tasks and workers in a fixed order.
    pub(super) fn normal(mut self) -> Self {
        self.forget_removed();
        self.workers.sort_unstable();
        match self.tasks[0].cmp(&self.tasks[1]) {
            Ordering::Less => self.swapped(),
            Ordering::Equal => self.max(self.swapped()),
            Ordering::Greater => self,
        }
    }

    fn forget_removed(&mut self) {
        for (number, task) in self.tasks.iter_mut().enumerate() {
            let speaks_of_one = matches!(task.status, Status::Queued | Status::Running);
            task.entry = if speaks_of_one { task.entry } else { 0 };
            let named = speaks_of_one.then_some(task.entry);
            for (place, entry) in task.entries.iter_mut().enumerate() {
                let known =
                    |worker: &Worker| worker.lease().is_some_and(|lease| (lease.task, lease.entry) == (number, place));
                if *entry == Entry::Removed && named != Some(place) && !self.workers.iter().any(known) {
                    *entry = Entry::None;
                }
            }
        }
    }

    /// With the two tasks exchanged.
    fn swapped(mut self) -> Self {
        self.tasks.swap(0, 1);
        for worker in &mut self.workers {
            if let Worker::Working(lease) | Worker::Settling(lease, _) = worker {
                lease.task = 1 - lease.task;
            }
        }
        if let Mover::Moving { task, .. } = &mut self.mover {
            *task = 1 - *task;
        }
        self.workers.sort_unstable();
        self
    }
}

impl Worker {
    fn lease(&self) -> Option<&Lease> {
        match self {
            Self::Idle => None,
            Self::Working(lease) | Self::Settling(lease, _) => Some(lease),
        }
    }
}

impl Task {
    pub(super) fn waits(&self) -> bool {
        matches!(self.status, Status::Delayed | Status::Retrying)
    }

    /// Appends an entry to the queue; `None` when the model has no space for it.
    pub(super) fn append(&mut self) -> Option<usize> {
        let entry = self.entries.iter().position(|entry| *entry == Entry::None)?;
        self.entries[entry] = Entry::Ready;
        Some(entry)
    }

    pub(super) fn become_now(&mut self, status: Status) {
        self.revived |= matches!(self.status, Status::Ended(_)) && self.status != status;
        self.status = status;
    }

    pub(super) fn end(&mut self, end: End) {
        self.become_now(Status::Ended(end));
        self.asked_to_stop = false;
    }

    pub(super) fn start(&mut self) {
        let bit = 1 << self.attempt;
        self.started_twice |= self.started & bit != 0;
        self.started |= bit;
    }
}
