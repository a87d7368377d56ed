//! The history of a workflow, as people read it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Display;

use dtq_core::named_enum;
use dtq_core::store::{History, HistoryCursor, StoreError};
use dtq_core::types::stored_secrets::redacted_text;
use dtq_core::types::{Attempt, Status, TaskId, Timestamp};
use serde::Serialize;

use super::command_tasks::CommandTasks;
use super::commands::{Command, Invocation, Role};
use super::entries::{Number, Received, Recorded};
use super::errors::StepError;
use super::journal::{Cancellation, Journal};
use super::outline::Outline;
use super::saga::{Cleanup, CleanupRun, CleanupState, Obstacle};
use crate::client::Client;

/// What a workflow has done since it started, or since it last continued as new.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkflowHistory {
    /// How often the workflow has continued as new.
    pub round: u32,
    /// True if a [pivot](crate::Step::pivot) has succeeded, so that nothing is undone any more.
    pub has_passed_pivot: bool,
    /// True if it has begun to undo its steps, so that it never resumes.
    pub has_compensated: bool,
    /// Its steps, timers, signals and other events, in the order in which they began. A step that ran again after a
    /// requeue has the outcome of its latest task. Pending compensations and final steps come last, the latest first.
    pub events: Vec<HistoryEvent>,
}

impl WorkflowHistory {
    /// Returns the steps, including pivots, in the order of their calls.
    pub fn steps(&self) -> impl Iterator<Item = &HistoryEvent> {
        self.events.iter().filter(|event| matches!(event.kind, HistoryEventKind::Step | HistoryEventKind::Pivot))
    }
}

/// One event in a [`WorkflowHistory`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryEvent {
    /// The kind of event.
    pub kind: HistoryEventKind,
    /// The name of the step, task, timer, signal or patch, or the reason for a cancellation. It may be empty.
    pub name: String,
    /// For a compensation: the name of the step that it undoes.
    pub undoes: Option<String>,
    /// The state of the event.
    pub state: HistoryEventState,
    /// When it began, or when it was declared if it is pending.
    pub started_at: Timestamp,
    /// When it ended.
    pub ended_at: Option<Timestamp>,
    /// The due time of a timer, or of the next attempt of an inline step.
    pub due_at: Option<Timestamp>,
    /// The task of a step. For a step with many tasks, this is the first that failed, or else an unfinished one, or
    /// else the first.
    pub task: Option<TaskId>,
    /// All known tasks of a step: first the unsuccessful ones, then the unfinished ones, then the others.
    pub task_ids: Vec<TaskId>,
    /// True for a step that runs [inline](crate::Flow#inline-steps). It has no task, and no stored arguments.
    pub is_inline: bool,
    /// The attempts of an inline step that did not succeed, at most the latest 20.
    pub attempts: Vec<Attempt>,
    /// The first 160 bytes of the arguments of a call with one task, as JSON without secrets.
    pub arguments: Option<String>,
    /// What a pending compensation or final step waits for once it is due, such as `the step book_hotel`. An inline
    /// step can wait for `a slot`.
    pub waits_for: Option<String>,
    /// The number of tasks in a step: 1, or the number of calls passed to [`Flow::run_many`](crate::Flow::run_many).
    pub tasks: u32,
    /// How many of them have ended.
    pub ended: u32,
    /// How many of these have not succeeded.
    pub failed: u32,
    /// The result of a step with one task, or the value of a signal, as JSON.
    pub value: Option<String>,
    /// The error of the first task that has not succeeded.
    pub error: Option<StepError>,
    /// The file and the line of the call, in the version of the program that made it.
    pub source: Option<String>,
}

named_enum!(
    /// The kind of a [`HistoryEvent`].
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    #[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
    pub enum HistoryEventKind {
        /// [`Flow::run`](crate::Flow::run) or [`Flow::run_many`](crate::Flow::run_many).
        Step = "step",
        /// A step that is a [pivot](crate::Step::pivot).
        Pivot = "pivot",
        /// A [compensation](crate::Step::compensate). One that does not apply is left out.
        Compensation = "compensation",
        /// [`Flow::finally`](crate::Flow::finally).
        Finally = "finally",
        /// A detached task of [`Flow::enqueue`](crate::Flow::enqueue).
        Enqueue = "enqueue",
        /// [`Flow::sleep`](crate::Flow::sleep) or [`Flow::sleep_until`](crate::Flow::sleep_until).
        Timer = "timer",
        /// A wait for a signal, or a signal that is unread.
        Signal = "signal",
        /// The first marker of a [patch](crate::Flow::patched).
        Patch = "patch",
        /// The request to cancel the workflow.
        Cancellation = "cancellation",
        /// A requeue of the workflow.
        Requeue = "requeue",
        /// The `on_failure` task of the workflow, or of one of its steps.
        OnFailure = "on_failure",
    }

    /// Returns its name in JSON, such as `on_failure`.
    pub const fn as_str(self) -> &'static str;
);

impl HistoryEventKind {
    /// Returns true if the workflow awaits the tasks of such an event.
    pub const fn is_step(self) -> bool {
        matches!(self, Self::Step | Self::Pivot | Self::Compensation | Self::Finally)
    }
}

/// The state of a [`HistoryEvent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub enum HistoryEventState {
    /// The final step has not begun, or the compensation is to run if the workflow fails or is cancelled.
    Pending,
    /// It has not ended.
    Open,
    /// The step has succeeded, the timer has fired, or the signal was received. Events without a duration always have
    /// this state.
    Done,
    /// A task of the step has failed or expired, the detached task was refused, or the cancellation came too late.
    Failed,
    /// The step has ended without success, but [may have had its effect](crate::Step#steps-in-doubt).
    InDoubt,
    /// The cancellation was forced.
    Forced,
    /// The step was cancelled, a cancellation kept the detached task from starting, or the function stopped waiting for
    /// the timer or the signal.
    Cancelled,
    /// The signal has arrived, but the function has not received it.
    Unread,
    /// The signal is unread, because a worker could not decode or decrypt it. The workflow's log has the error.
    /// For a compensation or a final step: it has failed, and an operator has skipped it.
    Skipped,
}

impl HistoryEvent {
    /// Returns an event without a duration.
    fn instant(kind: HistoryEventKind, name: &str, at: Timestamp) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            undoes: None,
            state: HistoryEventState::Done,
            started_at: at,
            ended_at: Some(at),
            due_at: None,
            task: None,
            task_ids: Vec::new(),
            is_inline: false,
            attempts: Vec::new(),
            arguments: None,
            waits_for: None,
            tasks: 0,
            ended: 0,
            failed: 0,
            value: None,
            error: None,
            source: None,
        }
    }

    fn of_cancellation(request: &Cancellation) -> Self {
        let state = if request.force { HistoryEventState::Forced } else { HistoryEventState::Done };
        Self { state, ..Self::instant(HistoryEventKind::Cancellation, &request.reason, request.at) }
    }

    /// Converts the event of a step into that of a cleanup.
    fn of_cleanup(self, cleanup: &Cleanup) -> Self {
        let kind = if cleanup.is_final() { HistoryEventKind::Finally } else { HistoryEventKind::Compensation };
        let state = if cleanup.is_skipped { HistoryEventState::Skipped } else { self.state };
        Self { kind, state, undoes: cleanup.undoes().map(str::to_owned), ..self }
    }

    fn end(&mut self, end: Option<(HistoryEventState, Timestamp)>) {
        self.state = end.map_or(HistoryEventState::Open, |(state, _)| state);
        self.ended_at = end.map(|(_, at)| at.max(self.started_at));
    }

    /// Returns the event without the application's data. Every field is named, so that a new one needs a decision.
    #[must_use]
    #[doc(hidden)]
    pub fn without_data(self) -> Self {
        Self {
            kind: self.kind,
            name: self.name,
            undoes: self.undoes,
            state: self.state,
            started_at: self.started_at,
            ended_at: self.ended_at,
            due_at: self.due_at,
            task: self.task,
            task_ids: self.task_ids,
            is_inline: self.is_inline,
            attempts: self.attempts,
            waits_for: self.waits_for,
            tasks: self.tasks,
            ended: self.ended,
            failed: self.failed,
            error: self.error,
            source: self.source,
            arguments: None,
            value: None,
        }
    }

    /// Returns its state in the words of its kind, such as `fired` for a timer.
    #[doc(hidden)]
    pub fn state_name(&self) -> &'static str {
        use HistoryEventKind as Kind;
        use HistoryEventState as State;

        match (self.kind, self.state) {
            (_, State::Pending) => "pending",
            (kind, State::Open) if kind.is_step() => "unfinished",
            (_, State::Open) => "waiting",
            (Kind::Step | Kind::Pivot | Kind::Compensation | Kind::Finally, State::Done) => "succeeded",
            (Kind::Timer, State::Done) => "fired",
            (Kind::Signal, State::Done) => "received",
            (Kind::Enqueue | Kind::OnFailure, State::Done) => "enqueued",
            (Kind::Patch, State::Done) => "applied",
            (Kind::Cancellation | Kind::Requeue, State::Done) => "requested",
            (Kind::Enqueue, State::Failed) => "refused",
            (Kind::Cancellation, State::Failed) => "too late",
            (_, State::Failed) if self.error.as_ref().is_some_and(|error| error.status == Status::Expired) => "expired",
            (_, State::Failed) => "failed",
            (Kind::Timer | Kind::Signal, State::Cancelled) => "abandoned",
            (_, State::Cancelled) => "cancelled",
            (_, State::Unread) => "unread",
            (Kind::Signal, State::Skipped) => "skipped (unreadable)",
            (_, State::Skipped) => "skipped",
            (_, State::InDoubt) => "in doubt",
            (_, State::Forced) => "forced",
        }
    }
}

/// Builds the events from a journal that has not been replayed.
struct Events<'a> {
    journal: &'a Journal,
    /// The result that the function has received for each command, with its time.
    received: HashMap<Number, (Received, Timestamp)>,
    /// When the function dropped the future of each command, or a cancellation ended it.
    dropped: HashMap<Number, Timestamp>,
    /// The unfinished tasks of each step, by the number that the store knows.
    unfinished: HashMap<Number, Vec<TaskId>>,
    in_doubt: HashSet<Number>,
}

impl<'a> Events<'a> {
    fn new(journal: &'a Journal, unfinished: Vec<(Number, TaskId)>) -> Self {
        let mut received = HashMap::new();
        let mut dropped = HashMap::new();
        for activation in &journal.activations {
            let at = Timestamp::from_millis(activation.at);
            if let Some(result) = activation.received {
                received.insert(result.command, (result, at));
            }
            dropped.extend(activation.dropped.iter().map(|&number| (number, at)));
        }
        // A cancellation ends what is open, and so does the first cleanup.
        let request = journal.cancellation.as_ref().filter(|request| request.force || !journal.saga.has_passed_pivot);
        let cleanups = journal.saga.cleanups.values().filter(|cleanup| !journal.saga.undoes_loser(cleanup));
        let cleanups = cleanups.filter_map(|cleanup| Some(cleanup.run.as_ref()?.started_at));
        if let Some(at) = cleanups.chain(request.map(|request| request.at)).min() {
            for Recorded { number, command, .. } in journal.commands() {
                let is_running_step =
                    command.is_step() && journal.tasks.get(number).is_some_and(CommandTasks::is_running);
                if !is_running_step {
                    dropped.entry(*number).or_insert(at);
                }
            }
        }
        let in_doubt = journal.steps_in_doubt().map(|(step, _)| step.number).collect();
        let mut by_step = HashMap::<_, Vec<_>>::new();
        for (step, task) in unfinished {
            by_step.entry(step).or_default().push(task);
        }
        Self { journal, received, dropped, in_doubt, unfinished: by_step }
    }

    fn all(&self) -> Vec<HistoryEvent> {
        let mut events = Vec::new();
        self.add_requests(&mut events);
        self.add_commands(&mut events);
        self.add_started_cleanups(&mut events);
        self.add_failure_tasks(&mut events);
        self.add_unread_signals(&mut events);
        events.sort_by_key(|event| event.started_at);
        self.add_unstarted_cleanups(&mut events);
        events
    }

    /// Adds the requeues and the cancellations.
    fn add_requests(&self, events: &mut Vec<HistoryEvent>) {
        for &at in &self.journal.requeued_at {
            events.push(HistoryEvent::instant(HistoryEventKind::Requeue, "", at));
        }
        events.extend(self.journal.earlier_cancellations.iter().map(HistoryEvent::of_cancellation));
        if let Some(request) = &self.journal.cancellation {
            let mut event = HistoryEvent::of_cancellation(request);
            let is_too_late = self.journal.saga.has_passed_pivot && !request.force;
            if is_too_late {
                event.state = HistoryEventState::Failed;
            }
            events.push(event);
        }
    }

    /// Returns each command with the time of its activation.
    fn timed_commands(&self) -> impl Iterator<Item = (Timestamp, &Recorded)> {
        self.journal.activations.iter().flat_map(|activation| {
            let at = Timestamp::from_millis(activation.at);
            activation.commands.iter().map(move |recorded| (at, recorded))
        })
    }

    /// Adds the commands, including those that a requeue has taken back, and the `on_failure` tasks of failed steps.
    fn add_commands(&self, events: &mut Vec<HistoryEvent>) {
        let rewound = self.journal.rewound.iter().map(|(at, recorded)| (*at, recorded));
        let mut shown_patches = HashSet::new();
        for (at, recorded) in self.timed_commands().chain(rewound) {
            if let Some(patch) = recorded.command.patch_name()
                && !shown_patches.insert(patch)
            {
                continue;
            }
            events.extend(self.command(recorded, at));
            if recorded.command.is_step()
                && let Some(name) = &recorded.on_failure
                && let Some(tasks) = self.journal.tasks.get(&recorded.number)
                && let Some(failed_at) = tasks.failed_at
            {
                events.push(HistoryEvent::instant(HistoryEventKind::OnFailure, name, failed_at));
            }
        }
    }

    fn add_started_cleanups(&self, events: &mut Vec<HistoryEvent>) {
        let called_at: BTreeMap<_, _> = self.timed_commands().map(|(at, recorded)| (recorded.number, at)).collect();
        for (cleanup, _) in self.journal.cleanups().filter(|(_, state)| *state != CleanupState::Pending) {
            let Some(CleanupRun { started_at, step }) = &cleanup.run else { continue };
            // A cleanup follows the last call of the function, even if the clock was set back in between.
            let mut at = *started_at;
            if let Some((_, &last_call_at)) = called_at.range(..step.number).next_back() {
                at = at.max(last_call_at);
            }
            if let Some(event) = self.command(step, at) {
                events.push(event.of_cleanup(cleanup));
            }
        }
    }

    fn add_unstarted_cleanups(&self, events: &mut Vec<HistoryEvent>) {
        let plan = self.journal.cleanup_plan().into_iter();
        let obstacles: HashMap<_, _> =
            plan.filter_map(|(cleanup, obstacle)| Some((cleanup.declared_by.number, obstacle?))).collect();
        let commands: HashMap<_, _> =
            self.journal.commands().map(|recorded| (recorded.number, &recorded.command)).collect();
        let describe = |obstacle: &Obstacle| match obstacle {
            Obstacle::Function => None,
            Obstacle::Step(step) => Some(format!("the step {}", commands.get(step)?.invocation()?.name())),
            Obstacle::Cleanup(other) => self.journal.saga.cleanups.get(other).map(Cleanup::describe),
        };
        for (cleanup, state) in self.journal.cleanups() {
            let has_started = cleanup.run.is_some() && state != CleanupState::Pending;
            if has_started || state == CleanupState::NotNeeded {
                continue;
            }
            let mut event = self.pending(cleanup).of_cleanup(cleanup);
            event.waits_for = obstacles.get(&cleanup.declared_by.number).and_then(describe);
            // A cleanup with an invalid call fails without starting.
            if let CleanupState::Failed(error) = state {
                event.state = HistoryEventState::Failed;
                event.error = Some(error);
            }
            events.push(event);
        }
    }

    /// Adds the `on_failure` tasks of the workflow itself.
    fn add_failure_tasks(&self, events: &mut Vec<HistoryEvent>) {
        for task in &self.journal.failure_tasks {
            let event = HistoryEvent::instant(HistoryEventKind::OnFailure, &task.name, task.at);
            events.push(HistoryEvent { task: Some(task.id.clone()), ..event });
        }
    }

    fn add_unread_signals(&self, events: &mut Vec<HistoryEvent>) {
        let kept = self.journal.kept_signals.iter().map(|(&position, signal)| (position, signal));
        for (position, signal) in kept.chain(self.journal.unread_signals()) {
            let is_unreadable = self.journal.unreadable.contains(&position);
            events.push(HistoryEvent {
                state: if is_unreadable { HistoryEventState::Skipped } else { HistoryEventState::Unread },
                value: Some(redacted_text(signal.value.get())),
                ..HistoryEvent::instant(HistoryEventKind::Signal, &signal.name, signal.at)
            });
        }
    }

    fn pending(&self, cleanup: &Cleanup) -> HistoryEvent {
        HistoryEvent {
            state: HistoryEventState::Pending,
            ended_at: None,
            tasks: u32::try_from(self.journal.parts_to_undo(cleanup).len()).unwrap_or(u32::MAX),
            source: Some(cleanup.declared_by.source.clone()),
            ..HistoryEvent::instant(HistoryEventKind::Step, &cleanup.task, cleanup.declared_at)
        }
    }

    fn command(
        &self,
        Recorded { number, command, source, arguments, .. }: &Recorded,
        at: Timestamp,
    ) -> Option<HistoryEvent> {
        let new = |kind, name: &str| HistoryEvent {
            source: Some(source.clone()),
            arguments: arguments.clone(),
            ..HistoryEvent::instant(kind, name, at)
        };
        let received = self.received.get(number);
        let dropped = self.dropped.get(number).map(|&at| (HistoryEventState::Cancelled, at));
        let end = received.map(|&(_, at)| (HistoryEventState::Done, at)).or(dropped);

        let mut event;
        match command {
            Command::Step(invocation) => {
                let is_pivot = invocation.role == Some(Role::Pivot);
                event = new(if is_pivot { HistoryEventKind::Pivot } else { HistoryEventKind::Step }, invocation.name());
                // A closed step counts as cancelled, unless `add_tasks` finds that all its tasks have ended.
                event.end(end.map(|(_, at)| (HistoryEventState::Cancelled, at)));
                self.add_tasks(&mut event, invocation, self.journal.tasks.get(number)?);
                if event.ended_at.is_some() && self.in_doubt.contains(number) {
                    event.state = HistoryEventState::InDoubt;
                }
            }
            Command::Timer(timer) if timer.is_of_try_signal() => return None,
            Command::Timer(timer) => {
                event = new(HistoryEventKind::Timer, timer.name.as_deref().unwrap_or_default());
                event.due_at = Some(timer.due());
                event.end(end);
            }
            Command::Signal(name) => {
                event = new(HistoryEventKind::Signal, name);
                let signal = received.and_then(|(received, _)| self.journal.signals.get(&received.signal?));
                event.value = signal.map(|signal| redacted_text(signal.value.get()));
                event.end(end);
            }
            Command::Enqueue(invocation) => {
                event = new(HistoryEventKind::Enqueue, &invocation.task);
                let tasks = self.journal.tasks.get(number)?;
                event.error = tasks.results(&invocation.task).find_map(Result::err);
                if event.error.is_some() {
                    event.state = HistoryEventState::Failed;
                } else if !tasks.was_enqueued() {
                    event.end(dropped);
                }
            }
            Command::Patch(name) | Command::DeprecatedPatch(name) => event = new(HistoryEventKind::Patch, name),
            Command::Compensation(_) | Command::Finally(_) => return None,
        }
        Some(event)
    }

    fn add_tasks(&self, event: &mut HistoryEvent, invocation: &Invocation, tasks: &CommandTasks) {
        let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
        let results = || tasks.results(&invocation.task);
        event.tasks = tasks.count;
        event.ended = count(tasks.ends.len());
        event.failed = count(tasks.ends.values().filter(|end| end.status != Status::Succeeded).count());
        event.error = results().find_map(Result::err);
        if invocation.parts.is_none()
            && let Some(Ok(json)) = results().next()
        {
            event.value = Some(redacted_text(json.get()));
        }
        let ended = |has_succeeded| {
            let ends = tasks.ends.values().filter(move |end| (end.status == Status::Succeeded) == has_succeeded);
            ends.filter_map(|end| end.task.as_ref())
        };
        let unfinished = self.unfinished.get(&tasks.store_number).into_iter().flatten();
        event.task_ids = ended(false).chain(unfinished).chain(ended(true)).cloned().collect();
        event.task = event.task_ids.first().cloned();
        let has_yielded = self.journal.yielded_for.is_some_and(|((number, _), _)| number == tasks.store_number);
        event.is_inline = !tasks.inline.is_empty() || has_yielded && event.task.is_none();
        let mut attempts = Vec::from_iter(tasks.inline.values().flat_map(|attempts| &attempts.failures));
        attempts.sort_by_key(|attempt| attempt.ended_at);
        event.attempts = attempts.drain(attempts.len().saturating_sub(Attempt::MAX_KEPT)..).cloned().collect();
        event.due_at = tasks.inline.values().map(|attempts| attempts.due).filter(|due| *due > self.journal.now).min();

        if has_yielded && event.task.is_none() && event.ended_at.is_none() {
            event.waits_for = Some("a slot".to_owned());
        }
        if tasks.is_complete() {
            let state = match event.error.as_ref().map(|error| error.status) {
                None => HistoryEventState::Done,
                Some(Status::Cancelled) => HistoryEventState::Cancelled,
                Some(_) => HistoryEventState::Failed,
            };
            event.end(Some((state, tasks.last_end_at)));
        }
    }
}

impl Client {
    /// Returns the steps, timers and signals of a [workflow](crate::Flow). A task that is not a workflow has an empty
    /// history.
    ///
    /// This reads the whole history, including the results of all steps.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn history(&self, workflow: &TaskId) -> Result<WorkflowHistory, StoreError> {
        self.describe_history(workflow, self.store().history(workflow, &HistoryCursor::default()).await?).await
    }

    /// Like [`Self::history`], but keeps little more in memory than what the caller shows. `shown` returns the indexes
    /// of the events whose values it needs. The other events may have placeholders instead.
    #[doc(hidden)]
    pub async fn history_showing(
        &self,
        workflow: &TaskId,
        shown: &(dyn Fn(&WorkflowHistory) -> Vec<usize> + Sync),
    ) -> Result<WorkflowHistory, StoreError> {
        let outline = Outline::read(&**self.store(), workflow).await?;
        if !outline.has_many_pages() {
            return self.describe_history(workflow, outline.history).await;
        }
        let draft = self.describe_history(workflow, outline.history.clone()).await?;
        let values = shown(&draft).into_iter().filter_map(|index| draft.events.get(index)?.value.clone()).collect();
        self.describe_history(workflow, outline.restore(&**self.store(), workflow, values).await?).await
    }

    async fn describe_history(&self, workflow: &TaskId, history: History) -> Result<WorkflowHistory, StoreError> {
        if history.entries.is_empty() {
            return Ok(WorkflowHistory::default());
        }
        let unfinished = self.store().unfinished_steps(workflow).await?;
        let journal = Journal::new(history).map_err(|stop| self.unreadable_history(&stop.into_message()))?;
        Ok(WorkflowHistory {
            round: journal.round,
            has_passed_pivot: journal.saga.has_passed_pivot,
            has_compensated: journal.saga.has_compensated(),
            events: Events::new(&journal, unfinished).all(),
        })
    }

    pub(super) fn unreadable_history(&self, detail: &dyn Display) -> StoreError {
        StoreError::corrupt("history", self.store().location().address.clone(), detail.to_string())
    }
}
