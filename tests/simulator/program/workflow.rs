//! The workflow function, which interprets the commands of a scenario.

use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq::{KeyLookup, StepError};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::functions::{ON_PURPOSE, asynchronous};
use super::inline::{DEPENDS_ON, formerly_inline, inline_step, parse_result};
use super::{Definition, Input, Prepared, Run, names};
use crate::ledger::{Label, Origin, Role, StepResult, TRY};
use crate::promises::Promise;
use crate::scenario::{Behaviour, Call, CallOption, Change, Command, Kind, Mode, Version};

/// The metadata of a call has room for this many decisions, and as many declarations.
const MAX_LISTED: usize = 8;

/// In the report of a workflow, this word separates the detached calls from the cleanups without a step.
pub(super) const DECLARED: &str = "declared:";

pub(crate) fn signal<T>(number: u8) -> Signal<T> {
    Signal::dynamic(format!("s{number}"))
}

#[dtq::task]
pub(super) async fn first_version(
    flow: &Flow,
    #[arg(default)] key: u8,
    #[arg(default)] group: u8,
    #[arg(default)] input: Input,
) -> Result<String, TaskError> {
    interpret(flow, Version::V1, (key, group), input).await
}

#[dtq::task]
pub(super) async fn second_version(
    flow: &Flow,
    #[arg(default)] key: u8,
    #[arg(default)] group: u8,
    #[arg(default)] input: Input,
) -> Result<String, TaskError> {
    interpret(flow, Version::V2, (key, group), input).await
}

impl Run {
    /// Returns a lookup of function 0 by the default key, if that is a workflow with an idempotency key.
    pub(crate) fn first_workflow_by_key(&self, version: Version) -> Option<KeyLookup<names::f0>> {
        let function = &self.program(version).task(0)?.function;
        (function.is_workflow() && function.has_idempotency_key())
            .then(|| KeyLookup::new("0").queue(function.queue().name()))
    }
}

/// Returns the id of the workflow and the labels of its detached calls and declarations, as its result or as its error.
/// The [notes](State::notes) follow.
async fn interpret(flow: &Flow, version: Version, keys: (u8, u8), input: Input) -> Result<String, TaskError> {
    let run = Run::current();
    let scheduled = || {
        run.scenario
            .functions
            .iter()
            .map(|function| function.id)
            .find(|&id| run.versions_of(id).any(|function| function.is_workflow() && function.schedule().is_some()))
    };
    let definition = input.function.or_else(scheduled).and_then(|id| run.program(version).task(id)).ok_or("unknown")?;
    let Kind::Workflow(commands) = &definition.function.kind else { return Err("not a workflow".into()) };

    let round = u32::from(input.earlier_calls.is_some());
    let state =
        State { calls: 1000 * round, detached: input.earlier_calls.clone().unwrap_or_default(), ..State::default() };
    let interpreter =
        Interpreter { flow, run: run.clone(), version, definition, keys, input, state: Mutex::new(state) };
    let ended = interpreter.all(commands, format!("r{round}")).await;
    run.ledger().task(flow.id()).has_returned |= ended.is_ok();
    let state = interpreter.state.lock().unwrap();
    let declared: Vec<_> = state.declared.iter().map(|path| interpreter.label(path)).collect();
    let [detached, declared, notes] = [&state.detached, &declared, &state.notes].map(|words| words.join(" "));
    let report = format!("{} {detached} {DECLARED} {declared} {notes}", flow.id());
    match ended {
        Ok(()) => Ok(report),
        Err(Failed) if state.has_given_up => {
            let mut ledger = run.ledger();
            if let Some(label) = ledger.task(flow.id()).label.clone() {
                ledger.calls.entry(label).and_modify(|call| call.has_dropped_itself = true);
            }
            Err(TaskError::cancel(report))
        }
        Err(Failed) => Err(TaskError::new(report)),
    }
}

struct Interpreter<'a> {
    flow: &'a Flow,
    run: Arc<Run>,
    version: Version,
    definition: &'a Definition,
    keys: (u8, u8),
    input: Input,
    state: Mutex<State>,
}

/// What the function has done so far. Each replay builds it again.
#[derive(Default)]
struct State {
    calls: u32,
    decisions: Vec<String>,
    /// The paths of the cleanups without a step.
    declared: Vec<String>,
    detached: Vec<Label>,
    /// The paths of the steps with a compensation whose results it has received.
    received: Vec<String>,
    /// The calls of those that it still waits for.
    open: Vec<Label>,
    /// `heard:VALUE` for each signal, and `lost:LABEL` for each step with a compensation that has lost a race.
    notes: Vec<String>,
    latest_inline_result: String,
    has_given_up: bool,
}

/// A step failed, or the function failed by itself.
struct Failed;

/// Evaluates one of three expressions. In a real workflow each command has its own source location, which dtq records.
macro_rules! on_line {
    ($line:expr, $first:expr, $second:expr, $third:expr $(,)?) => {
        match $line % 3 {
            0 => $first,
            1 => $second,
            _ => $third,
        }
    };
}

impl Interpreter<'_> {
    /// Runs commands one after the other. `path` identifies the list in the function, and the iterations of the loops
    /// around it.
    fn all<'a>(&'a self, commands: &'a [Command], path: String) -> BoxFuture<'a, Result<(), Failed>> {
        async move {
            for (line, command) in commands.iter().enumerate() {
                self.one(command, line, &format!("{path}.{line}")).await?;
            }
            Ok(())
        }
        .boxed()
    }

    /// Makes the call that guards a change in this version. Several changes can belong to the same patch.
    fn takes_new_branch(&self, change: &Command, line: usize) -> bool {
        let deprecate = |name| {
            self.flow.deprecate_patch(name);
            true
        };
        match (change, self.version) {
            (Command::Patched(_), Version::V2) => self.flow.patched(&format!("new{line}")),
            (Command::PatchDeprecated(_), Version::V1) => self.flow.patched("older"),
            (Command::PatchDeprecated(_), Version::V2) => deprecate("older"),
            (Command::PatchRemoved(_), Version::V1) => deprecate("oldest"),
            (_, version) => version == Version::V2,
        }
    }

    async fn one(&self, command: &Command, line: usize, path: &str) -> Result<(), Failed> {
        let flow = self.flow;
        let branch = |commands, name: &str| self.all(commands, format!("{path}{name}"));
        self.run.ledger().reach(self.label(path));
        match command {
            Command::Step(call) => self.step(call, line, path).await?,
            Command::Inline(behaviour, count) => self.inline(*behaviour, *count, line, path).await?,
            Command::Compensated(call, undo) => self.undoable(call, undo, EventKind::Started, line, path).await?,
            Command::CompensatedWith(call, undo) => self.undoable(call, undo, EventKind::Succeeded, line, path).await?,
            Command::Pivot(call) => self.pivot(call, line, path).await?,
            Command::Compensate(call) => self.declare(call, &Role::Compensation, line, path),
            Command::Finally(call) => self.declare(call, &Role::Final, line, path),
            Command::Progress => flow.progress(0.5, path),
            Command::Detach(call) => self.detach(call, line, path),
            Command::Sleep(seconds) => {
                let is_doubled =
                    self.version == Version::V2 && self.run.scenario.changes.contains(&Change::DoubleTimers);
                let time = Duration::from_secs(if is_doubled { 2 * seconds } else { *seconds });
                on_line!(line, flow.sleep(time), flow.sleep(time).named(path), flow.sleep_until(flow.now().plus(time)))
                    .await;
            }
            Command::Receive(number) => {
                let value = self.hear(*number).await;
                self.decide(path, &format!("signal{value}"));
            }
            Command::Listen(millis) => {
                let mut timer = flow.sleep(Duration::from_millis(*millis));
                while dtq::select! { _ = self.hear(0) => true, () = &mut timer => false } {}
            }
            Command::Join(one, other) => {
                let (one, other) = futures_util::future::join(branch(one, "a"), branch(other, "b")).await;
                one.and(other)?;
            }
            Command::Race(one, other) | Command::UnbiasedRace(one, other) => {
                let is_unbiased = matches!(command, Command::UnbiasedRace(..));
                self.run.ledger().in_unbiased_race.extend(is_unbiased.then(|| flow.id().clone()));
                let mut branches = [("a", branch(one, "a")), ("b", branch(other, "b"))];
                // The seed does not control the random numbers of `select!`.
                let (winner, ended) = std::future::poll_fn(move |cx| {
                    if is_unbiased {
                        fastrand::shuffle(&mut branches);
                    }
                    let mut polls =
                        branches.iter_mut().map(|(name, branch)| branch.poll_unpin(cx).map(|ended| (*name, ended)));
                    polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
                })
                .await;
                self.decide(path, winner);
                self.lose_steps(&format!("{path}{}", if winner == "a" { "b" } else { "a" }));
                ended?;
            }
            Command::Repeat(times, commands) => {
                for iteration in 0..*times {
                    branch(commands, &format!("i{iteration}")).await?;
                }
            }
            Command::Try(commands, fallback) => {
                let has_failed = branch(commands, TRY.0).await.is_err();
                self.decide(path, if has_failed { "b" } else { "a" });
                if has_failed {
                    branch(fallback, TRY.1).await?;
                }
            }
            Command::Patched(commands)
            | Command::PatchDeprecated(commands)
            | Command::PatchRemoved(commands)
            | Command::Unguarded(commands) => {
                if self.takes_new_branch(command, line) {
                    branch(commands, "").await?;
                }
            }
            Command::Fail => {
                flow.log("failing");
                return Err(Failed);
            }
            Command::GiveUp => {
                self.state.lock().unwrap().has_given_up = true;
                return Err(Failed);
            }
            Command::Panic => std::panic::resume_unwind(Box::new(ON_PURPOSE)),
            Command::NextRound if self.input.earlier_calls.is_some() => {}
            Command::NextRound => {
                self.lose_steps("");
                let earlier_calls = Some(self.state.lock().unwrap().detached.clone());
                let call = asynchronous::enqueue(
                    self.keys.0,
                    self.keys.1,
                    Input { earlier_calls, ..self.input.clone() },
                    None,
                );
                return flow.continue_as_new(call.defined_as(self.definition.def)).await;
            }
        }
        Ok(())
    }

    async fn hear(&self, number: u8) -> usize {
        let value = self.flow.signal(signal(number)).await;
        self.state.lock().unwrap().notes.push(format!("heard:{value}"));
        value
    }

    /// Records that the function drops the open steps of a branch.
    fn lose_steps(&self, branch: &str) {
        let State { open, notes, .. } = &mut *self.state.lock().unwrap();
        for label in open.extract_if(.., |label| label.starts_with(&self.label(branch))) {
            notes.push(format!("lost:{label}"));
            self.run.ledger().calls.entry(label).and_modify(|call| call.may_have_lost = true);
        }
    }

    fn label(&self, path: &str) -> Label {
        format!("{}/{path}", self.flow.id())
    }

    fn decide(&self, path: &str, branch: &str) {
        self.state.lock().unwrap().decisions.push(format!("{path}={branch}"));
    }

    /// Prepares a call whose metadata says how the function got here. Only the metadata of a stored call is ever seen.
    fn prepare<'a>(&'a self, call: &'a Call, origin: &Origin, path: &str) -> Option<Prepared<'a>> {
        let mut prepared = self.run.prepare(self.version, call, self.flow.now())?;
        prepared.record(origin, &self.label(path));
        let mut state = self.state.lock().unwrap();
        for (key, list) in
            [("decisions", &state.decisions), ("declared", &state.declared), ("received", &state.received)]
        {
            prepared.metadata.push((key, list[list.len().saturating_sub(MAX_LISTED)..].join(" ")));
        }
        prepared.metadata.push(("position", state.calls.to_string()));
        state.calls += 1;
        Some(prepared)
    }

    fn detach(&self, call: &Call, line: usize, path: &str) {
        // A workflow cannot detach many tasks with one call.
        let call = call.with_count(None);
        let flow = self.flow;
        let Some(prepared) = self.prepare(&call, &Origin::Detached(flow.id().clone()), path) else { return };
        let call = prepared.call();
        on_line!(line, flow.enqueue(call), flow.enqueue(call), flow.enqueue(call));
        self.state.lock().unwrap().detached.push(self.label(path));
    }

    /// Prepares a step or a cleanup. `role` returns the role of the task at an index.
    fn prepare_step<'a>(&'a self, call: &'a Call, path: &str, role: impl Fn(usize) -> Role) -> Option<Prepared<'a>> {
        let prepared = self.prepare(call, &Origin::Step(self.flow.id().clone()), path)?;
        for (index, label) in prepared.labels.iter().enumerate() {
            let role = role(index);
            let mut ledger = self.run.ledger();
            let entry = ledger.calls.get_mut(label).unwrap();
            entry.is_invalid |= role.is_cleanup() && matches!(entry.function.unique(), Some(Mode::Period(_)));
            entry.role = role;
        }
        Some(prepared)
    }

    /// Calls a step with one task.
    fn start(&self, prepared: &Prepared<'_>, line: usize, path: &str) -> dtq::Step<String> {
        let (flow, call) = (self.flow, prepared.call());
        let step = on_line!(line, flow.run(call), flow.run(call), flow.run(call));
        if prepared.options.contains(&CallOption::Named) { step.named(path) } else { step }
    }

    async fn step(&self, call: &Call, line: usize, path: &str) -> Result<(), Failed> {
        let Some(step) = self.prepare_step(call, path, |_| Role::Ordinary) else { return Ok(()) };
        let results = match step.many() {
            Some(_) => self.flow.run_many(step.calls()).await,
            None => vec![self.start(&step, line, path).await],
        };
        self.receive(&step, &results)
    }

    async fn inline(&self, behaviour: Behaviour, count: u8, line: usize, path: &str) -> Result<(), Failed> {
        let flow = self.flow;
        let labels = Vec::from_iter((0..count).map(|part| format!("{}#{part}", self.label(path))));
        let earlier = self.state.lock().unwrap().latest_inline_result.clone();
        macro_rules! run {
            ($task:ident) => {
                if let [label] = &labels[..] {
                    let call = $task::enqueue(flow.id().clone(), label.clone(), behaviour).meta(DEPENDS_ON, earlier);
                    vec![on_line!(line, flow.run(call), flow.run(call), flow.run(call)).await]
                } else {
                    let arguments = labels.iter().map(|label| (flow.id().clone(), label.clone(), behaviour));
                    flow.run_many($task::enqueue_many(arguments).meta(DEPENDS_ON, earlier)).await
                }
            };
        }
        let is_queued = self.run.scenario.changes.contains(&Change::QueueInlineStepsIn(self.version));
        let results = if is_queued { run!(formerly_inline) } else { run!(inline_step) };
        for (label, result) in labels.iter().zip(results) {
            let result = result.map_err(|_| Failed)?;
            if parse_result(&result).is_none_or(|(performer, _)| performer != label) {
                self.run.ledger().report(Promise::ResultsBelongToTheirCall, format!("{label} got `{result}`"));
            }
            self.state.lock().unwrap().latest_inline_result = result;
        }
        Ok(())
    }

    async fn pivot(&self, call: &Call, line: usize, path: &str) -> Result<(), Failed> {
        let call = call.with_count(None);
        let Some(step) = self.prepare_step(&call, path, |_| Role::Pivot) else { return Ok(()) };
        self.receive(&step, &[self.start(&step, line, path).pivot().await])
    }

    /// Runs a step whose tasks must be undone `after` they have started, or after they have succeeded.
    async fn undoable(
        &self,
        call: &Call,
        undo: &Call,
        after: EventKind,
        line: usize,
        path: &str,
    ) -> Result<(), Failed> {
        let Some(step) = self.prepare_step(call, path, |_| Role::Undoable) else { return Ok(()) };
        let undo = undo.with_count(step.many());
        let role = |index: usize| Role::Undoes(step.labels[index].clone(), after);
        let Some(undo) = self.prepare_step(&undo, &format!("{path}u"), role) else { return Ok(()) };
        self.state.lock().unwrap().open.extend(step.labels.clone());
        let results = match (step.many(), after) {
            (Some(_), EventKind::Started) => self.flow.run_many(step.calls()).compensate(undo.calls()).await,
            (Some(_), _) => self.flow.run_many(step.calls()).compensate_with(self.by_result(&step, &undo)).await,
            (None, EventKind::Started) => vec![self.start(&step, line, path).compensate(undo.call()).await],
            (None, _) => vec![self.start(&step, line, path).compensate_with(self.by_result(&step, &undo)).await],
        };
        self.state.lock().unwrap().open.retain(|label| !step.labels.contains(label));
        self.state.lock().unwrap().received.push(path.to_owned());
        self.receive(&step, &results)
    }

    /// Returns a function that selects the compensation of the task that has returned a result.
    ///
    /// dtq takes the name of such a compensation from the type of the call, so its messages say `asynchronous`.
    fn by_result(
        &self,
        step: &Prepared<'_>,
        undo: &Prepared<'_>,
    ) -> impl FnMut(String) -> dtq::Call<asynchronous> + use<> {
        let run = self.run.clone();
        let mut calls: Vec<_> = step.labels.iter().cloned().zip((0..).map(|index| undo.part(index))).collect();
        move |result| {
            let (mut ledger, value) = (run.ledger(), first_word(&result));
            // If the result belongs to none of the tasks, the check of all results reports it.
            let index = calls.iter().position(|(label, _)| label == ledger.performer(&value)).unwrap_or(0);
            let (label, call) = calls.remove(index);
            ledger.results.insert((label, StepResult::Value(value)));
            call
        }
    }

    /// Declares a cleanup without a step.
    fn declare(&self, call: &Call, role: &Role, line: usize, path: &str) {
        let call = call.with_count(None);
        let Some(prepared) = self.prepare_step(&call, path, |_| role.clone()) else { return };
        let (flow, call) = (self.flow, prepared.call());
        if *role == Role::Final {
            on_line!(line, flow.finally(call), flow.finally(call), flow.finally(call));
        } else {
            on_line!(line, flow.compensate(call), flow.compensate(call), flow.compensate(call));
        }
        self.state.lock().unwrap().declared.push(path.to_owned());
    }

    /// Records the results of a step.
    fn receive(&self, step: &Prepared<'_>, results: &[Result<String, StepError>]) -> Result<(), Failed> {
        for (label, result) in step.labels.iter().zip(results) {
            let result = match result {
                Ok(value) => StepResult::Value(first_word(value)),
                Err(StepError { id: Some(id), status: Status::Cancelled, message, .. }) => {
                    StepResult::Cancelled(id.clone(), message.contains("timeout of its workflow"))
                }
                Err(_) => continue,
            };
            self.run.ledger().results.insert((label.clone(), result));
        }
        if results.iter().all(Result::is_ok) { Ok(()) } else { Err(Failed) }
    }
}

/// Returns the part of a result that identifies its task.
fn first_word(result: &str) -> String {
    result.split_whitespace().next().unwrap_or_default().to_owned()
}
