//! The open commands of an execution, and which of them receives its result next.
//!
//! Results are received in the order in which they occurred, by the store's clock. So a signal that arrived before a deadline wins,
//! even if no worker ran until after the deadline.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::commands::{Command, Length};
use super::futures::FutureId;
use super::journal::{Journal, Number, Position, Received, Recorded, Tasks};
use crate::types::{Status, Timestamp};

/// A command whose future has neither completed nor been dropped.
pub(super) struct Open {
    pub(super) future: FutureId,
    pub(super) recorded: Recorded,
    /// True for a step that was open when the function received the cancellation of the workflow.
    pub(super) is_cancelled: bool,
}

#[derive(Default)]
pub(super) struct Mailbox {
    open: BTreeMap<Number, Open>,
    by_future: HashMap<FutureId, Number>,
    /// The open commands that the function awaits. The fields below index them.
    awaited: BTreeSet<Number>,
    complete_steps: BTreeSet<(Position, Number)>,
    timers: BTreeSet<(Timestamp, Number)>,
    signal_waits: BTreeSet<(String, Number)>,
    cancellation_waits: BTreeSet<Number>,
    /// The signals that this version of the function cannot decode.
    pub(super) skipped: BTreeSet<Position>,
}

impl Mailbox {
    pub(super) fn add(&mut self, future: FutureId, recorded: Recorded) {
        self.by_future.insert(future, recorded.number);
        self.open.insert(recorded.number, Open { future, recorded, is_cancelled: false });
    }

    pub(super) fn remove(&mut self, number: Number, journal: &Journal) -> Option<Open> {
        self.set_awaited(number, false, journal);
        let open = self.open.remove(&number)?;
        self.by_future.remove(&open.future);
        Some(open)
    }

    pub(super) fn get(&self, number: Number) -> Option<&Open> {
        self.open.get(&number)
    }

    pub(super) fn number_of(&self, future: FutureId) -> Option<Number> {
        self.by_future.get(&future).copied()
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &Open> {
        self.open.values()
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns the number of awaited steps and signals.
    pub(super) fn count_awaited_messages(&self) -> usize {
        self.awaited.len() - self.timers.len() - self.cancellation_waits.len()
    }

    pub(super) fn awaited(&self) -> impl Iterator<Item = &Recorded> {
        self.awaited.iter().filter_map(|number| Some(&self.open.get(number)?.recorded))
    }

    /// Records whether the function awaits a command.
    pub(super) fn set_awaited(&mut self, number: Number, is_awaited: bool, journal: &Journal) {
        fn set<T: Ord>(index: &mut BTreeSet<T>, key: T, is_member: bool) {
            if is_member {
                index.insert(key)
            } else {
                index.remove(&key)
            };
        }

        let Some(open) = self.open.get(&number) else { return };
        set(&mut self.awaited, number, is_awaited);
        match &open.recorded.command {
            Command::Step(_) => {
                if let Some(tasks) = journal.tasks.get(&number).filter(|tasks| tasks.is_complete() || open.is_cancelled)
                {
                    set(&mut self.complete_steps, (tasks.last_end.0, number), is_awaited);
                }
            }
            Command::Timer(timer) => set(&mut self.timers, (timer.due(), number), is_awaited),
            Command::Signal(name) => set(&mut self.signal_waits, (name.clone(), number), is_awaited),
            Command::Cancellation => set(&mut self.cancellation_waits, number, is_awaited),
            Command::Enqueue(_) | Command::Patch(_) => {}
        }
    }

    /// Records that all tasks of a step have ended.
    pub(super) fn complete(&mut self, number: Number, journal: &Journal) {
        self.set_awaited(number, self.awaited.contains(&number), journal);
    }

    /// Marks the open steps as cancelled, and returns them. They are complete even if some tasks were never enqueued.
    pub(super) fn cancel_steps(&mut self, journal: &Journal) -> Vec<Number> {
        let steps = self.open.iter_mut().filter(|(_, open)| matches!(open.recorded.command, Command::Step(_)));
        let mut numbers = Vec::new();
        for (&number, open) in steps {
            open.is_cancelled = true;
            numbers.push(number);
        }
        numbers.iter().for_each(|&number| self.complete(number, journal));
        numbers
    }

    /// Returns true if the store has unfinished tasks of an open step.
    pub(super) fn has_running_steps(&self, journal: &Journal) -> bool {
        self.open.keys().any(|number| journal.tasks.get(number).is_some_and(Tasks::is_running))
    }

    pub(super) fn first_timer(&self) -> Option<Timestamp> {
        self.timers.first().map(|&(due, _)| due)
    }

    /// Returns the first awaited `flow.cancelled()`.
    pub(super) fn cancellation(&self) -> Option<Received> {
        self.cancellation_waits.first().map(|&command| Received { command, signal: None })
    }

    /// Returns the result that occurred first.
    pub(super) fn next(&self, journal: &Journal) -> Option<Received> {
        let step = self.complete_steps.first().and_then(|&(position, command)| {
            Some((position, journal.tasks.get(&command)?.last_end.1, Received { command, signal: None }))
        });
        let signal = journal.signals.iter().filter(|(position, _)| !self.skipped.contains(position)).find_map(
            |(&position, signal)| {
                let waits = self.signal_waits.range((signal.name.clone(), 0)..);
                let &(_, command) = waits.take(1).find(|(name, _)| *name == signal.name)?;
                Some((position, signal.at, Received { command, signal: Some(position) }))
            },
        );
        let message = step.into_iter().chain(signal).min_by_key(|&(position, ..)| position);

        // A timer of zero length loses against what has already arrived, even within the same millisecond.
        let is_instant = |command| {
            let timer = self.get(command).and_then(|open| open.recorded.command.timer());
            timer.is_some_and(|timer| timer.length() == Length::Millis(0))
        };
        let timer = self.timers.first().filter(|&&(due, command)| {
            due <= journal.now && message.is_none_or(|(_, at, _)| due < at || due == at && !is_instant(command))
        });
        timer.map(|&(_, command)| Received { command, signal: None }).or(message.map(|(.., received)| received))
    }

    /// Returns the first step that has ended although the workflow is being cancelled.
    pub(super) fn next_despite_cancellation(&self, journal: &Journal) -> Option<Received> {
        let was_not_cancelled = |number| {
            journal
                .tasks
                .get(&number)
                .is_some_and(|tasks| tasks.ends.values().all(|end| end.status != Status::Cancelled))
        };
        let mut steps = self.complete_steps.iter().map(|&(_, number)| number);
        steps.find(|&number| was_not_cancelled(number)).map(|command| Received { command, signal: None })
    }
}
