//! The futures of a [`Flow`], and the state that they share with the execution.
//!
//! A future never completes by itself. The execution passes a value to one future, wakes it, and polls the function. So
//! the function receives results one at a time, in an order that can be recorded, whatever combinators it uses.

use std::collections::HashMap;
use std::mem::take;
use std::panic::Location;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use dtq_core::internal::codec;
use dtq_core::types::{Delay, NewTask, QueueName, Timestamp, UniqueMode};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::Flow;
use super::commands::{Command, Matching};
use super::determinism::Trace;
use super::errors::{StepError, Stop};
use super::step::CleanupCalls;
use crate::client::validation::{check_timing, expires_first};
use crate::client::{ClientLimits, EnqueueError};
use crate::secret::decoding;
use crate::task::definition::TaskDef;

/// Identifies a future within one execution.
pub(super) type FutureId = u64;

/// A command of the current activation.
pub(super) struct Issued {
    /// 0 until [`Shared::issue`] assigns it.
    pub(super) id: FutureId,
    pub(super) command: Command,
    pub(super) source: &'static Location<'static>,
    pub(super) tasks: Vec<NewTask>,
    /// True if the tasks may be workflows.
    pub(super) calls_workflow: bool,
    /// True for an awaited step whose task has the `inline` option.
    pub(super) is_inline: bool,
    /// The cleanup that the command declares.
    pub(super) cleanup: Option<CleanupCalls>,
}

impl Issued {
    #[track_caller]
    pub(super) fn new(command: Command) -> Self {
        Self {
            id: 0,
            command,
            source: Location::caller(),
            tasks: Vec::new(),
            calls_workflow: false,
            is_inline: false,
            cleanup: None,
        }
    }

    #[track_caller]
    pub(super) fn with_tasks(command: Command, def: &TaskDef, tasks: Vec<NewTask>) -> Self {
        // A declaration has no body, so its implementation may be a workflow.
        Self { tasks, calls_workflow: def.workflow || def.is_declaration, ..Self::new(command) }
    }

    /// Returns why a new command is invalid. A step must not start if its compensation could not.
    pub(super) fn check(&self, now: Timestamp) -> Result<(), Stop> {
        if let Some(feature) = self.queued_feature().filter(|_| self.is_inline) {
            return Err(Stop::Blocked(format!(
                "{} ({}) is inline, but {feature} needs a task in a queue: remove that, or the task's `inline` option",
                self.command,
                self.source_line()
            )));
        }
        let cleanup = self.cleanup_tasks();
        cleanup.iter().try_for_each(check_cleanup).map_err(Stop::Failed)?;
        let limits = self.limits();
        self.tasks
            .iter()
            .try_for_each(|task| check_task(task, self.command.is_step(), &limits))
            .map_err(Stop::Failed)?;
        // The time to live of a cleanup begins only when it is enqueued.
        let too_late = self.tasks.iter().find(|task| task.expires_before_start(now));
        let timing = match too_late {
            Some(task) => Err(expires_first(task, "at")),
            None => self.tasks.iter().chain(cleanup).try_for_each(check_timing),
        };
        timing.map_err(|error| match error {
            // The workflow continues once the setting is corrected.
            EnqueueError::InvalidConfig(reason) => Stop::Blocked(reason),
            error => Stop::Failed(error.to_string()),
        })
    }

    /// Returns true if its tasks run inline. A step that was recorded before its task got the option may need a queue.
    pub(super) fn runs_inline(&self) -> bool {
        self.is_inline && self.queued_feature().is_none()
    }

    /// Returns a feature of the call that only a queued step can have.
    fn queued_feature(&self) -> Option<&'static str> {
        let task = self.tasks.first()?;
        let own = task.own_options.unwrap_or_default();
        let features = [
            (self.command.role().is_some(), "a compensation or a pivot"),
            (task.queue.as_str() != QueueName::DEFAULT, "`.queue(..)`"),
            (task.delay != Delay::None, "a delay"),
            (task.has_keys(), "a key"),
            (task.group.is_some(), "`.group(..)`"),
            (own.priority, "`.priority(..)`"),
            (own.ttl, "`.ttl(..)`"),
            (own.retention, "`.retention(..)`"),
        ];
        features.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
    }

    /// The arguments of an inline step are not stored, so they have no size limit.
    fn limits(&self) -> ClientLimits {
        let limits = ClientLimits::default();
        if self.runs_inline() { limits.max_payload(usize::MAX) } else { limits }
    }

    /// Returns the tasks of the cleanup that it declares, if they are known by now.
    fn cleanup_tasks(&self) -> &[NewTask] {
        if let Some(CleanupCalls::Fixed(_, tasks)) = &self.cleanup { tasks } else { &[] }
    }

    /// Returns true for a command that is recorded even if its activation has an invalid call.
    pub(super) fn outlasts_invalid_call(&self, now: Timestamp) -> bool {
        let is_valid_cleanup = self.command.is_cleanup() && !self.cleanup_tasks().is_empty() && self.check(now).is_ok();
        is_valid_cleanup || self.command.is_marker()
    }

    /// Returns the tasks to enqueue, or the reason why the call is invalid.
    pub(super) fn into_tasks(mut self) -> Result<Vec<NewTask>, String> {
        let (is_step, limits) = (self.command.is_step(), self.limits());
        for task in &mut self.tasks {
            check_task(task, is_step, &limits)?;
            if is_step {
                // A failed step returns its error to the workflow instead of becoming a dead letter.
                task.policy.dead_letter = false;
            }
        }
        Ok(self.tasks)
    }

    pub(super) fn has_future(&self) -> bool {
        matches!(self.command, Command::Step(_) | Command::Timer(_) | Command::Signal(_))
    }

    /// Returns the file and the line.
    pub(super) fn source_line(&self) -> String {
        format!("{}:{}", self.source.file(), self.source.line())
    }
}

fn check_task(task: &NewTask, is_step: bool, limits: &ClientLimits) -> Result<(), String> {
    limits.check_storable(task).map_err(|error| match error {
        EnqueueError::PayloadTooLarge { task, limit } if is_step => format!(
            "the arguments of the step `{task}` exceed the limit of {limit} bytes: pass a reference to the data, or \
             give its task the `inline` option"
        ),
        error => error.to_string(),
    })?;
    if is_step && task.policy.dead_letter && task.own_options.is_some_and(|own| own.dead_letter) {
        return Err(format!(
            "the step `{}` cannot become a dead letter, because its workflow receives its error: remove \
             `.dead_letter(true)`",
            task.task
        ));
    }
    if is_step && task.merge_key().is_some() {
        return Err(format!(
            "`{}` cannot be a step, because its unique key merges calls, and its result could belong to a call with \
             different arguments: enqueue it with `flow.enqueue(..)`, or use `UniqueMode::UntilFinished`",
            task.task
        ));
    }
    Ok(())
}

pub(super) fn check_cleanup(task: &NewTask) -> Result<(), String> {
    if task.unique.as_ref().is_some_and(|unique| matches!(unique.mode, UniqueMode::Period(_))) {
        return Err(format!(
            "`{}` cannot be a compensation or a final step, because an earlier call in its unique period would keep it \
             from running: use an idempotency key",
            task.task
        ));
    }
    let is_step = true;
    check_task(task, is_step, &ClientLimits::default())
}

/// What the execution offers to a future.
pub(super) enum Value {
    Unit,
    Signal(Box<RawValue>),
    Steps(Vec<Result<Box<RawValue>, StepError>>),
}

/// Where the execution is in the history.
#[derive(Default)]
pub(super) enum Phase {
    #[default]
    Replay,
    /// The replay of the last recorded activation, which the function may extend.
    LastActivation {
        commands: Vec<Command>,
        dropped: Vec<FutureId>,
    },
    Live,
}

/// The state that the function changes through its [`Flow`] and its futures.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) now: Timestamp,
    pub(super) phase: Phase,
    pub(super) trace: Trace,
    /// The value for one future, until that future is polled.
    pub(super) offer: Option<(FutureId, Value)>,
    /// The error of that future if it could not decode or decrypt the value.
    pub(super) rejection: Option<String>,
    /// The answer of [`Flow::patched`] for each name.
    pub(super) patches: HashMap<String, bool>,
    /// The names of the patch markers in the activation that is being replayed.
    pub(super) recorded_markers: Vec<String>,
    /// A deprecated patch that the workflow has passed without a marker.
    pub(super) early_deprecation: Option<String>,

    /// The futures that have neither completed nor been dropped, with their wakers while they are awaited.
    futures: HashMap<FutureId, Option<Waker>>,
    next_id: FutureId,

    /// The commands of the current activation.
    issued: Vec<Issued>,
    /// The futures that the function has begun to await since the last `Execution::observe`.
    pub(super) awaited: Vec<FutureId>,
    /// The futures that it has dropped since then.
    pub(super) dropped: Vec<FutureId>,
    /// The new lines from [`Flow::log`].
    pub(super) lines: Vec<String>,
    /// The latest arguments of [`Flow::progress`].
    pub(super) report: Option<(f64, String)>,
    pub(super) stopped: Option<Stop>,
    /// The arguments with which the workflow continues as new.
    pub(super) continuation: Option<Bytes>,
}

impl Shared {
    pub(super) fn issue(&mut self, issued: Issued) -> FutureId {
        self.next_id += 1;
        self.trace.command_issued();
        if issued.has_future() {
            self.futures.insert(self.next_id, None);
        }
        self.issued.push(Issued { id: self.next_id, ..issued });
        self.next_id
    }

    /// Returns the commands of the activation in the order of the calls. A future that was dropped in the activation
    /// that created it has no effect, and is left out.
    pub(super) fn take_issued(&mut self) -> Vec<Issued> {
        let mut issued = take(&mut self.issued);
        issued.retain(|issued| self.has_effect(issued));
        self.trace.end_activation(&issued);
        issued
    }

    /// Returns the command of a future that was created in this activation.
    pub(super) fn issued_mut(&mut self, id: FutureId) -> Option<&mut Issued> {
        self.issued.iter_mut().rfind(|issued| issued.id == id)
    }

    fn has_effect(&self, issued: &Issued) -> bool {
        !issued.has_future() || self.futures.contains_key(&issued.id)
    }

    /// Returns true if the function takes the new branch of a patch.
    ///
    /// Each activation that does so gets its own marker, because a requeue may take back the earlier ones.
    #[track_caller]
    pub(super) fn reach_patch(&mut self, name: &str, marker: fn(String) -> Command) -> bool {
        let is_recorded = self.recorded_markers.iter().any(|recorded| recorded == name);
        let is_patched = self.patches.get(name).copied().unwrap_or_else(|| {
            let first_answer = is_recorded || self.is_beyond_history();
            self.patches.insert(name.to_owned(), first_answer);
            first_answer
        });

        let is_issued = || self.issued.iter().any(|issued| issued.command.patch_name() == Some(name));
        if is_patched && !is_recorded && !is_issued() && self.is_beyond_history() {
            self.issue(Issued::new(marker(name.to_owned())));
        }
        is_patched
    }

    /// Returns true if the function has issued all recorded commands, and dropped the futures that it dropped then.
    fn is_beyond_history(&self) -> bool {
        match &self.phase {
            Phase::Replay => false,
            Phase::LastActivation { commands, dropped } => {
                let issued = self.issued.iter().filter(|issued| self.has_effect(issued));
                let found = Matching::new(issued.map(|issued| &issued.command)).find(commands);
                found.iter().all(Option::is_some) && !dropped.iter().any(|id| self.futures.contains_key(id))
            }
            Phase::Live => true,
        }
    }

    pub(super) fn log(&mut self, line: String) {
        if matches!(self.phase, Phase::Live) {
            self.lines.push(line);
        }
    }

    /// Stops the execution at the end of the activation. The first reason is kept.
    pub(super) fn stop(&mut self, stop: Stop) {
        self.stopped.get_or_insert(stop);
    }

    /// Takes the waker of a future that is awaited. The next poll of the future registers it again.
    pub(super) fn take_waker(&mut self, id: FutureId) -> Option<Waker> {
        self.futures.get_mut(&id)?.take()
    }

    fn take_offer(&mut self, id: FutureId) -> Option<Value> {
        self.offer.take_if(|(to, _)| *to == id).map(|(_, value)| value)
    }

    /// Registers a future as awaited. Returns its previous waker.
    fn register(&mut self, id: FutureId, waker: &Waker) -> Option<Waker> {
        if !self.issued.is_empty() {
            self.trace.branch_waits();
        }
        let previous = self.futures.get_mut(&id)?.replace(waker.clone());
        if previous.is_none() {
            self.awaited.push(id);
        }
        previous
    }
}

/// How a future reads its value. Returns an error if the value has another type.
pub(super) type Read<T> = fn(Value) -> Result<T, String>;

/// A future for a step, a timer or a signal, returned by the methods of [`Flow`] and [`Step`](super::Step).
///
/// Dropping the future of a step cancels the step.
#[must_use = "a workflow waits only for futures that it awaits"]
pub struct FlowFuture<T> {
    pub(super) flow: Flow,
    pub(super) id: FutureId,
    read: Read<T>,
}

impl<T> FlowFuture<T> {
    pub(super) fn new(flow: Flow, id: FutureId, read: Read<T>) -> Self {
        Self { flow, id, read }
    }

    /// Names a step or a timer. Call it before the function's next `.await`.
    ///
    /// A replay identifies a named step by its task and its name, whatever its arguments are. A step that was recorded
    /// without a name has the name of its task. A named timer is identified by its name, whatever its duration and its
    /// position are. The history shows the name.
    ///
    /// Name timers that start together before you change their durations.
    pub fn named(self, name: impl Into<String>) -> Self {
        let mut shared = self.flow.shared();
        match shared.issued_mut(self.id).map(|issued| &mut issued.command) {
            Some(Command::Step(invocation)) => invocation.name = Some(name.into()),
            Some(Command::Timer(timer)) => timer.name = Some(name.into()),
            _ => {
                shared.stop(Stop::Blocked(
                    "`.named(..)` must directly follow the call that creates a step or a timer".to_owned(),
                ));
            }
        }
        drop(shared);
        self
    }
}

// Wakers are dropped after the lock is released, because a waker may own other futures.
impl<T> Future for FlowFuture<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let offered = self.flow.shared().take_offer(self.id);
        match offered.map(|value| decoding::isolated(|| (self.read)(value))) {
            Some(Ok(value)) => {
                let _waker = self.flow.shared().futures.remove(&self.id);
                return Poll::Ready(value);
            }
            Some(Err(error)) => self.flow.shared().rejection = Some(error),
            None => {}
        }
        let _waker = self.flow.shared().register(self.id, cx.waker());
        Poll::Pending
    }
}

impl<T> Drop for FlowFuture<T> {
    fn drop(&mut self) {
        let mut shared = self.flow.shared();
        let waker = shared.futures.remove(&self.id);
        if waker.is_some() {
            shared.dropped.push(self.id);
        }
        drop(shared);
        drop(waker);
    }
}

dtq_core::impl_debug!(FlowFuture<T> { .. });

pub(super) fn step<T: DeserializeOwned>(value: Value) -> Result<Result<T, StepError>, String> {
    steps(value)?.pop().ok_or_else(|| "it has no result".to_owned())
}

pub(super) fn steps<T: DeserializeOwned>(value: Value) -> Result<Vec<Result<T, StepError>>, String> {
    let Value::Steps(results) = value else { return Err("it is not a step".to_owned()) };
    let decode = |result: Result<Box<RawValue>, StepError>| match result {
        Ok(json) => codec::decode(json.get().as_bytes()).map(Ok),
        Err(error) => Ok(Err(error)),
    };
    results.into_iter().map(decode).collect()
}

pub(super) fn signal<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    let Value::Signal(json) = value else { return Err("it is not a signal".to_owned()) };
    codec::decode(json.get().as_bytes())
}

pub(super) fn unit(_: Value) -> Result<(), String> {
    Ok(())
}
