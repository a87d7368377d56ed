//! The state that the entries of a history add up to.
//!
//! A [`Journal`] applies the entries of the store and those of the workers in order. A replay consumes the journal's
//! activations and results, so code that needs all of them must run first.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use dtq_core::internal::clock::Clock;
use dtq_core::store::{FailureStage, History, HistoryCursor, HistoryEntry, StepEnd};
use dtq_core::types::{Status, TaskId, Timestamp, millis};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

use super::commands::Command;
use super::deadline::{REASON, REASON_IF_NEVER_STARTED};
use super::errors::Stop;
use super::inline::events::{InlineEntry, InlineEvent, InlineState, Key};
use super::saga::{Cleanup, CleanupRun, Ending, Saga};

use super::command_tasks::CommandTasks;
use super::entries::{Activation, Entry, Number, Position, Progress, Recorded, Reopening, unencodable};

/// The length of [`Journal::awaited_signals`], which each write repeats.
const MAX_AWAITED_SIGNALS: usize = 100;

#[derive(Debug, Clone)]
pub(super) struct ReceivedSignal {
    pub(super) at: Timestamp,
    pub(super) name: String,
    pub(super) value: Box<RawValue>,
}

/// An `on_failure` task of the workflow.
#[derive(Debug, Clone)]
pub(super) struct FailureTask {
    pub(super) at: Timestamp,
    pub(super) name: String,
    pub(super) id: TaskId,
}

#[derive(Debug, Clone)]
pub(super) struct Cancellation {
    pub(super) at: Timestamp,
    pub(super) reason: String,
    pub(super) force: bool,
    /// True if the workflow's own timeout has passed. It is then undone like a cancelled one, but ends as failed.
    pub(super) is_timeout: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requeue {
    Reopen,
    Restart,
    SkipFailed,
}

/// The state of a history. An execution removes what it has consumed, so that the state does not grow with the history.
#[derive(Debug, Clone, Default)]
pub(super) struct Journal {
    pub(super) cursor: HistoryCursor,
    /// The store's time at the latest read, unless the journal [is stale](Self::is_stale).
    pub(super) now: Timestamp,
    /// The time of the latest read by both clocks.
    read_at: Option<(Timestamp, Instant)>,
    /// True if an inline step has run since the latest read. `now` is then an estimate, on which no timer may fire.
    pub(super) is_stale: bool,
    /// [`History::writes`] at the latest read, plus this journal's writes since.
    pub(super) writes: u64,
    /// [`History::wakes`] at the latest read.
    pub(super) wakes: u64,
    /// [`History::signals`] at the latest read.
    pub(super) signal_count: u64,
    /// The size of all results and signals so far, in bytes.
    pub(super) value_bytes: usize,

    pub(super) activations: VecDeque<Activation>,
    pub(super) tasks: HashMap<Number, CommandTasks>,
    pub(super) signals: BTreeMap<Position, ReceivedSignal>,
    /// The signals that a worker could not decode or decrypt. Another one may have received them since.
    pub(super) unreadable: BTreeSet<Position>,
    /// The requests to drop signals that no worker has carried out yet: those with a name, or else the unreadable ones.
    /// Each applies only to the signals before it.
    pub(super) drop_requests: BTreeMap<Position, Option<String>>,
    /// The unread signals that have become dead letters. They are only shown.
    pub(super) kept_signals: BTreeMap<Position, ReceivedSignal>,
    /// The latest names for which the function has waited, oldest first.
    pub(super) awaited_signals: VecDeque<String>,
    /// Since when the worker has been serving the queue without an outage or a pause. `None` in a test.
    pub(super) served_since: Option<Timestamp>,
    /// The inline step for which the workflow has gone to its queue, and since when, unless one has started since.
    pub(super) yielded_for: Option<(Key, Timestamp)>,
    /// The steps that have become complete since the execution last looked.
    pub(super) completed: Vec<Number>,
    /// The cancellation request that is in effect. A requeue usually moves it to `earlier_cancellations`.
    pub(super) cancellation: Option<Cancellation>,
    pub(super) earlier_cancellations: Vec<Cancellation>,
    /// A requeue that no worker has carried out yet.
    pub(super) requeue: Option<Requeue>,
    pub(super) requeued_at: Vec<Timestamp>,
    /// When its timeout began: at the first activation of its first round, or at the first write after its latest
    /// requeue.
    started_at: Option<Timestamp>,
    /// The longest timeout with which it has run since then, or 0 if it has run without one.
    timeout_ms: Option<u64>,
    /// When a worker has first stopped one of its steps because of a deadline, since its latest requeue.
    pub(super) late_step_at: Option<Timestamp>,
    /// True if the function has ended the workflow by returning.
    pub(super) has_concluded: bool,
    pub(super) saga: Saga,
    pub(super) failure_tasks: Vec<FailureTask>,
    /// The commands that requeues have removed from the activations although their tasks had started, each with its
    /// time.
    pub(super) rewound: Vec<(Timestamp, Recorded)>,

    pub(super) next_number: Number,
    /// The value of `next_number` at the latest requeue.
    pub(super) first_after_requeue: Number,
    /// How often the workflow has continued as new.
    pub(super) round: u32,
    /// The commands of the steps that a requeue has run again, by the numbers that the store knows.
    reopened: HashMap<Number, Number>,
    /// The entries that this journal has written, and not read back yet.
    unconfirmed: VecDeque<Box<RawValue>>,
}

impl Journal {
    /// Returns the state of a whole history.
    pub(super) fn new(history: History) -> Result<Self, Stop> {
        let mut journal = Self::default();
        journal.read(history, |_| true).map_err(|error| {
            Stop::Blocked(format!(
                "its history cannot be read; it is damaged, or a newer version of dtq wrote it: {error}"
            ))
        })?;
        Ok(journal)
    }

    /// Adds the entries that follow the cursor. Returns false if they change what an execution has already consumed, or
    /// if the store has lost entries. The journal must then be discarded.
    pub(super) fn catch_up(&mut self, history: History) -> bool {
        // An activation without a result extends the previous one, which the execution may already have consumed.
        let only_appends = |entry: &Entry| match entry {
            Entry::Progress(progress) => progress.activations.iter().all(|activation| activation.received.is_some()),
            Entry::Begin { .. } | Entry::TimeOut(_) | Entry::Reopen(_) | Entry::ContinueEnding | Entry::SkipFailed => {
                false
            }
        };
        if history.start() != self.cursor.position {
            return false;
        }
        let has_read_all = self.read(history, only_appends).unwrap_or(false);
        let has_lost_writes = !self.unconfirmed.is_empty();
        has_read_all && !has_lost_writes && self.requeue.is_none()
    }

    /// Applies the entries in order, and returns true if it has applied all. It stops at a worker's entry that
    /// `accepts` rejects, or that has taken the place of one that this journal has written.
    fn read(&mut self, history: History, accepts: impl Fn(&Entry) -> bool) -> serde_json::Result<bool> {
        let start = history.start();
        let History { entries, end, now, writes, wakes, signals } = history;
        for (position, (at, entry)) in (start..).zip(entries) {
            self.cursor.position = position;
            let HistoryEntry::Worker(json) = entry else {
                self.apply_message(position, at, entry);
                continue;
            };
            match self.unconfirmed.pop_front() {
                // This journal has written the entry, and must not apply it twice.
                Some(own) if own.get() == json.get() => {}
                // The store has another entry in place of the one that this journal has written.
                Some(_) => return Ok(false),
                None => {
                    let entry: Entry = serde_json::from_str(json.get())?;
                    if !accepts(&entry) {
                        return Ok(false);
                    }
                    self.apply(at, entry);
                    self.started_at.get_or_insert(at);
                }
            }
        }

        self.cursor = end;
        self.now = now;
        self.read_at = Some((now, Instant::now()));
        self.is_stale = false;
        self.writes = writes;
        self.wakes = wakes;
        self.signal_count = signals;
        Ok(true)
    }

    /// Returns the store's time at the latest read plus the time since, which is never ahead of the store's clock.
    pub(super) fn estimate_now(&self, clock: &Clock) -> Timestamp {
        self.read_at.map_or(self.now, |(read, at)| clock.estimate(read, at))
    }

    pub(super) fn read_time(&self) -> Timestamp {
        self.read_at.map_or(self.now, |(at, _)| at)
    }

    /// Returns the command of a step that the store knows by this number, unless the step is from before a requeue.
    pub(super) fn command_of(&self, store_number: Number) -> Option<Number> {
        let command = self.reopened.get(&store_number).copied().unwrap_or(store_number);
        self.tasks.get(&command).filter(|tasks| tasks.store_number == store_number).map(|_| command)
    }

    pub(super) fn inline_state(&self, (store_number, part): Key) -> Option<&InlineState> {
        self.tasks.get(&self.command_of(store_number)?)?.inline.get(&part)
    }

    pub(super) fn apply_inline(&mut self, entry: InlineEntry) {
        self.yielded_for =
            matches!(entry.event, InlineEvent::Yielded).then_some((entry.step, Timestamp::from_millis(entry.at)));
        if self.yielded_for.is_some() {
            return;
        }
        let at = Timestamp::from_millis(entry.at);
        let tasks = self.command_of(entry.step.0).and_then(|command| self.tasks.get_mut(&command));
        if let Some(end) = tasks.and_then(|tasks| tasks.apply_inline(entry)) {
            self.apply_step_end(self.cursor.position, at, end);
        }
    }

    fn apply_message(&mut self, position: Position, at: Timestamp, entry: HistoryEntry) {
        match entry {
            HistoryEntry::Step(end) => self.apply_step_end(position, at, end),
            HistoryEntry::Signal { name, value } => {
                self.value_bytes += value.get().len();
                self.signals.insert(position, ReceivedSignal { at, name, value });
            }
            HistoryEntry::Cancel { reason, force } => {
                self.cancellation = Some(Cancellation { at, reason, force, is_timeout: false });
            }
            HistoryEntry::Requeue { restart, skip_failed } => {
                // A requeue withdraws the cancellation. But if it only retries a final step before the workflow
                // continues as new, an ordinary cancellation stays, and ends the next round.
                let is_for_next_round = !restart && matches!(self.saga.ending, Some(Ending::Continued(_)));
                if let Some(request) = self.cancellation.take_if(|request| request.force || !is_for_next_round) {
                    // A workflow that was stopped while it was being undone must not go forward.
                    if !restart && self.saga.ending.is_none() && self.saga.has_compensated() {
                        self.cancellation = Some(Cancellation { at, force: false, ..request.clone() });
                    }
                    self.earlier_cancellations.push(request);
                }
                self.requeue = Some(if restart {
                    Requeue::Restart
                } else if skip_failed {
                    Requeue::SkipFailed
                } else {
                    Requeue::Reopen
                });
                self.requeued_at.push(at);
                self.started_at = None;
                self.timeout_ms = None;
                self.late_step_at = None;
            }
            HistoryEntry::OnFailure { name, task } => self.failure_tasks.push(FailureTask { at, name, id: task }),
            HistoryEntry::DropSignals => drop(self.drop_requests.insert(position, None)),
            HistoryEntry::DropSignalsNamed(name) => drop(self.drop_requests.insert(position, Some(name))),
            HistoryEntry::RunNow => {
                for tasks in self.tasks.values_mut() {
                    tasks.inline.values_mut().for_each(|attempts| attempts.due = attempts.due.min(at));
                    tasks.retrying_inline =
                        tasks.retrying_inline.iter().map(|&(due, part)| (due.min(at), part)).collect();
                }
            }
            HistoryEntry::Worker(_) => {}
        }
    }

    fn apply_step_end(&mut self, position: Position, at: Timestamp, mut end: StepEnd) {
        let reason = if end.status == Status::Cancelled { end.value.get().trim_matches('"') } else { "" };
        let is_late = [REASON, REASON_IF_NEVER_STARTED].contains(&reason) && !end.shared;
        if reason == REASON_IF_NEVER_STARTED {
            end.stage = Some(FailureStage::NeverStarted);
        }
        let Some(command) = self.command_of(end.number) else { return };
        let Some(tasks) = self.tasks.get_mut(&command) else { return };
        if self.saga.pivots.contains_key(&command) && end.commits() {
            self.saga.has_passed_pivot = true;
        }
        if is_late {
            self.late_step_at.get_or_insert(at);
        }
        self.value_bytes += end.value.get().len();
        if end.status.has_failed() {
            tasks.failed_at.get_or_insert(at);
        }
        tasks.ends.entry(end.part.unwrap_or(0)).or_insert(end);
        tasks.last_end_position = position;
        tasks.last_end_at = at;
        if tasks.is_complete() {
            self.completed.push(command);
        }
    }

    /// Applies an entry that a worker has written.
    pub(super) fn apply(&mut self, at: Timestamp, entry: Entry) {
        match entry {
            Entry::Begin { next_number, first_after_requeue, round, started_at, timeout_ms, unreadable } => {
                self.timeout_ms = timeout_ms;
                self.started_at = Some(started_at.map_or(at, Timestamp::from_millis));
                self.next_number = next_number;
                self.first_after_requeue = first_after_requeue;
                self.round = round;
                self.unreadable.extend(unreadable);
            }
            Entry::Progress(progress) => self.apply_progress(at, progress),
            Entry::TimeOut(reason) => {
                // A child that has missed the deadline of its parent is cancelled, like the parent's other steps.
                let is_timeout = reason != REASON;
                self.cancellation.get_or_insert(Cancellation { at, reason, force: false, is_timeout });
            }
            Entry::Reopen(reopening) => self.reopen(at, reopening),
            Entry::ContinueEnding => self.continue_ending(),
            Entry::SkipFailed => self.skip_failed(),
        }
    }

    fn apply_progress(&mut self, at: Timestamp, progress: Progress) {
        let Progress {
            activations,
            enqueued,
            inline,
            unreadable,
            dropped_signals,
            kept_signals,
            concludes,
            ending,
            losers,
            cleanups,
            defects,
            timeout_ms,
        } = progress;
        self.timeout_ms = timeout_ms.or(self.timeout_ms);
        if concludes {
            self.has_concluded = true;
        } else if !activations.is_empty() {
            // If an attempt concluded but was not settled, another version of the function may continue past that
            // point.
            self.has_concluded = false;
        }
        for activation in activations {
            self.add_activation(activation);
        }
        if ending.is_some() {
            self.saga.ending = ending;
        }
        self.saga.losers.extend(losers);
        for (declared_by, step) in cleanups {
            self.begin_cleanup(declared_by, at, step);
        }
        for (number, reason) in defects {
            self.saga.set_defect(number, reason);
        }
        for (number, count) in enqueued {
            let Some(tasks) = self.tasks.get_mut(&number) else { continue };
            tasks.enqueued = count;
        }
        inline.into_iter().for_each(|entry| self.apply_inline(entry));
        self.unreadable.extend(unreadable);
        self.keep_signals(&kept_signals);
        if let Some(dropped) = dropped_signals {
            self.drop_requests.clear();
            self.signals.retain(|position, _| !dropped.contains(position));
        }
    }

    /// Appends an activation, or adds its commands to the last one. See [`Activation::received`].
    fn add_activation(&mut self, mut activation: Activation) {
        self.started_at.get_or_insert(Timestamp::from_millis(activation.at));
        self.saga.note_result(activation.received, self.next_number);
        for recorded in &activation.commands {
            self.add_command(recorded, Timestamp::from_millis(activation.at));
        }
        match self.activations.back_mut() {
            Some(last) if activation.received.is_none() => {
                let extension = activation.commands.first().map_or(0, |first| first.number);
                last.commands.extend(activation.commands.drain(..).map(|recorded| Recorded { extension, ..recorded }));
            }
            _ => self.activations.push_back(activation),
        }
    }

    /// Uses up the number of a command, and starts to track its tasks.
    pub(super) fn add_command(&mut self, recorded: &Recorded, at: Timestamp) {
        if let Command::Signal(name) = &recorded.command
            && !self.awaited_signals.contains(name)
        {
            if self.awaited_signals.len() == MAX_AWAITED_SIGNALS {
                self.awaited_signals.pop_front();
            }
            self.awaited_signals.push_back(name.clone());
        }
        self.saga.add(recorded, at);
        self.add_tasks(recorded, recorded.command.is_step());
    }

    /// Records the step that performs a cleanup, and starts to track its tasks.
    pub(super) fn begin_cleanup(&mut self, declared_by: Number, at: Timestamp, step: Recorded) {
        let is_forward_step = false;
        self.add_tasks(&step, is_forward_step);
        if let Some(cleanup) = self.saga.cleanups.get_mut(&declared_by) {
            cleanup.run = Some(CleanupRun { started_at: at, step });
        }
    }

    /// Frees what is stored about a step that has ended and whose future is gone.
    pub(super) fn forget_step(&mut self, number: Number) {
        if !self.saga.needs_outcome(number) {
            self.tasks.remove(&number);
        }
    }

    fn add_tasks(&mut self, &Recorded { number, ref command, .. }: &Recorded, is_forward_step: bool) {
        self.next_number = self.next_number.max(number.saturating_add(1));
        let Some(invocation) = command.invocation() else { return };
        let (count, task) = (invocation.count(), invocation.task.clone());
        let tasks = CommandTasks::new(number, is_forward_step, count, task);
        self.tasks.insert(number, tasks);
    }

    /// Applies the changes of a requeue. The journal must not have been replayed.
    fn reopen(&mut self, at: Timestamp, Reopening { activations, commands, steps, timers }: Reopening) {
        self.requeue = None;
        self.has_concluded = false;
        self.first_after_requeue = self.next_number;

        for (index, mut activation) in take(&mut self.activations).into_iter().enumerate() {
            let is_removed = activations.contains(&index);
            let removed =
                activation.commands.extract_if(.., |recorded| is_removed || commands.contains(&recorded.number));
            let started =
                removed.filter(|recorded| self.tasks.get(&recorded.number).is_some_and(CommandTasks::was_enqueued));
            self.rewound.extend(started.map(|recorded| (Timestamp::from_millis(activation.at), recorded)));

            activation.dropped.retain(|number| !steps.contains(number) && !timers.contains(number));
            for recorded in &mut activation.commands {
                if timers.contains(&recorded.number)
                    && let Command::Timer(timer) = &mut recorded.command
                {
                    timer.start(at);
                }
            }
            if !is_removed {
                self.activations.push_back(activation);
            }
        }
        steps.iter().for_each(|&command| self.reopen_step(command));
        self.rebuild_saga(&steps);
        self.reopen_cleanups();
    }

    /// Rebuilds the saga from the activations that a requeue has left. A workflow resumes only if it has not
    /// compensated. Its final steps run again at the next end. A loser stays undone, unless it is among the `reopened`
    /// steps.
    fn rebuild_saga(&mut self, reopened: &BTreeSet<Number>) {
        let mut old = take(&mut self.saga);
        self.saga.has_passed_pivot = old.has_passed_pivot;
        let mut next_number = 0;
        for activation in &self.activations {
            self.saga.note_result(activation.received, next_number);
            for recorded in &activation.commands {
                self.saga.add(recorded, Timestamp::from_millis(activation.at));
                next_number = recorded.number.saturating_add(1);
            }
        }
        for number in old.losers {
            if !reopened.contains(&number) && self.saga.cleanups.contains_key(&number) {
                self.saga.losers.insert(number);
                self.saga.cleanups.extend(old.cleanups.remove_entry(&number));
            } else if old.cleanups.get(&number).is_some_and(Cleanup::has_begun) && reopened.contains(&number) {
                self.tasks.entry(number).and_modify(CommandTasks::forget_effects);
            }
        }
        for run in old.cleanups.into_values().filter_map(|cleanup| cleanup.run) {
            self.rewound.push((run.started_at, run.step));
        }
    }

    fn skip_failed(&mut self) {
        if self.is_stopped_by_doubt() {
            self.saga.has_skipped_doubts = true;
        }
        for number in Vec::from_iter(self.failed_cleanups().map(|(cleanup, _)| cleanup.declared_by.number)) {
            self.saga.cleanups.entry(number).and_modify(|cleanup| cleanup.is_skipped = true);
        }
        self.continue_ending();
    }

    fn continue_ending(&mut self) {
        self.requeue = None;
        self.saga.was_requeued = true;
        self.first_after_requeue = self.next_number;
        self.reopen_cleanups();
    }

    /// Lets the failed cleanups run again.
    fn reopen_cleanups(&mut self) {
        self.saga.cleanups.values_mut().for_each(|cleanup| cleanup.defect = None);
        let needed = self.saga.cleanups.values().filter(|cleanup| !cleanup.is_skipped);
        for step in Vec::from_iter(needed.filter_map(|cleanup| Some(cleanup.run.as_ref()?.step.number))) {
            if !self.tasks.get(&step).is_some_and(CommandTasks::has_succeeded) {
                self.reopen_step(step);
            }
        }
    }

    /// Lets the unsuccessful tasks of a step run again, under a new number.
    fn reopen_step(&mut self, command: Number) {
        let number = self.next_number;
        self.next_number = number.saturating_add(1);
        self.reopened.insert(number, command);
        self.tasks.entry(command).and_modify(|tasks| tasks.reopen(number));
    }

    /// Encodes an entry that the caller is about to write, and returns it with the number of earlier writes. A later
    /// read skips the entry: an execution has already applied its own progress, and other entries are followed by a new
    /// journal.
    pub(super) fn prepare_write(&mut self, entry: &Entry) -> Result<(Box<RawValue>, u64), Stop> {
        let json = to_raw_value(entry).map_err(unencodable)?;
        self.unconfirmed.push_back(json.clone());
        self.started_at.get_or_insert(self.now);
        self.writes += 1;
        Ok((json, self.writes - 1))
    }

    /// Returns true if the recorded timeout is shorter than the `current` one.
    pub(super) fn must_extend_timeout(&self, current: Option<Duration>) -> bool {
        self.timeout_ms.is_some_and(|recorded| recorded != self.timeout(current).map_or(0, millis))
            && !self.is_decided()
    }

    /// Adds the workflow's timeout to its first progress, and to any progress that extends it.
    pub(super) fn record_timeout(&mut self, current: Option<Duration>, progress: &mut Progress) {
        if self.timeout_ms.is_none() || self.must_extend_timeout(current) {
            self.timeout_ms = Some(self.timeout(current).map_or(0, millis));
            progress.timeout_ms = self.timeout_ms;
        }
    }

    /// Returns the recorded timeout or the `current` one, whichever is longer. So a deployment can rescue started
    /// workflows, but never cancels them.
    pub(super) fn timeout(&self, current: Option<Duration>) -> Option<Duration> {
        match self.timeout_ms {
            None => current,
            Some(0) => None,
            Some(recorded) => current.map(|current| current.max(Duration::from_millis(recorded))),
        }
    }

    /// Returns when a timeout cancels the workflow, or `None` if a cancellation would change nothing any more.
    pub(super) fn deadline(&self, timeout: Option<Duration>) -> Option<Timestamp> {
        if self.is_decided() { None } else { Some(self.started_at.unwrap_or(self.now).plus(self.timeout(timeout)?)) }
    }

    /// Returns the end of the recorded timeout, even if the workflow is already ending.
    pub(super) fn recorded_deadline(&self) -> Option<Timestamp> {
        Some(self.started_at?.plus(Duration::from_millis(self.timeout_ms.filter(|&timeout| timeout > 0)?)))
    }

    /// Returns true if a cancellation would change nothing any more.
    pub(super) fn is_decided(&self) -> bool {
        self.cancellation.is_some() || self.has_concluded || self.saga.ending.is_some() || self.saga.has_passed_pivot
    }

    /// Returns true if a step has ended since a time, and was cancelled or has run inline. The deadline stops an inline
    /// step without a request in the store, so even its result may be cut short.
    pub(super) fn has_stopped_step_since(&self, time: Timestamp) -> bool {
        let mut steps = self.tasks.values().filter(|tasks| tasks.last_end_at >= time);
        steps.any(|tasks| !tasks.inline.is_empty() || tasks.ends.values().any(|end| end.status == Status::Cancelled))
    }

    fn received_signals(&self) -> HashSet<Position> {
        self.activations.iter().filter_map(|activation| activation.received?.signal).collect()
    }

    /// Returns the signals that no activation has received. The journal need not be whole, because an execution removes
    /// each signal that it consumes.
    pub(super) fn unread_signals(&self) -> impl Iterator<Item = (Position, &ReceivedSignal)> {
        let received = self.received_signals();
        self.signals
            .iter()
            .map(|(&position, signal)| (position, signal))
            .filter(move |(position, _)| !received.contains(position))
    }

    /// Notes that these signals have become dead letters.
    pub(super) fn keep_signals(&mut self, positions: &[Position]) {
        self.kept_signals.extend(positions.iter().filter_map(|position| self.signals.remove_entry(position)));
    }

    /// Returns the unread signals that a worker could not decode or decrypt.
    pub(super) fn unreadable_signals(&self) -> impl Iterator<Item = (Position, &ReceivedSignal)> {
        self.unread_signals().filter(|(position, _)| self.unreadable.contains(position))
    }

    /// Returns how many signals the workflow has received or dropped, in all of its rounds.
    pub(super) fn handled_signals(&self) -> u64 {
        self.signal_count.saturating_sub(self.unread_signals().count() as u64)
    }

    /// Returns the first entry of a new history, and the entries that it takes over: the unread signals and the open
    /// requests.
    pub(super) fn new_history(
        &self,
        first_after_requeue: Number,
        round: u32,
    ) -> (Entry, Vec<(Timestamp, HistoryEntry)>) {
        let mut carried_over = Vec::new();
        let mut unreadable = Vec::new();
        let mut drop_requests = self.drop_requests.clone();
        let request = |(_, name): (_, Option<String>)| {
            (self.now, name.map_or(HistoryEntry::DropSignals, HistoryEntry::DropSignalsNamed))
        };
        for (position, signal) in self.unread_signals() {
            carried_over.extend(drop_requests.extract_if(..position, |_, _| true).map(request));
            let ReceivedSignal { at, name, value } = signal.clone();
            carried_over.push((at, HistoryEntry::Signal { name, value }));
            if self.unreadable.contains(&position) {
                // This is its new position, because `Entry::Begin` has position 0.
                unreadable.push(carried_over.len());
            }
        }
        carried_over.extend(drop_requests.into_iter().map(request));
        if let Some(Cancellation { at, reason, force, .. }) = self.cancellation.clone() {
            carried_over.push((at, HistoryEntry::Cancel { reason, force }));
        }
        let started_at = if self.saga.has_passed_pivot { None } else { self.started_at.map(Timestamp::as_millis) };
        let timeout_ms = started_at.and(self.timeout_ms);
        (
            Entry::Begin {
                next_number: self.next_number,
                first_after_requeue,
                round,
                started_at,
                timeout_ms,
                unreadable,
            },
            carried_over,
        )
    }

    /// Returns true if the workflow has a cleanup to run, or may still declare one. The journal must be whole.
    pub(super) fn may_need_cleanup(&self) -> bool {
        if self.unfinished_cleanups().next().is_some() || self.has_steps_in_doubt() {
            return true;
        }
        // A new round may begin by declaring a compensation for the earlier rounds.
        if self.round > 0 && self.activations.is_empty() {
            return true;
        }
        // The function may declare a cleanup when it learns that a step has succeeded.
        if !self.running_steps().is_empty() {
            return true;
        }
        let closed: BTreeSet<_> = self.activations.iter().flat_map(Activation::closed).collect();
        let mut open = self.commands().filter(|recorded| !closed.contains(&recorded.number));
        open.any(|step| self.tasks.get(&step.number).is_some_and(CommandTasks::has_succeeded))
    }

    /// Returns the recorded commands of the activations that are not consumed.
    pub(super) fn commands(&self) -> impl Iterator<Item = &Recorded> {
        self.activations.iter().flat_map(|activation| &activation.commands)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_to_drop_signals_keeps_its_place_in_a_new_history() {
        let signal = || HistoryEntry::Signal { name: "go".into(), value: serde_json::from_str("1").unwrap() };
        let mut journal = Journal::default();
        for (position, entry) in [signal(), HistoryEntry::DropSignals, signal()].into_iter().enumerate() {
            journal.apply_message(position, Timestamp::default(), entry);
        }
        let (_, carried_over) = journal.new_history(0, 1);
        assert!(matches!(carried_over[..], [_, (_, HistoryEntry::DropSignals), _]));
    }
}
