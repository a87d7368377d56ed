//! The open commands of an execution, and which of them receives its result next.
//!
//! Results are received in the order in which they occurred, by the store's clock, even if no worker ran at the time.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use dtq_core::types::Timestamp;

use super::command_tasks::CommandTasks;
use super::commands::{Command, Length};
use super::entries::{Number, Position, Received, Recorded};
use super::futures::FutureId;
use super::journal::Journal;

/// A command whose future has neither completed nor been dropped.
pub(super) struct Open {
    pub(super) future: FutureId,
    pub(super) recorded: Recorded,
    /// For a step: the [fingerprints](super::commands::call_fingerprint) of its calls.
    pub(super) calls: HashSet<u64>,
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
    pub(super) fn add(&mut self, open: Open) {
        self.by_future.insert(open.future, open.recorded.number);
        self.open.insert(open.recorded.number, open);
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
                    set(&mut self.complete_steps, (tasks.last_end_position, number), is_awaited);
                }
            }
            Command::Timer(timer) => set(&mut self.timers, (timer.due(), number), is_awaited),
            Command::Signal(name) => set(&mut self.signal_waits, (name.clone(), number), is_awaited),
            Command::Enqueue(_)
            | Command::Patch(_)
            | Command::DeprecatedPatch(_)
            | Command::Compensation(_)
            | Command::Finally(_) => {}
        }
    }

    /// Records that all tasks of a step have ended.
    pub(super) fn complete(&mut self, number: Number, journal: &Journal) {
        if self.awaited.contains(&number) {
            self.set_awaited(number, true, journal);
        }
    }

    /// Returns when the first timer can fire.
    pub(super) fn first_timer(&self) -> Option<Timestamp> {
        self.timers.first().map(|&(due, _)| due)
    }

    /// Returns the result that occurred first.
    pub(super) fn next(&self, journal: &Journal) -> Option<Received> {
        let step = self.first_step(journal);
        let signal = self.first_signal(journal);
        if let Some((_, received)) = step.into_iter().chain(signal).min_by_key(|&(position, _)| position) {
            return Some(received);
        }
        let (_, command) = self.due_timer(journal)?;
        Some(Received { command, signal: None })
    }

    /// Returns the awaited step that completed first, unless a timer was due before that.
    fn first_step(&self, journal: &Journal) -> Option<(Position, Received)> {
        let &(position, command) = self.complete_steps.first()?;
        let ended_at = journal.tasks.get(&command)?.last_end_at;
        if !self.precedes_timer(ended_at, journal) {
            return None;
        }
        Some((position, Received { command, signal: None }))
    }

    /// Returns the first awaited signal, unless a timer has lapsed before it was sent.
    fn first_signal(&self, journal: &Journal) -> Option<(Position, Received)> {
        for (&position, signal) in &journal.signals {
            if self.skipped.contains(&position) {
                continue;
            }
            // The oldest wait for this name receives the signal.
            if let Some((name, command)) = self.signal_waits.range((signal.name.clone(), 0)..).next()
                && *name == signal.name
            {
                let received = Received { command: *command, signal: Some(position) };
                let wins = self.due_timer(journal).is_none_or(|(due, timer)| {
                    // The sender got `Ok`, and the timer may end the workflow. Only an outage lets an offer lapse.
                    let is_only_late = journal.served_since.is_some_and(|since| since <= due);
                    // A timer of zero length, as in `try_signal`, only asks whether a signal is waiting.
                    self.has_zero_length(timer) || signal.at < due || is_only_late
                });
                return wins.then_some((position, received));
            }
        }
        None
    }

    /// Returns the first awaited timer, if it is due.
    fn due_timer(&self, journal: &Journal) -> Option<(Timestamp, Number)> {
        // A timer of zero length may have started at an estimated time.
        let is_due = |&(due, command): &(Timestamp, Number)| due <= journal.now || self.has_zero_length(command);
        self.timers.first().copied().filter(|timer| !journal.is_stale && is_due(timer))
    }

    fn has_zero_length(&self, timer: Number) -> bool {
        let timer = self.get(timer).and_then(|open| open.recorded.command.timer());
        timer.is_some_and(|timer| timer.length() == Length::Millis(0))
    }

    pub(super) fn awaits_signal(&self) -> bool {
        !self.signal_waits.is_empty()
    }

    /// Returns true if a result from this time wins against all due timers.
    fn precedes_timer(&self, at: Timestamp, journal: &Journal) -> bool {
        let Some((due, command)) = self.due_timer(journal) else { return true };
        if at != due {
            return at < due;
        }
        // A timer of zero length loses against what has already arrived, even within the same millisecond.
        self.has_zero_length(command)
    }

    /// Returns the first awaited step that has succeeded.
    pub(super) fn next_success(&self, journal: &Journal) -> Option<Received> {
        let mut steps = self.complete_steps.iter().map(|&(_, number)| number);
        steps
            .find(|number| journal.tasks.get(number).is_some_and(CommandTasks::has_succeeded))
            .map(|command| Received { command, signal: None })
    }
}
