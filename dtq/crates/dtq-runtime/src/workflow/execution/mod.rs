//! One execution of a workflow function: it replays the recorded activations, and then adds new ones.
//!
//! Each new activation has three phases:
//!
//! 1. The [`Mailbox`] chooses the next result: that of a step, a timer or a signal.
//! 2. [`Execution::offer`] offers it to its future, and polls the function until it waits again.
//! 3. [`Execution::record`] numbers the commands that the function has issued, and opens them. A command is *open*
//!    until its future completes or is dropped.
//!
//! Nothing here calls the store. The attempt takes the new activations and tasks (`output.rs`), and writes them.

mod cleanups;
mod ending;
mod output;
mod replay;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::mem::take;

use bytes::Bytes;
use dtq_core::internal::counts;
use dtq_core::store::Milestone;
use dtq_core::types::Timestamp;
pub(super) use output::KeyedCall;
use output::Pending;

use super::commands::{Command, call_fingerprint};
use super::determinism;
use super::entries::{Activation, Number, Position, Progress, Received, Recorded};
use super::errors::Stop;
use super::function::{self, Function, Program};
use super::futures::{FutureId, Issued, Phase, Value};
use super::journal::{Journal, ReceivedSignal};
use super::mailbox::{Mailbox, Open};
use super::saga::Ending;
use super::signals;
use super::step::CleanupCalls;
use crate::task::outcome::AttemptOutcome;

/// The maximum number of activations in a history. A worker without the cached execution replays all of them.
const MAX_ACTIVATIONS: usize = 50_000;
/// The maximum number of commands in an activation, which is written in one transition.
const MAX_COMMANDS: usize = 10_000;
/// The length of a history up to which a test or the CLI verifies every replay that has branches.
const MAX_CHECKED_ACTIVATIONS: usize = 128;

/// What the workflow does after its new activations.
pub(super) enum Next {
    /// It is suspended until a result, a signal or a cancellation arrives, or at most `until` its first timer.
    /// `waits_for` is shown to operators.
    Wait {
        until: Option<Timestamp>,
        waits_for: String,
    },
    End(AttemptOutcome),
    /// It continues as new with these arguments.
    Continue(Bytes),
}

/// What became of a result that was offered to the function.
enum OfferOutcome {
    Received,
    /// It was received, and the function has then made a call that is invalid for this reason.
    InvalidCall(String),
    /// The function does not await its future.
    Ignored,
    /// The future cannot decode or decrypt it.
    Unreadable(String),
}

pub(super) struct Execution {
    pub(super) journal: Journal,
    pub(super) mailbox: Mailbox,
    /// In bytes. A larger result is a failure, which must be known before the workflow commits.
    pub(super) max_result: usize,
    function: Function,
    /// The number of activations so far.
    activations: usize,

    /// The tasks that are left to enqueue, by the number of their command.
    pending: BTreeMap<Number, Pending>,
    /// The steps whose futures were dropped.
    abandoned: BTreeSet<Number>,
    /// The losers and the unfinished child workflows that the function has dropped, each with its [`Open::calls`].
    undone_calls: HashMap<Number, HashSet<u64>>,
    /// For each call, the latest step that has made it.
    latest_steps: HashMap<u64, Number>,
    /// Pairs of steps that share a call, and of which one has a compensation.
    equal_steps: BTreeSet<(Number, Number)>,
    /// The steps whose failure the function has received.
    failed_steps: BTreeSet<Number>,
    /// The new activations that are not written yet.
    progress: Progress,
    /// The milestone that the next write reports to the store.
    pub(super) milestone: Option<Milestone>,

    /// The store's numbers of the steps that this execution has cancelled.
    cancelled: BTreeSet<Number>,
    /// The calls of each cleanup, by the number of the command that has declared it.
    cleanup_calls: HashMap<Number, CleanupCalls>,
}

impl Execution {
    pub(super) fn new(program: Program, journal: Journal) -> Self {
        Self {
            journal,
            mailbox: Mailbox::default(),
            max_result: usize::MAX,
            function: Function::new(program),
            activations: 0,
            pending: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            undone_calls: HashMap::new(),
            latest_steps: HashMap::new(),
            equal_steps: BTreeSet::new(),
            failed_steps: BTreeSet::new(),
            progress: Progress::default(),
            milestone: None,
            cancelled: BTreeSet::new(),
            cleanup_calls: HashMap::new(),
        }
    }

    pub(super) fn program(&self) -> &Program {
        &self.function.program
    }

    /// Estimates the size of the arguments, results, signals, calls and open commands that the execution may contain,
    /// in bytes.
    pub(super) fn data_size(&self) -> usize {
        const OPEN_COMMAND_SIZE: usize = 1024;
        self.program().payload.len()
            + self.journal.value_bytes
            + self.pending.values().map(Pending::payload_bytes).sum::<usize>()
            + self.latest_steps.capacity() * size_of::<(u64, Number)>()
            + (self.mailbox.len() + self.cleanup_calls.len()) * OPEN_COMMAND_SIZE
    }

    /// Returns true if the function is not activated again: it has returned or continues as new, or its ending is
    /// recorded.
    pub(super) fn has_ended(&self) -> bool {
        self.has_returned() || self.function.flow.shared().continuation.is_some() || self.journal.saga.ending.is_some()
    }

    /// Returns true if the function receives no further signal, not even in another round.
    pub(super) fn is_closed(&self) -> bool {
        match self.journal.saga.ending {
            Some(Ending::Continued(_)) => false,
            Some(_) => true,
            None => self.has_returned() || self.journal.is_surely_undone(),
        }
    }

    pub(super) fn has_returned(&self) -> bool {
        self.function.returned.is_some()
    }

    /// Returns true if the function has returned an error.
    pub(super) fn has_failed(&self) -> bool {
        self.function.returned.as_ref().is_some_and(|outcome| !matches!(outcome, AttemptOutcome::Succeeded(_)))
    }

    /// Returns true if nothing may be written before the function is [verified](Self::verify). `is_check` is true for
    /// the stricter [`Host::Check`](super::runtime::Host::Check).
    pub(super) fn needs_verification(&mut self, is_check: bool) -> bool {
        if self.function.flow.shared().trace.take_inexact() {
            return true;
        }
        is_check && self.has_branches() && self.activations <= MAX_CHECKED_ACTIVATIONS
    }

    /// Returns a deprecated patch that the workflow has passed without a marker.
    pub(super) fn early_deprecation(&self) -> Option<String> {
        self.function.flow.shared().early_deprecation.clone()
    }

    pub(super) fn has_branches(&self) -> bool {
        self.function.flow.shared().trace.has_branches()
    }

    /// Returns the journal of a history, with the events of inline steps that are not written yet.
    pub(super) fn with_unwritten_events(&self, mut journal: Journal) -> Journal {
        self.progress.inline.iter().for_each(|entry| journal.apply_inline(entry.clone()));
        journal
    }

    /// Checks that the function issues the same commands whenever `run` is called on a new execution.
    pub(super) fn verify<T>(program: &Program, journal: &Journal, run: impl Fn(&mut Self) -> T) -> Result<(), Stop> {
        let _muted = function::mute();
        determinism::verify(|| {
            let mut execution = Self::new(program.clone(), journal.clone());
            run(&mut execution);
            execution.function.flow.shared().trace.hash()
        })
    }

    /// Replays the history, and then activates the function until it waits or ends.
    pub(super) fn run(&mut self) -> Result<Next, Stop> {
        self.replay()?;
        for number in take(&mut self.journal.completed) {
            self.mailbox.complete(number, &self.journal);
        }

        self.function.flow.shared().phase = Phase::Live;
        if self.activations == 0 {
            self.activate(None)?;
        }
        while let Some(received) = self.next_result()
            && !self.has_ended()
        {
            self.activate(Some(received))?;
        }
        self.drop_signals();
        self.next()
    }

    fn next_result(&self) -> Option<Received> {
        if !self.journal.is_being_cancelled() {
            self.mailbox.next(&self.journal)
        } else if self.journal.running_pivots().is_empty() {
            // A cancelled function starts no tasks, but it may declare a cleanup that needs the result of a step.
            self.mailbox.next_success(&self.journal)
        } else {
            // The outcome of the pivot decides whether the cancellation is too late.
            None
        }
    }

    /// Gives the function a new result, or starts it if `received` is `None`, and records what it does.
    fn activate(&mut self, received: Option<Received>) -> Result<(), Stop> {
        // The first activation starts the function without a result, and does not count towards the limit.
        if self.activations > MAX_ACTIVATIONS {
            return Err(Stop::Blocked(format!(
                "its history has {MAX_ACTIVATIONS} results, which is the limit: call `flow.continue_as_new(..)` \
                 periodically, and use `flow.run_many(..)` for many steps of the same task"
            )));
        }

        let now = self.journal.now.max(self.function.flow.now());
        match self.offer(received, now)? {
            OfferOutcome::Received => return self.end_activation(received, None),
            OfferOutcome::InvalidCall(reason) => return self.end_activation(received, Some(reason)),
            OfferOutcome::Ignored => {}
            // The function can wait for another signal, but a step has only this result.
            OfferOutcome::Unreadable(error) => match received.and_then(|received| received.signal) {
                Some(position) => self.skip_signal(position, &error),
                None => return Err(self.unreadable(received, &error)),
            },
        }
        self.observe();
        Ok(())
    }

    /// Records the commands of a new activation. If one is invalid, none of them starts.
    fn end_activation(&mut self, received: Option<Received>, invalid_call: Option<String>) -> Result<(), Stop> {
        let mut issued = self.function.flow.shared().take_issued();
        let now = self.journal.now;
        let reason = match invalid_call.map(Stop::Failed).or_else(|| issued.iter().find_map(|own| own.check(now).err()))
        {
            None => return self.record(received, issued),
            Some(Stop::Failed(reason)) => reason,
            Some(blocked) => return Err(blocked),
        };
        issued.retain(|own| own.outlasts_invalid_call(now));
        self.record(received, issued)?;
        self.abort(reason)
    }

    /// Leaves a signal unread that the function cannot decode or decrypt, and reports that once.
    fn skip_signal(&mut self, position: Position, error: &str) {
        self.mailbox.skipped.insert(position);
        if let Some(signal) = self.journal.signals.get(&position)
            && self.journal.unreadable.insert(position)
        {
            self.progress.unreadable.push(position);
            tracing::warn!(signal = signal.name, error, "signal cannot be read; it is kept for another version");
            self.function
                .flow
                .log(format!("skipped the signal {:?}, because its value cannot be read: {error}", signal.name));
        }
    }

    /// Drops the signals for which an operator has asked.
    fn drop_signals(&mut self) {
        for (request, name) in take(&mut self.journal.drop_requests) {
            let is_selected = |&(position, signal): &(Position, &ReceivedSignal)| match &name {
                Some(name) => signal.name == *name,
                None => self.journal.unreadable.contains(&position),
            };
            let selected = self.journal.unread_signals().filter(is_selected).map(|(position, _)| position);
            let dropped: Vec<_> = selected.filter(|&position| position < request).collect();
            let signals: Vec<_> = dropped.iter().filter_map(|position| self.journal.signals.remove(position)).collect();
            let flow = &self.function.flow;
            match name {
                Some(name) => {
                    let signals = counts::count(signals.len() as u64, "unread signal");
                    flow.log(format!("dropped {signals} named {name:?} at an operator's request"));
                }
                None => signals.iter().for_each(|signal| {
                    flow.log(format!("dropped the unreadable signal {:?} at an operator's request", signal.name));
                }),
            }
            self.progress.dropped_signals.get_or_insert_default().extend(dropped);
        }
    }

    /// Starts the function, or offers it a result. Polls it until it waits again.
    fn offer(&mut self, received: Option<Received>, now: Timestamp) -> Result<OfferOutcome, Stop> {
        let flow = self.function.flow.clone();
        if let Some(received) = received {
            self.mailbox.set_awaited(received.command, false, &self.journal);
            let Some((future, value)) = self.value_of(received) else { return Ok(OfferOutcome::Ignored) };
            let value = match value {
                Value::Signal(stored) => match signals::unseal(&stored) {
                    Ok(value) => Value::Signal(value),
                    Err(error) => {
                        self.mailbox.set_awaited(received.command, true, &self.journal);
                        return Ok(OfferOutcome::Unreadable(error));
                    }
                },
                other => other,
            };
            let Some(waker) = flow.shared().take_waker(future) else { return Ok(OfferOutcome::Ignored) };
            flow.shared().offer = Some((future, value));
            waker.wake();
        }

        let before = std::mem::replace(&mut flow.shared().now, now);
        self.function.run();
        let mut shared = flow.shared();
        let is_ignored = shared.offer.take().is_some();
        let rejection = shared.rejection.take();
        let stopped = shared.stopped.take();

        let not_received =
            if is_ignored { Some(OfferOutcome::Ignored) } else { rejection.map(OfferOutcome::Unreadable) };
        if let Some(outcome) = not_received {
            if let Some(stop) = stopped {
                return Err(stop);
            }
            // No activation is recorded, so a replay would not see the new time.
            shared.now = before;
            return Ok(outcome);
        }

        let outcome = match stopped {
            None => OfferOutcome::Received,
            Some(Stop::Failed(reason)) => OfferOutcome::InvalidCall(reason),
            Some(blocked) => return Err(blocked),
        };
        self.activations += 1;
        if let Some(received) = received {
            self.consume(received);
        }
        Ok(outcome)
    }

    fn value_of(&self, received: Received) -> Option<(FutureId, Value)> {
        let open = self.mailbox.get(received.command)?;
        let value = match (&open.recorded.command, received.signal) {
            (Command::Step(invocation), _) => {
                let ends = self.journal.tasks.get(&received.command)?.ends.values();
                Value::Steps(ends.map(|end| super::command_tasks::output_of(&invocation.task, end)).collect())
            }
            (_, Some(position)) => Value::Signal(self.journal.signals.get(&position)?.value.clone()),
            (_, None) => Value::Unit,
        };
        Some((open.future, value))
    }

    /// Closes a command whose result the function has received.
    fn consume(&mut self, received: Received) {
        self.mailbox.remove(received.command, &self.journal);
        if let Some(position) = received.signal {
            self.journal.signals.remove(&position);
        }
        if self.journal.tasks.get(&received.command).is_some_and(|tasks| !tasks.has_succeeded()) {
            self.failed_steps.insert(received.command);
        }
        self.journal.forget_step(received.command);
        self.pending.remove(&received.command);
    }

    /// Adds a new activation.
    fn record(&mut self, received: Option<Received>, issued: Vec<Issued>) -> Result<(), Stop> {
        if issued.len() > MAX_COMMANDS {
            return Err(Stop::Failed(format!(
                "it issued {} commands at once, but the limit is {MAX_COMMANDS}: use `flow.run_many(..)` for many \
                 steps of the same task",
                issued.len()
            )));
        }

        self.journal.saga.note_result(received, self.journal.next_number);
        let mut commands = Vec::with_capacity(issued.len());
        for issued in issued {
            let recorded = Recorded::new(self.journal.next_number, &issued, self.journal.now)?;
            self.journal.add_command(&recorded, self.function.flow.now());
            self.open(issued, recorded.clone()).map_err(Stop::Failed)?;
            commands.push(recorded);
        }

        let dropped = self.observe();
        self.progress.activations.push(Activation {
            at: self.function.flow.now().as_millis(),
            received,
            commands,
            dropped,
        });
        Ok(())
    }

    /// Starts to track the future, the cleanup and the tasks of a command.
    ///
    /// Fails if the command has invalid tasks. Tasks that are already enqueued are not checked, because their options
    /// may have changed since then.
    fn open(&mut self, mut issued: Issued, recorded: Recorded) -> Result<(), String> {
        let number = recorded.number;
        let is_step = recorded.command.is_step();
        let kind = recorded.command.step_kind();
        if let Some(calls) = issued.cleanup.take() {
            self.cleanup_calls.insert(number, calls);
        }
        if issued.has_future() {
            // An inline step has no compensation, and its arguments may be large.
            let queued = if issued.runs_inline() { &[][..] } else { &issued.tasks };
            let calls: HashSet<_> = queued.iter().map(call_fingerprint).collect();
            for earlier in calls.iter().filter_map(|&call| self.latest_steps.insert(call, number)) {
                if recorded.cleanup.is_some() || self.journal.saga.cleanups.contains_key(&earlier) {
                    self.equal_steps.insert((earlier, number));
                }
            }
            self.mailbox.add(Open { future: issued.id, recorded, calls });
        }
        let Some(tasks) = self.journal.tasks.get(&number) else { return Ok(()) };
        if !tasks.are_enqueued() {
            self.pending.insert(number, Pending::new(issued, kind)?);
        } else if !is_step {
            // The workflow does not track a detached task once it is enqueued.
            self.journal.tasks.remove(&number);
        }
        Ok(())
    }

    /// Takes note of the futures that the function has awaited and dropped. Returns the commands of the dropped ones.
    pub(super) fn observe(&mut self) -> Vec<Number> {
        let mut shared = self.function.flow.shared();
        let awaited = take(&mut shared.awaited);
        let dropped = take(&mut shared.dropped);
        drop(shared);

        for future in awaited {
            let Some(number) = self.mailbox.number_of(future) else { continue };
            self.mailbox.set_awaited(number, true, &self.journal);
        }
        let dropped: Vec<_> = dropped.into_iter().filter_map(|future| self.mailbox.number_of(future)).collect();
        for &number in &dropped {
            // A function that fails drops its steps too, but a requeue may continue them.
            if !self.has_failed() {
                self.go_on_without(number);
            }
            self.mailbox.remove(number, &self.journal);
            self.pending.remove(&number);
            self.abandoned.insert(number);
        }
        dropped
    }

    /// Records that the function does not wait for an open command, if that leaves something to undo.
    fn go_on_without(&mut self, number: Number) {
        if let Some(Open { recorded, calls, .. }) = self.mailbox.get(number)
            && (recorded.cleanup.is_some() || recorded.calls_workflow)
            && !calls.is_empty()
        {
            self.undone_calls.insert(number, calls.clone());
        }

        let saga = &mut self.journal.saga;
        if saga.ending.is_none()
            && saga.cleanups.get(&number).is_some_and(|cleanup| !cleanup.has_begun())
            && saga.losers.insert(number)
        {
            self.progress.losers.push(number);
        }
    }

    fn unreadable(&self, received: Option<Received>, error: &str) -> Stop {
        let open = received.and_then(|received| self.mailbox.get(received.command));
        let command =
            open.map(|open| format!("{} ({})", open.recorded.command, open.recorded.source)).unwrap_or_default();
        Stop::Blocked(format!(
            "the recorded result of {command} cannot be read: {error}; deploy a version whose types and encryption \
             keys can read the old value"
        ))
    }
}
