//! The workflow function, which interprets the commands of a scenario.

use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::{KeyLookup, StepError};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::functions::{ON_PURPOSE, asynchronous};
use super::{Definition, Input, Prepared, Run};
use crate::ledger::{COMPENSATED, Label, Origin, StepResult, TRY};
use crate::scenario::{Call, CallOption, Change, Command, Kind, Version};

/// The metadata of a call has room for this many decisions.
const MAX_DECISIONS: usize = 8;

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

/// Has the names of function 0, because a lookup by key takes them from a type. It is never registered.
#[dtq::task(name = "f0", aliases = ["g0"])]
pub(crate) async fn first_function(_flow: &Flow) {}

impl Run {
    /// Returns a lookup of function 0 by the default key, if that is a workflow with an idempotency key.
    pub(crate) fn first_workflow_by_key(&self, version: Version) -> Option<KeyLookup<first_function>> {
        let function = &self.program(version).task(0)?.function;
        (function.is_workflow() && function.has_idempotency_key())
            .then(|| KeyLookup::new("0").queue(function.queue().name()))
    }
}

/// Returns the id of the workflow and the labels of its detached calls, as its result or as its error.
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
        State { calls: 1000 * round, decisions: Vec::new(), detached: input.earlier_calls.clone().unwrap_or_default() };
    let interpreter =
        Interpreter { flow, run: run.clone(), version, definition, keys, input, state: Mutex::new(state) };
    let ended = interpreter.all(commands, format!("r{round}")).await;
    let report = format!("{} {}", flow.id(), interpreter.state.lock().unwrap().detached.join(" "));
    if ended.is_ok() { Ok(report) } else { Err(TaskError::new(report)) }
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
struct State {
    calls: u32,
    decisions: Vec<String>,
    detached: Vec<Label>,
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
    /// Runs commands one after the other. `path` identifies the list in the function, and the iterations of the loops around it.
    fn all<'a>(&'a self, commands: &'a [Command], path: String) -> BoxFuture<'a, Result<(), Failed>> {
        async move {
            for (line, command) in commands.iter().enumerate() {
                self.one(command, line, &format!("{path}.{line}")).await?;
            }
            Ok(())
        }
        .boxed()
    }

    async fn one(&self, command: &Command, line: usize, path: &str) -> Result<(), Failed> {
        let flow = self.flow;
        let branch = |commands, name: &str| self.all(commands, format!("{path}{name}"));
        self.run.ledger().reached.insert(self.label(path));
        match command {
            Command::Step(call) => self.step(call, line, path).await?,
            Command::Detach(call) => self.detach(call, line, path),
            Command::Sleep(seconds) => {
                let is_doubled =
                    self.version == Version::V2 && self.run.scenario.changes.contains(&Change::DoubleTimers);
                let time = Duration::from_secs(if is_doubled { 2 * seconds } else { *seconds });
                on_line!(line, flow.sleep(time), flow.sleep(time).named(path), flow.sleep_until(flow.now().plus(time)))
                    .await;
            }
            Command::Receive(number) => {
                let value: usize = flow.signal(signal(*number)).await;
                self.decide(path, &format!("signal{value}"));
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
            Command::Compensated(commands, compensation) => dtq::select! {
                ended = branch(commands, COMPENSATED.0) => ended?,
                () = flow.cancelled() => {
                    self.run.ledger().task(flow.id()).has_compensated = true;
                    branch(compensation, COMPENSATED.1).await?;
                }
            },
            Command::Patched(_) | Command::Unguarded(_) if self.version == Version::V1 => {}
            Command::Patched(_) if !flow.patched(path) => {}
            Command::Patched(commands) | Command::Unguarded(commands) => branch(commands, "").await?,
            Command::Fail => {
                flow.log("failing");
                return Err(Failed);
            }
            Command::Panic => std::panic::resume_unwind(Box::new(ON_PURPOSE)),
            Command::NextRound if self.input.earlier_calls.is_some() => {}
            Command::NextRound => {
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
        let latest = state.decisions.len().saturating_sub(MAX_DECISIONS);
        prepared.metadata.push(("decisions", state.decisions[latest..].join(" ")));
        prepared.metadata.push(("position", state.calls.to_string()));
        state.calls += 1;
        Some(prepared)
    }

    fn detach(&self, call: &Call, line: usize, path: &str) {
        // A workflow cannot detach many tasks with one call.
        let options = call.1.iter().filter(|option| !matches!(option, CallOption::Many(_)));
        let call = Call(call.0, options.copied().collect());
        let flow = self.flow;
        let Some(prepared) = self.prepare(&call, &Origin::Detached(flow.id().clone()), path) else { return };
        let call = prepared.call();
        on_line!(line, flow.enqueue(call), flow.enqueue(call), flow.enqueue(call));
        self.state.lock().unwrap().detached.push(self.label(path));
    }

    async fn step(&self, call: &Call, line: usize, path: &str) -> Result<(), Failed> {
        let flow = self.flow;
        let Some(prepared) = self.prepare(call, &Origin::Step(flow.id().clone()), path) else { return Ok(()) };
        let results = if prepared.many().is_some() {
            flow.run_many(prepared.calls()).await
        } else {
            let is_named = call.1.contains(&CallOption::Named);
            let call = prepared.call();
            let step = on_line!(line, flow.run(call), flow.run(call), flow.run(call));
            vec![if is_named { step.named(path) } else { step }.await]
        };

        for (label, result) in prepared.labels.iter().zip(&results) {
            let result = match result {
                Ok(value) => StepResult::Value(value.split_whitespace().next().unwrap_or_default().to_owned()),
                Err(StepError { id: Some(id), status: Status::Cancelled, .. }) => StepResult::Cancelled(id.clone()),
                Err(_) => continue,
            };
            self.run.ledger().results.insert((label.clone(), result));
        }
        if results.iter().all(Result::is_ok) { Ok(()) } else { Err(Failed) }
    }
}
