//! What workers write to a history, and the state that the entries of a history add up to.
//!
//! A history is a log with two kinds of entries. The store appends step results, signals and cancellations. Workers
//! append an [`Entry`], which is JSON that the store does not interpret. A [`Journal`] applies both in order. A replay
//! consumes the journal's activations and results, so code that needs all of them must run first.
//!
//! A step is identified by the number of its command, which never changes. The store knows it by `store_number`, which
//! is the same at first. When a requeue runs the step again, it gets a new `store_number`, so that the old task's
//! outcome is not mistaken for the new one's.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use dtq_core::internal::codec;
use dtq_core::store::{FailureStage, History, HistoryCursor, HistoryEntry, PRUNED_RESULT, StepEnd};
use dtq_core::types::{Delay, NewTask, Status, TaskId, Timestamp, cut, millis, stored_secrets};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

use super::commands::Command;
use super::deadline::{REASON, REASON_IF_NEVER_STARTED};
use super::errors::{StepError, Stop};
use super::futures::Issued;
use super::inline::events::{InlineEntry, InlineEvent, InlineState, Key};
use super::saga::{Cleanup, CleanupRun, Ending, Saga};
use crate::secret::{Secret, decoding};

/// The length of [`Recorded::arguments`] in bytes.
const MAX_ARGUMENTS: usize = 160;

/// The number of a command. A workflow never uses one twice, not even after it has continued as new.
pub(super) type Number = u32;

/// The position of an entry in the history.
pub(super) type Position = usize;

/// The content of a [`HistoryEntry::Worker`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    /// The first entry of a history that has replaced another one.
    Begin {
        next_number: Number,
        first_after_requeue: Number,
        round: u32,
        /// See [`Journal::started_at`], in milliseconds. A restart has none, and neither has a round that follows a
        /// pivot.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        started_at: Option<i64>,
        /// See [`Journal::timeout_ms`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timeout_ms: Option<u64>,
        /// The signals that are carried over, and that the function could not read.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        unreadable: Vec<Position>,
    },
    Progress(Progress),
    /// Stops and undoes the workflow for this reason, because a deadline has passed.
    TimeOut(String),
    /// Carries out a requeue.
    Reopen(Reopening),
    /// Carries out the requeue of a workflow that does not go forward: its failed cleanups run again.
    ContinueEnding,
    /// Carries out a requeue with `--skip-failed`: skips the failed cleanups, or the steps in doubt if no cleanup has
    /// failed. The remaining cleanups then run.
    SkipFailed,
}

/// Returns the number of the first command in a history. Lower numbers belong to the histories that it has replaced.
pub(crate) fn first_number(history: &History) -> Number {
    let first = history.entries.iter().find_map(|(_, entry)| match entry {
        HistoryEntry::Worker(entry) => Some(serde_json::from_str(entry.get())),
        _ => None,
    });
    if let Some(Ok(Entry::Begin { next_number, .. })) = first { next_number } else { 0 }
}

/// What an execution has done since its previous write.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) activations: Vec<Activation>,
    /// The commands that have enqueued tasks, each with its total number of enqueued parts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) enqueued: Vec<(Number, u32)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) inline: Vec<InlineEntry>,
    /// Signals that the function could not decode or decrypt. They stay unread, because another version may be able to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) unreadable: Vec<Position>,
    /// The signals that a [`HistoryEntry::DropSignals`] has removed. Even an empty list marks that request as done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) dropped_signals: Option<Vec<Position>>,
    /// See [`Journal::has_concluded`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) concludes: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ending: Option<Ending>,
    /// The new losers, see `saga.rs`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) losers: Vec<Number>,
    /// The cleanups that begin: the number of the declaring command, and the step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) cleanups: Vec<(Number, Recorded)>,
    /// The cleanups whose calls are invalid: the number of the declaring command, and the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) defects: Vec<(Number, String)>,
    /// See [`Journal::timeout_ms`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) timeout_ms: Option<u64>,
}

impl Progress {
    pub(super) fn is_empty(&self) -> bool {
        let Self {
            activations,
            enqueued,
            inline,
            unreadable,
            dropped_signals,
            concludes,
            ending,
            losers,
            cleanups,
            defects,
            timeout_ms,
        } = self;
        activations.is_empty()
            && enqueued.is_empty()
            && inline.is_empty()
            && unreadable.is_empty()
            && dropped_signals.is_none()
            && !concludes
            && ending.is_none()
            && losers.is_empty()
            && cleanups.is_empty()
            && defects.is_empty()
            && timeout_ms.is_none()
    }
}

/// One result that the function received, and what it did then.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Activation {
    /// The time in milliseconds.
    pub(super) at: i64,
    /// `None` for the start of the function. A later activation without a result extends the activation before it: a
    /// newer version of the function issued more commands there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) received: Option<Received>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) commands: Vec<Recorded>,
    /// The commands whose futures it dropped. A replay does not compare them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) dropped: Vec<Number>,
}

impl Activation {
    /// Returns the commands whose futures completed or were dropped.
    pub(super) fn closed(&self) -> impl Iterator<Item = Number> {
        self.received.map(|received| received.command).into_iter().chain(self.dropped.iter().copied())
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Received {
    pub(super) command: Number,
    /// For a wait for a signal: the signal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) signal: Option<Position>,
}

/// A command as the history stores it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Recorded {
    pub(super) number: Number,
    pub(super) command: Command,
    /// The file and the line.
    pub(super) source: String,
    /// Zero for an original command of its activation. For one that a newer version has added, the number of the first
    /// command that was added with it. See `execution/replay.rs`.
    #[serde(skip)]
    pub(super) extension: Number,
    /// The fingerprints of the arguments that have secrets, as a stored secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) secrets: Option<Box<RawValue>>,
    /// The beginning of the arguments of its only task, without secrets. It is for people, and outlasts the task's
    /// record. An inline step has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) arguments: Option<String>,
    /// The task of the cleanup that it declares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cleanup: Option<String>,

    // What a requeue must know about the tasks, even after their records have expired.
    /// True if they may be workflows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) calls_workflow: bool,
    /// True if they do not become ready at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_delayed: bool,
    /// True if other workflows can share them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_key: bool,
    /// The name of their `on_failure` task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) on_failure: Option<String>,
}

impl Recorded {
    /// Records a command. A timer starts at `now`.
    pub(super) fn new(number: Number, issued: &Issued, now: Timestamp) -> Result<Self, Stop> {
        let mut command = issued.command.clone();
        if let Command::Timer(timer) = &mut command {
            timer.start(now);
        }
        let secret_args = command.invocation().map(|call| &call.secret_args).filter(|args| !args.is_empty());
        let secrets = secret_args.map(|args| to_raw_value(&Secret::new(args))).transpose().map_err(unencodable)?;

        let task = issued.tasks.first();
        Ok(Self {
            number,
            source: issued.source_line(),
            extension: 0,
            secrets,
            arguments: task
                .filter(|_| issued.tasks.len() == 1 && !issued.is_inline)
                .map(|task| cut(stored_secrets::redacted_text(&task.payload), MAX_ARGUMENTS)),
            cleanup: issued.cleanup.as_ref().map(|calls| calls.task_name().to_owned()),
            calls_workflow: issued.calls_workflow,
            is_delayed: task.is_some_and(|task| task.effective_delay() != Delay::None),
            has_key: task.is_some_and(NewTask::has_keys),
            on_failure: task.and_then(|task| Some(task.on_failure.as_ref()?.task.clone())),
            command,
        })
    }

    /// Returns the command in the form in which the function has issued it.
    pub(super) fn as_issued(&self) -> Result<Command, Stop> {
        let mut command = self.command.clone();
        match (&mut command, &self.secrets) {
            (Command::Timer(timer), _) => timer.reset(),
            // The secrets of an exported history are redacted, and are then not compared.
            (Command::Step(call) | Command::Enqueue(call), Some(secrets))
                if stored_secrets::any(secrets.get().as_bytes()) =>
            {
                let decoded = decoding::isolated(|| codec::decode(secrets.get().as_bytes()));
                call.secret_args = decoded.map(Secret::into_inner).map_err(Stop::Blocked)?;
            }
            _ => {}
        }
        Ok(command)
    }
}

fn unencodable(error: serde_json::Error) -> Stop {
    Stop::Blocked(format!("its history cannot be encoded: {error}"))
}

/// How a requeue changes the history.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Reopening {
    /// The activations that are removed, by their positions among the activations.
    pub(super) activations: BTreeSet<usize>,
    /// The commands of other activations that are removed.
    pub(super) commands: BTreeSet<Number>,
    /// The steps whose unsuccessful tasks run again.
    pub(super) steps: BTreeSet<Number>,
    /// The timers that start again.
    pub(super) timers: BTreeSet<Number>,
}

/// What is stored about the tasks of a step or of a detached call. `part` is a task's index, below `count`.
#[derive(Debug, Clone, Default)]
pub(super) struct CommandTasks {
    /// Equal to the command's number until a requeue runs the step again.
    pub(super) store_number: Number,
    /// True for a step that the function awaits, as opposed to a detached call or a cleanup.
    pub(super) is_forward_step: bool,
    pub(super) count: u32,
    /// The parts below this one are enqueued.
    pub(super) enqueued: u32,
    pub(super) ends: BTreeMap<u32, StepEnd>,
    /// The name of the task.
    pub(super) task: String,
    /// The parts that have started inline. They do not count as enqueued.
    pub(super) inline: BTreeMap<u32, InlineState>,
    /// Those of them whose latest attempt has not ended.
    pub(super) running_inline: BTreeSet<u32>,
    /// Those of them that wait for another attempt, by its due time.
    retrying_inline: BTreeSet<(Timestamp, u32)>,
    /// The parts below this one have started inline, or have ended.
    first_unstarted: u32,
    /// No part has started inline more often than this.
    pub(super) most_starts: u32,
    /// Where the history has the latest end.
    pub(super) last_end_position: Position,
    pub(super) last_end_at: Timestamp,
    /// The failed tasks from before a requeue.
    pub(super) previous: HashMap<u32, TaskId>,
    /// The parts that may have started before a requeue.
    started_before: BTreeSet<u32>,
    /// The ends from before a requeue that may have left an effect.
    doubted_before: BTreeMap<u32, StepEnd>,
    /// When a task first failed or expired. A requeue does not reset it.
    pub(super) failed_at: Option<Timestamp>,
}

impl CommandTasks {
    /// Returns true if a task was ever enqueued or started inline.
    pub(super) fn was_enqueued(&self) -> bool {
        let has_started_inline = !self.inline.is_empty() || !self.started_before.is_empty();
        self.enqueued > 0 || !self.ends.is_empty() || !self.previous.is_empty() || has_started_inline
    }

    /// Returns true if the task of a part was enqueued, unless it has ended before any worker claimed it.
    pub(super) fn may_have_started(&self, part: u32) -> bool {
        if self.started_before.contains(&part) || self.inline.contains_key(&part) {
            return true;
        }
        match self.ends.get(&part) {
            Some(end) => end.stage != Some(FailureStage::NeverStarted),
            None => part < self.enqueued,
        }
    }

    /// Returns true if a part has waited for a task that other callers need too.
    pub(super) fn has_shared(&self, part: u32) -> bool {
        self.ends.get(&part).is_some_and(|end| end.shared) && self.may_have_started(part)
    }

    /// Returns the tasks that have ended without success, but may have left an effect. After a requeue, the doubt
    /// remains until a new task for the same part has started and ended.
    pub(super) fn in_doubt(&self) -> impl Iterator<Item = (u32, &StepEnd)> {
        (0..self.count).filter_map(|part| {
            let latest = self.ends.get(&part).filter(|end| end.stage != Some(FailureStage::NeverStarted));
            let end = latest.or(self.doubted_before.get(&part))?;
            matches!(end.stage, Some(FailureStage::InDoubt | FailureStage::Committed)).then_some((part, end))
        })
    }

    /// Returns the parts that have not succeeded, each with the latest task that it has created, or else with the one
    /// that it has shared.
    pub(super) fn unsuccessful(&self) -> impl Iterator<Item = (u32, &TaskId)> {
        (0..self.count).filter_map(|part| {
            let earlier = self.previous.get(&part);
            let task = match self.ends.get(&part) {
                Some(end) if end.status == Status::Succeeded => None,
                Some(end) if end.shared => earlier.or(end.task.as_ref()),
                Some(end) => end.task.as_ref().or(earlier),
                None => earlier,
            };
            Some((part, task?))
        })
    }

    pub(super) fn are_enqueued(&self) -> bool {
        self.enqueued >= self.count || self.is_complete()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.ends.len() >= self.count as usize
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.is_complete() && self.ends.values().all(|end| end.status == Status::Succeeded)
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_in_store() || !self.running_inline.is_empty()
    }

    /// Returns true if the store has unfinished tasks of this step.
    pub(super) fn is_in_store(&self) -> bool {
        let enqueued = self.enqueued as usize;
        // The first condition usually saves the count.
        self.ends.len() < enqueued || self.ends.range(..self.enqueued).count() < enqueued
    }

    /// Returns the parts that are due for an inline attempt at a time, each with its due time. Retries come first.
    pub(super) fn waiting_inline(&self, at: Timestamp) -> impl Iterator<Item = (Timestamp, u32)> {
        let unstarted = (self.first_unstarted..self.count).filter(|part| !self.inline.contains_key(part));
        let retries = self.retrying_inline.range(..=(at, u32::MAX)).copied();
        retries.chain(unstarted.map(|part| (Timestamp::default(), part))).filter(|&(_, part)| self.is_left_inline(part))
    }

    /// Returns the first time after `now` at which the backoff of a part ends.
    pub(super) fn next_inline_retry(&self, now: Timestamp) -> Option<Timestamp> {
        Some(self.retrying_inline.range((now, u32::MAX)..).find(|&&(_, part)| self.is_left_inline(part))?.0)
    }

    /// Returns false if a part has ended, or another version has enqueued it.
    fn is_left_inline(&self, part: u32) -> bool {
        part >= self.enqueued && !self.ends.contains_key(&part)
    }

    /// Applies an event of a part that runs inline, and returns its end if it is final.
    fn apply_inline(&mut self, entry: InlineEntry) -> Option<StepEnd> {
        let (_, part) = entry.step;
        let attempts = self.inline.entry(part).or_default();
        self.running_inline.remove(&part);
        self.retrying_inline.remove(&(attempts.due, part));
        let end = attempts.apply(entry);
        self.most_starts = self.most_starts.max(attempts.starts);
        if attempts.running_since.is_some() {
            self.running_inline.insert(part);
        } else if end.is_none() {
            self.retrying_inline.insert((attempts.due, part));
        }
        while self.inline.contains_key(&self.first_unstarted) || self.ends.contains_key(&self.first_unstarted) {
            self.first_unstarted += 1;
        }
        end
    }

    pub(super) fn is_running_step(&self) -> bool {
        self.is_forward_step && self.is_running()
    }

    /// Returns the result or the error of each task that has ended.
    pub(super) fn results<'a>(&'a self, task: &'a str) -> impl Iterator<Item = Result<&'a RawValue, StepError>> {
        self.ends.values().map(move |end| result_of(task, end))
    }

    /// Lets all tasks of a step run again after a requeue, because their work was undone.
    fn forget_effects(&mut self) {
        self.ends.clear();
        self.previous.clear();
        self.started_before.clear();
    }

    fn reopen(&mut self, number: Number) {
        self.started_before = (0..self.count).filter(|&part| self.may_have_started(part)).collect();
        self.doubted_before = self.in_doubt().map(|(part, end)| (part, end.clone())).collect();
        for (part, end) in take(&mut self.ends) {
            if end.status == Status::Succeeded {
                self.ends.insert(part, end);
            } else if !end.shared
                && let Some(task) = end.task
            {
                self.previous.insert(part, task);
            }
        }
        self.inline.clear();
        self.running_inline.clear();
        self.retrying_inline.clear();
        self.first_unstarted = 0;
        self.store_number = number;
        self.enqueued = 0;
    }
}

/// Returns the result or the error of one task.
pub(super) fn result_of<'a>(task: &str, end: &'a StepEnd) -> Result<&'a RawValue, StepError> {
    if end.status == Status::Succeeded {
        return Ok(&end.value);
    }
    let message = serde_json::from_str(end.value.get()).unwrap_or_default();
    Err(StepError { task: task.to_owned(), id: end.task.clone(), status: end.status, message })
}

/// Like [`result_of`], for the function. A step that shares a finished task may find its result pruned. The function
/// then gets an error, although the step counts as a success for its saga.
pub(super) fn output_of(task: &str, end: &StepEnd) -> Result<Box<RawValue>, StepError> {
    if end.value.get().as_bytes() != PRUNED_RESULT {
        return result_of(task, end).map(ToOwned::to_owned);
    }
    let message = "the task with its key has succeeded, but its result was pruned: use a new key, and avoid this \
                   with a higher `--retention-size` or a smaller result";
    Err(StepError { task: task.to_owned(), id: end.task.clone(), status: Status::Failed, message: message.to_owned() })
}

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
    /// The position of a request to drop the unreadable signals that no worker has carried out yet. It applies only to
    /// the signals before it.
    pub(super) drop_request: Option<Position>,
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

    /// Returns how long ago the history was read.
    pub(super) fn age(&self) -> Duration {
        self.read_at.map_or(Duration::ZERO, |(_, instant)| instant.elapsed())
    }

    /// Returns the store's time at the latest read plus the time since, which is never ahead of the store's clock.
    pub(super) fn estimate_now(&self) -> Timestamp {
        let whole_millis = Duration::from_millis(u64::try_from(self.age().as_millis()).unwrap_or(u64::MAX));
        self.read_time().plus(whole_millis)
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
            HistoryEntry::DropSignals => self.drop_request = Some(position),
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
        if let Some(dropped) = dropped_signals {
            self.drop_request = None;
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
        let tasks = CommandTasks { store_number: number, is_forward_step, count, task, ..CommandTasks::default() };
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
        let mut drop_request = self.drop_request;
        for (position, signal) in self.unread_signals() {
            if drop_request.take_if(|request| *request < position).is_some() {
                carried_over.push((self.now, HistoryEntry::DropSignals));
            }
            let ReceivedSignal { at, name, value } = signal.clone();
            carried_over.push((at, HistoryEntry::Signal { name, value }));
            if self.unreadable.contains(&position) {
                // This is its new position, because `Entry::Begin` has position 0.
                unreadable.push(carried_over.len());
            }
        }
        if drop_request.is_some() {
            carried_over.push((self.now, HistoryEntry::DropSignals));
        }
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
