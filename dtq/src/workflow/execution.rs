//! One execution of a workflow function: it replays the recorded turns, and then takes new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bytes::Bytes;

use super::commands::{Command, Invocation, Matching, has_swapped_timers};
use super::errors::Stop;
use super::function::{Function, Program};
use super::futures::{FutureId, Issued, Offer, Phase, Value};
use super::journal::{Journal, Number, Progress, Received, Recorded, Tasks, Turn};
use super::mailbox::Mailbox;
use crate::store::BATCH;
use crate::task::outcome::AttemptOutcome;
use crate::types::{NewTask, Status, Timestamp, WorkflowStep};

/// The maximum number of turns in a history. A worker without the cached execution replays all of them.
const MAX_TURNS: usize = 50_000;
/// The maximum number of commands in a turn, which is written in one transition.
const MAX_COMMANDS: usize = 10_000;
/// The size of the arguments that one transition enqueues, in bytes.
const BATCH_BYTES: usize = 512 << 10;

const PATCH_REMEDY: &str = "deploy the previous version, or guard the change with `flow.patched(..)`; if the code has not changed, \
                            it is not deterministic";

/// What the workflow does after its new turns.
pub(super) enum Next {
    /// It waits for the first timer, and for the steps and signals that the text names.
    Wait(Option<Timestamp>, String),
    End(AttemptOutcome),
    /// It continues as new with these arguments.
    Continue(Bytes),
}

/// Tasks that the function has called, and that may not all be enqueued.
struct Pending {
    tasks: Vec<NewTask>,
    is_step: bool,
    is_workflow: bool,
}

/// The differences between a recorded turn and its replay.
#[derive(Default)]
pub(super) struct Differences {
    /// True if the function did not await the recorded result.
    pub(super) is_refused: bool,
    pub(super) missing: Vec<Recorded>,
    pub(super) extra: Vec<Issued>,
    /// Steps that were reproduced with other arguments, with the new ones.
    pub(super) corrected: Vec<(Number, Invocation)>,
}

pub(super) struct Execution {
    pub(super) journal: Journal,
    pub(super) mailbox: Mailbox,
    function: Function,
    /// The number of turns so far, and the size of their results in bytes.
    turns: usize,
    result_bytes: usize,

    pending: BTreeMap<Number, Pending>,
    /// The steps whose futures were dropped.
    abandoned: BTreeSet<Number>,
    /// The new turns that are not written yet.
    progress: Progress,

    /// True once the steps were cancelled because of a cancellation request.
    has_cancelled_steps: bool,
    /// True once the function has received the cancellation.
    pub(super) is_compensating: bool,
    has_failed_compensation: bool,
}

impl Execution {
    pub(super) fn new(program: Program, journal: Journal) -> Self {
        Self {
            journal,
            mailbox: Mailbox::default(),
            function: Function::new(program),
            turns: 0,
            result_bytes: 0,
            pending: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            progress: Progress::default(),
            has_cancelled_steps: false,
            is_compensating: false,
            has_failed_compensation: false,
        }
    }

    pub(super) fn program(&self) -> &Program {
        &self.function.program
    }

    /// Returns the size of the data that the function has received, and so may hold.
    pub(super) fn data_size(&self) -> usize {
        self.program().payload.len() + self.result_bytes
    }

    /// Returns true if the function has returned or continues as new.
    pub(super) fn has_ended(&self) -> bool {
        self.function.returned.is_some() || self.function.flow.shared().continuation.is_some()
    }

    /// Returns true if the function has returned, but not with success.
    pub(super) fn has_failed(&self) -> bool {
        let has_succeeded = |outcome: &AttemptOutcome| matches!(outcome, AttemptOutcome::Succeeded(_));
        self.function.returned.as_ref().is_some_and(|outcome| self.is_compensating || !has_succeeded(outcome))
    }

    /// Replays the recorded turns that are left. The function may issue further commands only in the last of them.
    pub(super) fn replay(&mut self) -> Result<(), Stop> {
        while let Some(turn) = self.journal.turns.pop_front() {
            let is_last = self.journal.turns.is_empty();
            let differences = self.replay_turn(&turn, is_last, |_| false)?;
            if differences.is_refused || !differences.missing.is_empty() || !is_last && !differences.extra.is_empty() {
                return Err(Stop::Blocked(self.describe(&turn, &differences)));
            }

            if differences.extra.is_empty() {
                self.observe();
            } else {
                self.record(None, differences.extra)?;
            }
        }
        Ok(())
    }

    /// Gives the function the result of a recorded turn, and opens the commands that it reproduces. The caller then calls
    /// [`Self::observe`]. `may_correct` selects the steps that may have other arguments.
    pub(super) fn replay_turn(
        &mut self,
        turn: &Turn,
        is_last: bool,
        may_correct: impl Fn(Number) -> bool,
    ) -> Result<Differences, Stop> {
        // A marker that the function no longer asks for is ignored.
        let (markers, recorded): (Vec<_>, Vec<_>) =
            turn.commands.iter().partition(|recorded| matches!(recorded.command, Command::Patch(_)));
        let mut shared = self.function.flow.shared();
        for marker in markers {
            let Command::Patch(name) = &marker.command else { continue };
            shared.patches.entry(name.clone()).or_insert(true);
        }
        let commands = recorded.iter().map(|recorded| recorded.command.clone());
        shared.phase = if is_last { Phase::LastTurn(commands.collect()) } else { Phase::Replay };
        drop(shared);

        // An invalid call of a newer version must not fail a workflow that the previous version can continue.
        match self
            .deliver(turn.received, Timestamp::from_millis(turn.at))
            .map_err(|stop| Stop::Blocked(stop.into_message()))?
        {
            Offer::Taken => {}
            Offer::Open(..) => return Ok(Differences { is_refused: true, ..Differences::default() }),
            Offer::Mistyped(error) => return Err(self.mistyped(turn.received, &error)),
        }
        let issued = self.function.flow.shared().take_issued();
        self.reproduce(&recorded, issued, may_correct)
    }

    /// Matches issued commands with recorded ones, and opens those that match.
    fn reproduce(
        &mut self,
        recorded: &[&Recorded],
        issued: Vec<Issued>,
        may_correct: impl Fn(Number) -> bool,
    ) -> Result<Differences, Stop> {
        let mut differences = Differences::default();
        let mut matching = Matching::new(issued.iter().map(|issued| (&issued.command, issued.source)));
        let mut found = Vec::new();
        for part in recorded.chunk_by(|one, other| one.extension == other.extension) {
            found.extend(matching.find(&part.iter().map(|recorded| &recorded.command).collect::<Vec<_>>()));
        }
        for (recorded, slot) in recorded.iter().zip(&mut found) {
            if let (Command::Step(old), None, true) = (&recorded.command, *slot, may_correct(recorded.number)) {
                *slot = matching.take(|issued| matches!(issued, Command::Step(new) if old.has_same_tasks(new)));
                let new = slot.and_then(|index| issued[index].command.invocation().cloned());
                differences.corrected.extend(new.map(|new| (recorded.number, new)));
            }
        }

        let pairs = recorded.iter().zip(&found).filter_map(|(old, new)| Some((&old.command, &issued[(*new)?].command)));
        if has_swapped_timers(pairs) {
            return Err(Stop::Blocked(format!(
                "timers that start together have changed places or exchanged their durations, so it is unclear which one is \
                 which: {PATCH_REMEDY}"
            )));
        }

        let mut issued: Vec<_> = issued.into_iter().map(Some).collect();
        for (&recorded, index) in recorded.iter().zip(found) {
            match index.and_then(|index| issued[index].take()) {
                Some(issued) => self.open(issued, recorded.clone()),
                None => differences.missing.push(recorded.clone()),
            }
        }
        differences.extra = issued.into_iter().flatten().collect();
        Ok(differences)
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
        self.next()
    }

    /// Returns true between a cancellation request and the turn in which the function receives it.
    fn is_being_cancelled(&self) -> bool {
        self.journal.cancellation.is_some() && !self.is_compensating
    }

    fn next_result(&self) -> Option<Received> {
        let Self { mailbox, journal, .. } = self;
        if self.is_being_cancelled() {
            // The function must know which steps have succeeded before it compensates for them.
            let cancellation = || mailbox.cancellation().filter(|_| !mailbox.has_running_steps(journal));
            mailbox.next_despite_cancellation(journal).or_else(cancellation)
        } else {
            mailbox.cancellation().filter(|_| self.is_compensating).or_else(|| mailbox.next(journal))
        }
    }

    fn take_turn(&mut self, received: Option<Received>) -> Result<(), Stop> {
        if self.turns > MAX_TURNS {
            return Err(Stop::Blocked(format!(
                "its history has {MAX_TURNS} results, which is the limit: call `flow.continue_as_new(..)` from time to time, \
                 and use `flow.run_many(..)` for many equal steps"
            )));
        }

        let now = self.journal.now.max(self.function.flow.now());
        match (self.deliver(received, now)?, received.and_then(|received| received.signal)) {
            (Offer::Taken, _) => {
                let issued = self.function.flow.shared().take_issued();
                return self.record(received, issued);
            }
            // The function has stopped awaiting this future, although it still holds it.
            (Offer::Open(..), _) => {}
            (Offer::Mistyped(error), None) => return Err(self.mistyped(received, &error)),
            (Offer::Mistyped(error), Some(position)) => {
                let name = self.journal.signals.remove(&position).map(|signal| signal.name).unwrap_or_default();
                tracing::warn!(signal = name, error, "signal discarded: its value has another type");
                self.function
                    .flow
                    .log(format!("discarded the signal {name:?}, because its value has another type: {error}"));
                self.progress.discarded.push(position);
            }
        }
        self.observe();
        Ok(())
    }

    /// Starts the function, or offers it a result. Polls it until it waits again, and returns what became of the offer.
    fn deliver(&mut self, received: Option<Received>, now: Timestamp) -> Result<Offer, Stop> {
        let flow = self.function.flow.clone();
        if let Some(received) = received {
            let Some((future, value)) = self.value_of(received) else { return Ok(Offer::Open(0, Value::Unit)) };
            self.mailbox.set_awaited(received.command, false, &self.journal);
            let waker = flow.shared().take_waker(future);
            let Some(waker) = waker else { return Ok(Offer::Open(future, value)) };
            flow.shared().offer = Offer::Open(future, value);
            waker.wake();
        }

        let before = std::mem::replace(&mut flow.shared().now, now);
        self.function.run();
        let mut shared = flow.shared();
        if let Some(stop) = shared.stopped.take() {
            return Err(stop);
        }

        let offer = take(&mut shared.offer);
        if matches!(offer, Offer::Taken) {
            self.turns += 1;
            received.into_iter().for_each(|received| self.consume(received));
        } else {
            shared.now = before;
        }
        Ok(offer)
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
        let Some(open) = self.mailbox.remove(received.command, &self.journal) else { return };
        if let Some(signal) = received.signal.and_then(|position| self.journal.signals.remove(&position)) {
            self.result_bytes += signal.value.get().len();
        }
        if let Some(tasks) = self.journal.tasks.remove(&received.command) {
            self.result_bytes += tasks.ends.values().map(|end| end.value.get().len()).sum::<usize>();
            self.has_failed_compensation |= self.is_compensating && !open.is_cancelled && !tasks.has_succeeded();
        }
        self.pending.remove(&received.command);

        if open.recorded.command == Command::Cancellation && !self.is_compensating {
            self.is_compensating = true;
            for number in self.mailbox.cancel_steps(&self.journal) {
                self.pending.remove(&number);
            }
        }
    }

    /// Adds a new turn.
    fn record(&mut self, received: Option<Received>, issued: Vec<Issued>) -> Result<(), Stop> {
        if issued.len() > MAX_COMMANDS {
            return Err(Stop::Invalid(format!(
                "it issued {} commands at once, and the limit is {MAX_COMMANDS}: use `flow.run_many(..)` for many equal steps",
                issued.len()
            )));
        }

        let mut commands = Vec::with_capacity(issued.len());
        for issued in issued {
            let mut command = issued.command.clone();
            if let Command::Timer(timer) = &mut command {
                timer.start(self.journal.now);
            }
            let recorded =
                Recorded { number: self.journal.next_number, command, source: issued.source_line(), extension: 0 };
            self.journal.add_command(&recorded);
            self.open(issued, recorded.clone());
            commands.push(recorded);
        }

        let dropped = self.observe();
        self.progress.turns.push(Turn { at: self.function.flow.now().as_millis(), received, commands, dropped });
        Ok(())
    }

    fn open(&mut self, issued: Issued, recorded: Recorded) {
        let number = recorded.number;
        let is_step = matches!(recorded.command, Command::Step(_));
        if issued.has_future() {
            self.mailbox.add(issued.id, recorded);
        }
        match self.journal.tasks.get(&number) {
            Some(tasks) if tasks.enqueued < tasks.count => {
                self.pending
                    .insert(number, Pending { tasks: issued.tasks, is_step, is_workflow: issued.calls_workflow });
            }
            _ if !is_step => drop(self.journal.tasks.remove(&number)),
            _ => {}
        }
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

    fn next(&mut self) -> Result<Next, Stop> {
        let reason = self.journal.cancellation.as_ref().map(|request| request.reason.clone());
        let reason = || reason.unwrap_or_else(|| "its compensation was completed after a requeue".to_owned());
        let cancelled = || Next::End(AttemptOutcome::Drop(reason()));
        let continuation = self.function.flow.shared().continuation.clone();

        let returned = self.function.returned.clone();
        Ok(match (returned, continuation) {
            (Some(failed), _) if self.has_failed_compensation && failed.failure().is_some() => Next::End(failed),
            (Some(_), _) | (_, Some(_)) if self.is_compensating => cancelled(),
            (Some(failed), _) if self.is_being_cancelled() && failed.failure().is_some() => cancelled(),
            (Some(outcome), _) => Next::End(outcome),
            (None, Some(payload)) => Next::Continue(payload),
            (None, None) if self.is_being_cancelled() => {
                if self.mailbox.has_running_steps(&self.journal) {
                    Next::Wait(None, "its cancelled steps to end".to_owned())
                } else {
                    cancelled()
                }
            }
            (None, None) if self.mailbox.awaited().next().is_none() => {
                return Err(Stop::Blocked(
                    "it awaits something that `flow` did not return: put this work into a task, and call it with `flow.run(..)`"
                        .to_owned(),
                ));
            }
            (None, None) => Next::Wait(self.mailbox.first_timer(), self.waits_for()),
        })
    }

    /// Names the first of the awaited steps and signals.
    fn waits_for(&self) -> String {
        const SHOWN: usize = 5;
        let mut names = self.mailbox.awaited().filter_map(|recorded| match &recorded.command {
            Command::Step(invocation) => Some(("", invocation.name())),
            Command::Signal(name) => Some(("signal ", name.as_str())),
            _ => None,
        });
        let shown: Vec<_> = names.by_ref().take(SHOWN).map(|(kind, name)| format!("{kind}{name}")).collect();
        match names.count() {
            0 => shown.join(", "),
            others => format!("{} and {others} more", shown.join(", ")),
        }
    }

    /// Returns the new turns.
    pub(super) fn take_progress(&mut self) -> Progress {
        take(&mut self.progress)
    }

    /// Returns the new lines for the log of the task.
    pub(super) fn take_lines(&mut self) -> Vec<String> {
        take(&mut self.function.flow.shared().lines)
    }

    /// Returns the store's numbers of the unfinished steps that the function has dropped.
    pub(super) fn take_abandoned(&mut self) -> Vec<Number> {
        let tasks = take(&mut self.abandoned).into_iter().filter_map(|number| self.journal.tasks.remove(&number));
        tasks.filter(Tasks::is_running).map(|tasks| tasks.number).collect()
    }

    /// Returns true, once, if all steps must be cancelled because of a cancellation request.
    pub(super) fn must_cancel_steps(&mut self) -> bool {
        self.is_being_cancelled() && !std::mem::replace(&mut self.has_cancelled_steps, true)
    }

    /// Returns the workflows with keys among the tasks to enqueue, and whether each is a step.
    pub(super) fn keyed_workflow_calls(&self) -> impl Iterator<Item = (&NewTask, bool)> {
        let workflows = self.pending.values().filter(|pending| pending.is_workflow);
        workflows
            .flat_map(|pending| pending.tasks.iter().filter(|task| task.has_keys()).map(|task| (task, pending.is_step)))
    }

    /// Returns the next tasks to enqueue in one transition, and notes them in `progress`. No step starts while the workflow is
    /// being cancelled, or after it has ended.
    pub(super) fn take_batch(&mut self, progress: &mut Progress) -> Vec<NewTask> {
        let starts_steps = !self.is_being_cancelled() && !self.has_ended();
        let workflow = &self.function.program.id;
        let first_after_requeue = self.journal.first_after_requeue;
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut done = Vec::new();

        for (&command, pending) in self.pending.iter().filter(|(_, pending)| starts_steps || !pending.is_step) {
            let Some(stored) = self.journal.tasks.get_mut(&command) else { continue };
            let before = stored.enqueued;
            while let Some(task) =
                pending.tasks.get(stored.enqueued as usize).filter(|_| batch.len() < BATCH && bytes < BATCH_BYTES)
            {
                let part = stored.enqueued;
                stored.enqueued += 1;
                // After a requeue, the tasks that have succeeded do not run again.
                if stored.ends.get(&part).is_some_and(|end| end.status == Status::Succeeded) {
                    continue;
                }
                let step = pending.is_step.then(|| WorkflowStep {
                    part: (stored.count > 1).then_some(part),
                    previous: stored.previous.get(&part).cloned(),
                    first_after_requeue,
                    ..WorkflowStep::new(workflow.clone(), stored.number)
                });
                bytes += task.payload.len();
                batch.push(NewTask { step, ..task.clone() });
            }

            progress.enqueued.extend((stored.enqueued > before).then_some((command, stored.enqueued)));
            if stored.enqueued < stored.count {
                break;
            }
            done.push(command);
        }

        for command in done {
            if self.pending.remove(&command).is_some_and(|pending| !pending.is_step) {
                self.journal.tasks.remove(&command);
            }
        }
        batch
    }

    fn mistyped(&self, received: Option<Received>, error: &str) -> Stop {
        let open = received.and_then(|received| self.mailbox.get(received.command));
        let command =
            open.map(|open| format!("{} ({})", open.recorded.command, open.recorded.source)).unwrap_or_default();
        Stop::Blocked(format!(
            "the recorded result of {command} does not fit the type that the function expects: {error}; change the type so that it \
             can read the old value"
        ))
    }

    /// Explains how a replay differs from a recorded turn.
    pub(super) fn describe(&self, turn: &Turn, Differences { missing, extra, .. }: &Differences) -> String {
        let with_source = |recorded: &Recorded| format!("{} ({})", recorded.command, recorded.source);
        let awaited = self.mailbox.awaited().next();
        let actual = match (extra.first(), &self.function.returned, awaited) {
            (Some(issued), ..) => format!("issued {} ({})", issued.command, issued.source_line()),
            (None, Some(outcome), _) => match outcome.failure() {
                Some(failure) => format!("failed with {:?}", failure.message),
                None => "returned".to_owned(),
            },
            _ if self.has_ended() => "continued as new".to_owned(),
            (None, None, Some(awaited)) if missing.is_empty() => format!("awaits {}", with_source(awaited)),
            _ => "did not issue it".to_owned(),
        };
        let refused = turn.received.and_then(|received| self.mailbox.get(received.command));
        let expected = match (missing.first(), refused) {
            (Some(missing), _) => with_source(missing),
            (None, _) if !extra.is_empty() => "no further command at this point".to_owned(),
            (None, Some(open)) => format!("the result of {} next", with_source(&open.recorded)),
            (None, None) => "the result of a future that the function has dropped".to_owned(),
        };

        let old = missing.first().and_then(|recorded| recorded.command.invocation());
        let mut new = extra.iter().filter_map(|issued| issued.command.invocation());
        match old.and_then(|old| Some((old, new.find(|new| old.has_same_tasks(new) && new.name.is_none())?))) {
            Some((old, new)) => format!(
                "the history has {expected}, but the function called it with other arguments ({}): deploy the previous version, \
                 or add `.named({:?})` to a step that must keep its recorded result; if the code has not changed, take times and \
                 random values from `flow` or from a step, and replace `HashSet` with `BTreeSet`",
                old.changed_arguments(new).collect::<Vec<_>>().join(", "),
                old.name()
            ),
            None => format!("the history has {expected}, but the function {actual}: {PATCH_REMEDY}"),
        }
    }
}
