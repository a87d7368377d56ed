//! What a history says about inline steps. They have no task in the store, so the worker records their attempts.

use dtq_core::build;
use dtq_core::internal::codec::json;
use dtq_core::store::StepEnd;
use dtq_core::types::{Attempt, ErrorKind, Failure, Status, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::workflow::entries::Number;

/// Identifies one task of a step: the number that the store would know it by, and its part.
pub(in crate::workflow) type Key = (Number, u32);

/// An event of an inline step, with its time in milliseconds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::workflow) struct InlineEntry {
    pub(in crate::workflow) step: Key,
    pub(in crate::workflow) at: i64,
    pub(in crate::workflow) event: InlineEvent,
}

/// `due` is in milliseconds.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::workflow) enum InlineEvent {
    /// The step needs a slot, for which its workflow waits in its queue.
    Yielded,
    /// Recorded before the function is called, so an attempt without a later event was lost.
    Started,
    Succeeded(Box<RawValue>),
    /// The step has failed permanently, or was cancelled.
    Failed(Failure),
    Retrying {
        failure: Failure,
        due: i64,
    },
    /// The step runs again without using an attempt.
    Postponed {
        failure: Option<Failure>,
        due: i64,
    },
}

/// The attempts of one task of an inline step.
#[derive(Debug, Clone, Default)]
pub(in crate::workflow) struct InlineState {
    /// How often its function was called.
    pub(in crate::workflow) starts: u32,
    pub(in crate::workflow) used_attempts: u32,
    pub(in crate::workflow) crashes: u32,
    pub(in crate::workflow) running_since: Option<Timestamp>,
    pub(in crate::workflow) due: Timestamp,
    /// True if it waits because of an error, rather than a snooze or a shutdown.
    pub(in crate::workflow) is_failing: bool,
    /// The latest attempts that ended without success.
    pub(in crate::workflow) failures: Vec<Attempt>,
}

impl InlineState {
    /// Applies an event, and returns the end of the step if it is final.
    pub(in crate::workflow) fn apply(&mut self, InlineEntry { step, at, event }: InlineEntry) -> Option<StepEnd> {
        let at = Timestamp::from_millis(at);
        let started_at = self.running_since.take();
        let (number, part) = (step.0, Some(step.1));
        let end = |status, value| Some(StepEnd { number, part, task: None, shared: false, stage: None, status, value });
        self.is_failing =
            matches!(event, InlineEvent::Retrying { .. } | InlineEvent::Postponed { failure: Some(_), .. });
        match event {
            InlineEvent::Yielded => {}
            InlineEvent::Started => {
                self.starts += 1;
                self.running_since = Some(at);
            }
            InlineEvent::Succeeded(result) => return end(Status::Succeeded, result),
            InlineEvent::Failed(failure) => {
                let status = if failure.kind.is_cancellation() { Status::Cancelled } else { Status::Failed };
                let message = RawValue::from_string(json(&failure.message)).unwrap_or_default();
                self.add_failure(started_at, at, Some(failure));
                return end(status, message);
            }
            InlineEvent::Retrying { failure, due } => {
                self.crashes += u32::from(failure.kind == ErrorKind::WorkerLost);
                self.add_failure(started_at, at, Some(failure));
                self.used_attempts += 1;
                self.due = Timestamp::from_millis(due);
            }
            InlineEvent::Postponed { failure, due } => {
                self.add_failure(started_at, at, failure);
                self.due = Timestamp::from_millis(due);
            }
        }
        None
    }

    fn add_failure(&mut self, started_at: Option<Timestamp>, ended_at: Timestamp, failure: Option<Failure>) {
        let Some((started_at, failure)) = started_at.zip(failure) else { return };
        if self.failures.len() == Attempt::MAX_KEPT {
            self.failures.remove(0);
        }
        let number = self.used_attempts + 1;
        self.failures.push(build!(Attempt {
            number,
            started_at,
            ended_at,
            worker: None,
            failure,
            superseded_by: None
        }));
    }
}
