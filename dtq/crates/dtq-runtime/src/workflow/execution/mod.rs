//! One execution of a workflow function: it replays the recorded turns, and then takes new ones.

mod cleanups;
mod ending;
mod output;
mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bytes::Bytes;
use dtq_core::store::Milestone;
use dtq_core::types::Timestamp;
use output::Pending;

use super::commands::Command;
use super::determinism;
use super::errors::Stop;
use super::function::{self, Function, Program};
use super::futures::{FutureId, Issued, Phase, Value};
use super::journal::{Journal, Number, Position, Progress, Received, Recorded, Turn};
use super::mailbox::Mailbox;
use super::step::CleanupCalls;
use crate::task::outcome::AttemptOutcome;

/// The maximum number of turns in a history. A worker without the cached execution replays all of them.
const MAX_TURNS: usize = 50_000;
/// The maximum number of commands in a turn, which is written in one transition.
const MAX_COMMANDS: usize = 10_000;
/// The length of a history up to which a test or a command verifies every replay that has branches.
const MAX_CHECKED_TURNS: usize = 128;

/// What the workflow does after its new turns.
pub(super) enum Next {
    /// It waits for the first timer, and for the steps and signals that the text names.
    Wait(Option<Timestamp>, String),
    End(AttemptOutcome),
    /// It continues as new with these arguments.
    Continue(Bytes),
}

/// What became of a result that was offered to the function.
enum Delivery {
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
    /// The number of turns so far.
    turns: usize,

    pending: BTreeMap<Number, Pending>,
    /// The steps whose futures were dropped.
    abandoned: BTreeSet<Number>,
    /// The new turns that are not written yet.
    progress: Progress,
    /// What the workflow reaches with them.
    pub(super) milestone: Option<Milestone>,

    /// The store's numbers of the steps that this execution has cancelled.
    cancelled: BTreeSet<Number>,
    /// By the number of the command that has declared them.
    cleanup_calls: BTreeMap<Number, CleanupCalls>,
}

impl Execution {
    pub(super) fn new(program: Program, journal: Journal) -> Self {
        Self {
            journal,
            mailbox: Mailbox::default(),
            max_result: usize::MAX,
            function: Function::new(program),
            turns: 0,
            pending: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            progress: Progress::default(),
            milestone: None,
            cancelled: BTreeSet::new(),
            cleanup_calls: BTreeMap::new(),
        }
    }

    pub(super) fn program(&self) -> &Program {
        &self.function.program
    }

    /// Estimates the size of the arguments, results, signals and open commands that the execution may hold, in bytes.
    pub(super) fn data_size(&self) -> usize {
        const OPEN_COMMAND_SIZE: usize = 1024;
        self.program().payload.len()
            + self.journal.value_bytes
            + (self.mailbox.len() + self.cleanup_calls.len()) * OPEN_COMMAND_SIZE
    }

    /// Returns true if the function takes no further turn: it has returned or continues as new, or its ending is recorded.
    pub(super) fn has_ended(&self) -> bool {
        self.function.returned.is_some()
            || self.function.flow.shared().continuation.is_some()
            || self.journal.saga.ending.is_some()
    }

    /// Returns true if the function has returned an error.
    pub(super) fn has_failed(&self) -> bool {
        self.function.returned.as_ref().is_some_and(|outcome| !matches!(outcome, AttemptOutcome::Succeeded(_)))
    }

    /// Returns true if nothing may be written before the function is [verified](Self::verify). `is_check`: see
    /// [`Host::Check`](super::runtime::Host::Check).
    pub(super) fn needs_verification(&mut self, is_check: bool) -> bool {
        let is_in_doubt = self.function.flow.shared().trace.take_doubt();
        is_in_doubt || is_check && self.has_branches() && self.turns <= MAX_CHECKED_TURNS
    }

    pub(super) fn has_branches(&self) -> bool {
        self.function.flow.shared().trace.has_branches()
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

    /// Replays the history, and then takes turns until the function waits or ends.
    pub(super) fn run(&mut self) -> Result<Next, Stop> {
        self.replay()?;
        for number in take(&mut self.journal.completed) {
            self.mailbox.complete(number, &self.journal);
        }

        self.function.flow.shared().phase = Phase::Live;
        if self.turns == 0 {
            self.take_turn(None)?;
        }
        while let Some(received) = self.next_result().filter(|_| !self.has_ended()) {
            self.take_turn(Some(received))?;
        }
        self.drop_signals();
        self.next()
    }

    fn next_result(&self) -> Option<Received> {
        if !self.journal.is_being_cancelled() {
            self.mailbox.next(&self.journal)
        } else if self.journal.running_pivots().is_empty() {
            // The function starts nothing, but may declare a cleanup that needs such a result.
            self.mailbox.next_success(&self.journal)
        } else {
            None
        }
    }

    fn take_turn(&mut self, received: Option<Received>) -> Result<(), Stop> {
        if self.turns > MAX_TURNS {
            return Err(Stop::Blocked(format!(
                "its history has {MAX_TURNS} results, which is the limit: call `flow.continue_as_new(..)` \
                 periodically, and use `flow.run_many(..)` for many steps of the same task"
            )));
        }

        let now = self.journal.now.max(self.function.flow.now());
        match (self.deliver(received, now)?, received.and_then(|received| received.signal)) {
            (Delivery::Received, _) => return self.end_turn(received, None),
            (Delivery::InvalidCall(reason), _) => return self.end_turn(received, Some(reason)),
            (Delivery::Ignored, _) => {}
            (Delivery::Unreadable(error), None) => return Err(self.unreadable(received, &error)),
            (Delivery::Unreadable(error), Some(position)) => self.skip_signal(position, &error),
        }
        self.observe();
        Ok(())
    }

    /// Records the commands of a new turn. If one is invalid, none of them starts.
    fn end_turn(&mut self, received: Option<Received>, invalid_call: Option<String>) -> Result<(), Stop> {
        let mut issued = self.function.flow.shared().take_issued();
        let Some(reason) = invalid_call.or_else(|| issued.iter().find_map(|issued| issued.check().err())) else {
            return self.record(received, issued);
        };
        issued.retain(Issued::outlasts_invalid_call);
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

    /// Drops the unreadable signals if an operator has asked for that.
    fn drop_signals(&mut self) {
        let Some(request) = self.journal.drop_request.take() else { return };
        let unreadable = self.journal.unreadable_signals().map(|(position, _)| position);
        let dropped: Vec<_> = unreadable.filter(|&position| position < request).collect();
        for signal in dropped.iter().filter_map(|position| self.journal.signals.remove(position)) {
            self.function.flow.log(format!("dropped the unreadable signal {:?} at an operator's request", signal.name));
        }
        self.progress.dropped_signals = Some(dropped);
    }

    /// Starts the function, or offers it a result. Polls it until it waits again.
    fn deliver(&mut self, received: Option<Received>, now: Timestamp) -> Result<Delivery, Stop> {
        let flow = self.function.flow.clone();
        if let Some(received) = received {
            self.mailbox.set_awaited(received.command, false, &self.journal);
            let Some((future, value)) = self.value_of(received) else { return Ok(Delivery::Ignored) };
            let Some(waker) = flow.shared().take_waker(future) else { return Ok(Delivery::Ignored) };
            flow.shared().offer = Some((future, value));
            waker.wake();
        }

        let before = std::mem::replace(&mut flow.shared().now, now);
        self.function.run();
        let mut shared = flow.shared();
        let not_received =
            shared.offer.take().map(|_| Delivery::Ignored).or(shared.rejection.take().map(Delivery::Unreadable));
        let delivery = match (shared.stopped.take(), not_received) {
            (None, None) => Delivery::Received,
            (Some(Stop::Failed(reason)), None) => Delivery::InvalidCall(reason),
            (Some(stop), _) => return Err(stop),
            (None, Some(delivery)) => {
                shared.now = before;
                return Ok(delivery);
            }
        };
        self.turns += 1;
        received.into_iter().for_each(|received| self.consume(received));
        Ok(delivery)
    }

    fn value_of(&self, received: Received) -> Option<(FutureId, Value)> {
        let open = self.mailbox.get(received.command)?;
        let value = match (&open.recorded.command, received.signal) {
            (Command::Step(invocation), _) => {
                let results = self.journal.tasks.get(&received.command)?.results(&invocation.task);
                Value::Steps(results.map(|result| result.map(ToOwned::to_owned)).collect())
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
        self.journal.forget_step(received.command);
        self.pending.remove(&received.command);
    }

    /// Adds a new turn.
    fn record(&mut self, received: Option<Received>, issued: Vec<Issued>) -> Result<(), Stop> {
        if issued.len() > MAX_COMMANDS {
            return Err(Stop::Failed(format!(
                "it issued {} commands at once, but the limit is {MAX_COMMANDS}: use `flow.run_many(..)` for many \
                 steps of the same task",
                issued.len()
            )));
        }

        let mut commands = Vec::with_capacity(issued.len());
        for issued in issued {
            let recorded = Recorded::new(self.journal.next_number, &issued, self.journal.now)?;
            self.journal.add_command(&recorded, self.function.flow.now());
            self.open(issued, recorded.clone()).map_err(Stop::Failed)?;
            commands.push(recorded);
        }

        let dropped = self.observe();
        self.progress.turns.push(Turn { at: self.function.flow.now().as_millis(), received, commands, dropped });
        Ok(())
    }

    /// Fails if the command has invalid tasks. Tasks that are already enqueued are not checked, because their options may have
    /// changed since then.
    fn open(&mut self, mut issued: Issued, recorded: Recorded) -> Result<(), String> {
        let number = recorded.number;
        let is_step = recorded.command.is_step();
        let kind = recorded.command.step_kind();
        self.cleanup_calls.extend(issued.cleanup.take().map(|calls| (number, calls)));
        if issued.has_future() {
            self.mailbox.add(issued.id, recorded);
        }
        match self.journal.tasks.get(&number) {
            Some(tasks) if !tasks.are_enqueued() => {
                self.pending.insert(number, Pending::new(issued, kind)?);
            }
            _ if !is_step => drop(self.journal.tasks.remove(&number)),
            _ => {}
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
            self.mailbox.remove(number, &self.journal);
            self.pending.remove(&number);
            self.abandoned.insert(number);
        }
        dropped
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
