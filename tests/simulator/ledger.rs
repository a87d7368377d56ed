//! What the users of an application could know about a run: their calls and the replies, the attempts that their
//! functions saw, the event log, and their own actions. The promises are checked against it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, TaskId, Timestamp};

use crate::promises::Violation;
use crate::scenario::{Function, FunctionId, Queue, Version};

/// Orders the entries of a ledger. If one thing happened before another, its tick is lower.
pub(crate) type Tick = usize;

/// Identifies a call. Each replay of a workflow gives a call the same label.
pub(crate) type Label = String;

/// The letters in the label of a workflow's call for the two lists of a `Try`.
pub(crate) const TRY: (&str, &str) = ("t", "f");

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// One line for each tick.
    pub(crate) trace: Vec<String>,
    pub(crate) calls: BTreeMap<Label, CallEntry>,
    pub(crate) tasks: BTreeMap<TaskId, TaskEntry>,
    pub(crate) inline_steps: BTreeMap<Label, InlineStep>,
    /// The number of events that were read.
    pub(crate) events: usize,
    /// The commands that workflows have reached, and when each was first reached.
    pub(crate) reached: BTreeMap<Label, Tick>,
    /// When an operator first forced a requeue.
    pub(crate) first_forced_requeue: Option<Tick>,
    /// The tasks that have changed during a forced requeue, and when the first such requeue began.
    pub(crate) forced_requeues: BTreeMap<TaskId, Tick>,
    /// The workflows that have polled a race in random order.
    pub(crate) in_unbiased_race: BTreeSet<TaskId>,
    /// The results that workflows have received: the label of the step, and its task.
    pub(crate) results: BTreeSet<(Label, StepResult)>,
    /// The attempts that failed because their worker has the wrong code.
    pub(crate) mismatches: Vec<Mismatch>,
    pub(crate) started_versions: BTreeSet<Version>,
    /// When a worker was first frozen while the others ran.
    pub(crate) first_freeze: Option<Tick>,
    /// True while the service that all tasks need is down.
    pub(crate) is_service_down: bool,
    /// The functions that a service has rate-limited.
    pub(crate) rate_limited: BTreeSet<FunctionId>,
    /// The functions that have had a call with a timeout or a time to live of its own.
    pub(crate) with_own_timeout: BTreeSet<FunctionId>,
    /// The values of the signals that were listed as dead letters.
    pub(crate) kept_signals: BTreeSet<Tick>,
    pub(crate) violations: Vec<Violation>,
}

#[derive(Debug, Clone)]
pub(crate) struct CallEntry {
    pub(crate) origin: Origin,
    pub(crate) role: Role,
    /// The function as the caller's version defines it.
    pub(crate) function: Function,
    /// The stored name of the task.
    pub(crate) name: &'static str,
    /// True if both versions of a workflow have made the call, with different definitions. Either may have been stored.
    pub(crate) is_ambiguous: bool,
    pub(crate) queue: Queue,
    pub(crate) key: u8,
    pub(crate) group: u8,
    /// The calls of one `enqueue_many` begin at the same tick, and differ in their index.
    pub(crate) began: Tick,
    pub(crate) index: u8,
    /// `None` if the caller did not learn whether the call was accepted.
    pub(crate) reply: Option<(Tick, Reply)>,
    /// False if its label is only in its metadata, so that other calls can have equal arguments.
    pub(crate) has_own_arguments: bool,
    /// True if its task refuses one of its options, in any version that has made the call.
    pub(crate) is_invalid: bool,
    /// A text that is equal for equal arguments.
    pub(crate) arguments: String,
    /// True if it replaces a task with its key that did not succeed.
    pub(crate) replaces: bool,
    pub(crate) has_dropped_itself: bool,
    /// True if it is a step with a compensation, and an execution has gone on without its result.
    pub(crate) may_have_lost: bool,
    /// The timeout of a workflow. If it depends on the version that starts the workflow, this is the shorter one.
    pub(crate) timeout: Option<Duration>,
    pub(crate) has_timeout_by_version: bool,
    /// True if it has run with arguments that make it return a permanent error.
    pub(crate) may_have_refused: bool,
    /// When a task function was called with its arguments.
    pub(crate) runs: Vec<Tick>,
}

/// One task of an inline step. It has no record and no events.
#[derive(Debug)]
pub(crate) struct InlineStep {
    pub(crate) workflow: TaskId,
    /// When its function was called inline.
    pub(crate) runs: Vec<Tick>,
    /// How often it has run as a task, in a version without the option. Such a task has no label.
    pub(crate) queued_runs: usize,
    /// The runs whose results a later step has depended on.
    pub(crate) used_runs: BTreeSet<Tick>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A producer or a task.
    Direct,
    /// A transaction in the store's database. Only one is open at a time.
    Transaction,
    Outbox,
    Step(TaskId),
    Detached(TaskId),
}

/// What a call is for in a saga. Compensations and final steps are *cleanups*, and are recorded when they are declared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Role {
    Ordinary,
    /// A step with a compensation.
    Undoable,
    Pivot,
    /// A compensation that applies if a task of this step has had such an event.
    Undoes(Label, EventKind),
    /// A compensation without a step.
    Compensation,
    Final,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Created,
    /// The call relies on a task that already existed.
    Joined(TaskId),
    /// The call was accepted, but the caller got no handle.
    Accepted,
    Refused,
}

#[derive(Debug, Default)]
pub(crate) struct TaskEntry {
    /// The call that created it, if that is known. A task without retention can come and go unseen.
    pub(crate) label: Option<Label>,
    /// Its name, if its record or one of its attempts was seen.
    pub(crate) name: Option<String>,
    /// True if the reply to a direct call said that it created this task.
    pub(crate) is_created_directly: bool,
    /// True if it is the dead letter of a call that its key has refused. It has no `on_failure` task and no order.
    pub(crate) is_refusal: bool,
    /// When it was first seen with that label.
    pub(crate) identified: Option<Tick>,
    /// If a workflow created it: the number of calls that the workflow had made before.
    pub(crate) position: Option<u32>,
    /// If a workflow created it: the branches that the workflow had taken before, by command.
    pub(crate) decisions: BTreeMap<String, String>,
    /// If a workflow created it: the cleanups without a step that the workflow had declared before.
    pub(crate) declared: Vec<Label>,
    /// If a workflow created it: the latest steps with a compensation whose results the workflow had received before.
    pub(crate) received: Vec<Label>,
    /// The number and the value of each signal that it has accepted from a direct call.
    pub(crate) signals: Vec<(u8, Tick)>,
    pub(crate) events: Vec<Event>,
    /// When a worker called its middleware, which precedes its function. Of a batch, only the first task has this.
    pub(crate) attempts: Vec<Tick>,
    /// When an operator changed it.
    pub(crate) operations: Vec<Tick>,
    /// The due time that its latest operation has given it, until it starts.
    pub(crate) postponed_until: Option<Timestamp>,
    /// The latest tick at which it had certainly never been dropped or cancelled.
    pub(crate) needed_until: Tick,
    /// True if an operator cancelled it.
    pub(crate) is_cancelled_on_purpose: bool,
    /// When an operator cancelled it by force, unless it was running then.
    pub(crate) forced: Option<Tick>,
    /// The cancellations that an operator has asked for.
    pub(crate) cancellations: Vec<(Tick, Cancellation)>,
    /// When an operator restarted it, and whether that was with force.
    pub(crate) restarts: Vec<(Tick, bool)>,
    /// When an operator skipped its failed cleanups and its steps in doubt.
    pub(crate) skips: Vec<Tick>,
    /// The numbers of the events with which it became a dead letter because no worker knew it.
    pub(crate) ends_as_unknown: BTreeSet<usize>,
    /// True if it is a workflow whose function has returned a result.
    pub(crate) has_returned: bool,
    /// If it is a workflow: the results and the errors with which its attempts have ended it.
    pub(crate) reports: Vec<(Tick, String)>,
    /// How often it was cancelled as a child workflow with a key. Each time, a new call may have made it start again.
    pub(crate) revivals: usize,
    /// True if an operator or such a call may have made it run again from its beginning.
    pub(crate) was_restarted: bool,
    /// The call whose arguments it had when it last saved a checkpoint.
    pub(crate) checkpointed_call: Option<Label>,
    /// If it has called `complete_in`: how many of these transactions have committed.
    pub(crate) completions: Option<usize>,
    /// True if a version of its function has run that does not call `complete_in`.
    pub(crate) has_run_without_transaction: bool,
    /// The `on_failure` tasks that ran for it.
    pub(crate) failure_handlers: BTreeSet<TaskId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cancellation {
    Accepted,
    TooLate,
    Forced,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Event {
    pub(crate) kind: EventKind,
    pub(crate) queue: Queue,
    pub(crate) at: Timestamp,
    /// The position in the event log. It orders the events of one queue.
    pub(crate) number: usize,
    /// When it was read, which is some time after it happened.
    pub(crate) seen: Tick,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StepResult {
    /// What the task returned to identify itself: its id, or in a batch its label.
    Value(String),
    /// The task, and whether the reason is the deadline of its workflow.
    Cancelled(TaskId, bool),
}

#[derive(Debug)]
pub(crate) struct Mismatch {
    pub(crate) at: Tick,
    pub(crate) task: TaskId,
    pub(crate) version: Version,
    pub(crate) kind: ErrorKind,
    pub(crate) message: String,
}

impl Ledger {
    /// Adds a line to the trace, and returns its tick.
    pub(crate) fn note(&mut self, line: String) -> Tick {
        self.trace.push(line);
        self.trace.len()
    }

    pub(crate) fn task(&mut self, id: &TaskId) -> &mut TaskEntry {
        self.tasks.entry(id.clone()).or_default()
    }

    /// Records which call created a task. Later calls may replace its arguments, so the first label stays.
    pub(crate) fn identify(&mut self, id: &TaskId, label: &str) {
        if self.task(id).label.is_none() {
            let now = self.note(format!("{id} is the task of {label}"));
            let task = self.task(id);
            (task.label, task.identified) = (Some(label.to_owned()), Some(now));
        }
    }

    /// Records the reply to a call, unless it already has one.
    pub(crate) fn reply(&mut self, label: &str, reply: Reply) {
        if self.calls.get(label).is_some_and(|call| call.reply.is_none()) {
            let now = self.note(format!("{label}: {reply:?}"));
            self.calls.entry(label.to_owned()).and_modify(|call| call.reply = Some((now, reply)));
        }
    }

    /// Records that a task function was called, and returns how often that has happened for this call.
    pub(crate) fn run(&mut self, label: &str) -> usize {
        let now = self.note(format!("{label} runs"));
        let runs = &mut self.calls.get_mut(label).expect("each label belongs to a call").runs;
        runs.push(now);
        runs.len()
    }

    pub(crate) fn note_attempt(&mut self, id: &TaskId) {
        let now = self.trace.len();
        self.task(id).attempts.push(now);
    }

    pub(crate) fn note_cancellation(&mut self, id: &TaskId, cancellation: Cancellation) {
        let now = self.note(format!("the cancellation of {id}: {cancellation:?}"));
        self.task(id).cancellations.push((now, cancellation));
    }

    pub(crate) fn note_freeze(&mut self) {
        let now = self.note("a worker is frozen".to_owned());
        self.first_freeze.get_or_insert(now);
    }

    pub(crate) fn note_completion(&mut self, id: &TaskId) {
        self.note(format!("{id} has committed its completion"));
        *self.task(id).completions.get_or_insert(0) += 1;
    }

    /// Records that an execution of a workflow has reached a command.
    pub(crate) fn reach(&mut self, label: Label) {
        self.reached.entry(label).or_insert(self.trace.len());
    }

    /// Returns true if the script has performed an action between two ticks.
    pub(crate) fn has_acted_between(&self, from: Tick, until: Tick) -> bool {
        self.trace.get(from..until).unwrap_or_default().iter().any(|line| line.starts_with('>'))
    }

    /// Returns when the second round of a workflow began.
    pub(crate) fn continued(&self, workflow: &TaskId) -> Option<Tick> {
        self.reached.get(&format!("{workflow}/r1.0")).copied()
    }

    /// Returns a task, the workflow whose step it is, and the ancestors of that.
    pub(crate) fn lineage<'a>(&'a self, id: &'a TaskId) -> impl Iterator<Item = &'a TaskId> {
        std::iter::successors(Some(id), |id| match &self.call_of(id)?.origin {
            Origin::Step(workflow) => Some(workflow),
            _ => None,
        })
    }

    /// Returns the call that created a task.
    pub(crate) fn call_of(&self, id: &TaskId) -> Option<&CallEntry> {
        self.calls.get(self.tasks.get(id)?.label.as_ref()?)
    }

    /// Returns the label of the call whose task has returned a [`StepResult::Value`].
    pub(crate) fn performer<'a>(&'a self, value: &'a str) -> &'a str {
        value.parse().ok().and_then(|id| self.tasks.get(&id)?.label.as_deref()).unwrap_or(value)
    }

    /// Returns the tasks that a call is known to have created.
    pub(crate) fn tasks_of<'a>(&'a self, label: &'a str) -> impl Iterator<Item = (&'a TaskId, &'a TaskEntry)> {
        self.tasks.iter().filter(move |(_, task)| task.label.as_deref() == Some(label))
    }

    /// Returns true if a call belongs to a workflow that was requeued, and may therefore have been made again.
    pub(crate) fn may_repeat(&self, call: &CallEntry) -> bool {
        self.repetitions(call) > 0
    }

    /// Returns how often a call may have been made again: once for each requeue or revival of its workflow.
    pub(crate) fn repetitions(&self, call: &CallEntry) -> usize {
        let Some(workflow) = call.origin.workflow().map(|id| &self.tasks[id]) else { return 0 };
        workflow.events.iter().filter(|event| event.kind == EventKind::Requeued).count() + workflow.revivals
    }

    /// Returns true if a workflow has started again, or may have been requeued with force.
    pub(crate) fn may_repeat_successes(&self, workflow: &TaskId) -> bool {
        let may_be_forced = |event: &Event| {
            event.kind == EventKind::Requeued && self.first_forced_requeue.is_some_and(|at| at < event.seen)
        };
        self.tasks[workflow].was_restarted || self.tasks[workflow].events.iter().any(may_be_forced)
    }

    /// Returns a tick by which a call had certainly reached the store.
    pub(crate) fn stored_by(&self, label: &str) -> Option<Tick> {
        let call = &self.calls[label];
        let replied = call
            .reply
            .as_ref()
            .filter(|_| matches!(call.origin, Origin::Direct | Origin::Transaction))
            .map(|(at, _)| *at);
        let identified = self.tasks_of(label).filter_map(|(_, task)| task.identified);
        replied.into_iter().chain(identified).chain(call.runs.first().copied()).min()
    }

    /// Returns true if a call was stored or committed before another one began.
    pub(crate) fn precedes(&self, label: &str, other: &CallEntry) -> bool {
        let call = &self.calls[label];
        if call.origin == Origin::Transaction && other.origin == Origin::Transaction {
            return call.began < other.began;
        }
        let committed = call.reply.as_ref().filter(|_| call.origin == Origin::Outbox).map(|(at, _)| *at);
        committed.or_else(|| self.stored_by(label)).is_some_and(|at| at < other.began)
    }

    /// Returns a number that grows whenever the application gets further. Retries of stuck tasks do not count.
    pub(crate) fn progress(&self) -> usize {
        let ends = self.tasks.values().flat_map(TaskEntry::ends).count();
        let runs = self.calls.values().filter(|call| !call.function.is_workflow()).map(|call| call.runs.len());
        let inline_runs = self.inline_steps.values().map(|step| step.runs.len() + step.queued_runs);
        self.tasks.len() + self.reached.len() + ends + runs.chain(inline_runs).sum::<usize>()
    }
}

impl Origin {
    /// Returns the workflow that made the call.
    pub(crate) const fn workflow(&self) -> Option<&TaskId> {
        match self {
            Self::Step(workflow) | Self::Detached(workflow) => Some(workflow),
            Self::Direct | Self::Transaction | Self::Outbox => None,
        }
    }
}

impl Role {
    pub(crate) const fn is_compensation(&self) -> bool {
        matches!(self, Self::Undoes(..) | Self::Compensation)
    }

    pub(crate) const fn is_cleanup(&self) -> bool {
        self.is_compensation() || matches!(self, Self::Final)
    }
}

impl TaskEntry {
    pub(crate) fn first(&self, kind: EventKind) -> Option<&Event> {
        self.events.iter().find(|event| event.kind == kind)
    }

    /// Returns the events with which it ended. A task that was requeued has several.
    pub(crate) fn ends(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| event.is_end())
    }

    /// Returns the events with which it ended for a recorded reason, instead of succeeding.
    pub(crate) fn unsuccessful_ends(&self) -> impl Iterator<Item = &Event> {
        self.ends().filter(|event| event.kind != EventKind::Succeeded)
    }

    pub(crate) fn was_requeued(&self) -> bool {
        self.first(EventKind::Requeued).is_some()
    }
}

impl Event {
    /// Returns true if it has certainly happened before another event. Only the clock orders the events of two queues.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        self.number < other.number && (self.queue == other.queue || self.at < other.at)
    }

    pub(crate) const fn is_end(&self) -> bool {
        self.is_failure() || matches!(self.kind, EventKind::Succeeded | EventKind::Cancelled | EventKind::Expired)
    }

    pub(crate) const fn is_failure(&self) -> bool {
        matches!(self.kind, EventKind::Failed | EventKind::DeadLettered)
    }
}
