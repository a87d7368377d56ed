//! What workers write to a history. This is a stored format.
//!
//! A history is a log with two kinds of entries. The store appends step results, signals and cancellations. Workers
//! append an [`Entry`], which is JSON that the store does not interpret.

use std::collections::BTreeSet;

use dtq_core::internal::codec;
use dtq_core::store::{History, HistoryEntry};
use dtq_core::types::{Delay, NewTask, Timestamp, cut, stored_secrets};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::commands::Command;
use super::errors::Stop;
use super::futures::Issued;
use super::inline::events::InlineEntry;
use super::saga::Ending;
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
        /// See [`Journal::started_at`](super::journal::Journal::started_at), in milliseconds. A restart has
        /// none, and neither has a round that follows a pivot.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        started_at: Option<i64>,
        /// See [`Journal::timeout_ms`](super::journal::Journal::timeout_ms).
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
    /// The unread signals that have become dead letters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) kept_signals: Vec<Position>,
    /// See [`Journal::has_concluded`](super::journal::Journal::has_concluded).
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
    /// See [`Journal::timeout_ms`](super::journal::Journal::timeout_ms).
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
            kept_signals,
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
            && kept_signals.is_empty()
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

pub(super) fn unencodable(error: serde_json::Error) -> Stop {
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
