//! The open commands of an execution, and which of them receives its result next.
//!
//! Results are received in the order in which they occurred, by the store's clock. So a signal that arrived before a deadline wins,
//! even if no worker ran until after the deadline.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use dtq_core::types::Timestamp;

use super::commands::{Command, Length};
use super::futures::FutureId;
use super::journal::{Journal, Number, Position, Received, Recorded, Tasks};

/// A command whose future has neither completed nor been dropped.
pub(super) struct Open {
    pub(super) future: FutureId,
    pub(super) recorded: Recorded,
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
    /// The signals that this version of the function cannot decode or decrypt.
    pub(super) skipped: BTreeSet<Position>,
}

impl Mailbox {
    pub(super) fn add(&mut self, future: FutureId, recorded: Recorded) {
        self.by_future.insert(future, recorded.number);
        self.open.insert(recorded.number, Open { future, recorded });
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
        self.awaited.len() - self.timers.len()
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
                if let Some(tasks) = journal.tasks.get(&number).filter(|tasks| tasks.is_complete()) {
                    set(&mut self.complete_steps, (tasks.last_end.0, number), is_awaited);
                }
            }
            Command::Timer(timer) => set(&mut self.timers, (timer.due(), number), is_awaited),
            Command::Signal(name) => set(&mut self.signal_waits, (name.clone(), number), is_awaited),
            Command::Enqueue(_) | Command::Patch(_) | Command::Compensation(_) | Command::Finally(_) => {}
        }
    }

    /// Records that all tasks of a step have ended.
    pub(super) fn complete(&mut self, number: Number, journal: &Journal) {
        if self.awaited.contains(&number) {
            self.set_awaited(number, true, journal);
        }
    }

    /// Returns when the first timer can fire.
    pub(super) fn first_timer(&self, journal: &Journal) -> Option<Timestamp> {
        self.waits_for_relay(journal).or(self.timers.first().map(|&(due, _)| due))
    }

    /// Returns the time of the next check if a timer is due, but an awaited signal from before then may still be in the outbox.
    pub(super) fn waits_for_relay(&self, journal: &Journal) -> Option<Timestamp> {
        let (horizon, &(due, _)) = journal.horizon.zip(self.timers.first())?;
        (!self.signal_waits.is_empty() && horizon.until < due && due <= journal.now).then_some(horizon.next_check)
    }

    /// Returns the result that occurred first.
    pub(super) fn next(&self, journal: &Journal) -> Option<Received> {
        let timer = self.timers.first().copied().filter(|&(due, _)| due <= journal.now);
        // A timer of zero length loses against what has already arrived, even within the same millisecond.
        let is_instant = |command| {
            let timer = self.get(command).and_then(|open| open.recorded.command.timer());
            timer.is_some_and(|timer| timer.length() == Length::Millis(0))
        };
        let precedes_timer = |at| timer.is_none_or(|(due, command)| at < due || at == due && is_instant(command));

        let step = self.complete_steps.first().and_then(|&(position, command)| {
            precedes_timer(journal.tasks.get(&command)?.last_end.1)
                .then_some((position, Received { command, signal: None }))
        });
        // A signal from an outbox can be older than the entries before it.
        let mut signals = journal
            .signals
            .iter()
            .filter(|(position, signal)| !self.skipped.contains(position) && precedes_timer(signal.at));
        let signal = signals.find_map(|(&position, signal)| {
            let waits = self.signal_waits.range((signal.name.clone(), 0)..);
            let &(_, command) = waits.take(1).find(|(name, _)| *name == signal.name)?;
            Some((position, Received { command, signal: Some(position) }))
        });

        let message = step.into_iter().chain(signal).min_by_key(|&(position, _)| position);
        let timer = timer.filter(|_| self.waits_for_relay(journal).is_none());
        message.map(|(_, received)| received).or(timer.map(|(_, command)| Received { command, signal: None }))
    }

    /// Returns the first awaited step that has succeeded.
    pub(super) fn next_success(&self, journal: &Journal) -> Option<Received> {
        let mut steps = self.complete_steps.iter().map(|&(_, number)| number);
        steps
            .find(|number| journal.tasks.get(number).is_some_and(Tasks::has_succeeded))
            .map(|command| Received { command, signal: None })
    }
}
