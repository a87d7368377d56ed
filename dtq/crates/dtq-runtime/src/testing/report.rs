//! Reports of the tasks that a test ran.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::{codec, counts};
use dtq_core::store::{SettleOutcome, Settlement, Suspension, SuspensionKind, Transition};
use dtq_core::types::stored_secrets::redacted_text;
use dtq_core::types::{ErrorKind, EventKind, Failure, Record, Status, TaskId};
use serde::de::DeserializeOwned;

use super::format_duration;
use crate::task::config::Config;
use crate::task::definition::Task;

/// One attempt and how it ended, or a task that ended without an attempt.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AttemptReport {
    /// The task's id, which contains its queue.
    pub id: TaskId,
    /// The task's name.
    pub task: String,
    /// The number of the attempt, from 1. It is 0 for a task that ended without one: it expired, or its last attempt
    /// lost its worker.
    pub attempt: u32,
    /// The maximum number of attempts.
    pub max_attempts: Option<u32>,
    /// The status after the attempt: `succeeded`, `retrying`, `dead_lettered` and so on. It is `running` when the lease
    /// was lost.
    pub status: Status,
    /// The error of the attempt.
    pub failure: Option<Failure>,
    /// The time until the next attempt.
    pub due_in: Option<Duration>,
    arguments: Bytes,
    result: Option<Bytes>,
}

impl AttemptReport {
    pub(super) fn of(settlement: Settlement, reply: SettleOutcome) -> Self {
        let Settlement { delivery, transition } = settlement;
        let status = match reply {
            SettleOutcome::Applied(status) => status,
            SettleOutcome::Stale => Status::Running,
        };
        let mut failure = None;
        let mut due_in = None;
        let mut result = None;
        match transition {
            Transition::Succeeded { result: value } => result = value,
            Transition::Retry { delay, failure: error }
            | Transition::RateLimited { delay, failure: error }
            | Transition::Postpone { delay, failure: error } => {
                failure = Some(error);
                due_in = Some(delay);
            }
            Transition::Snooze { delay } => due_in = Some(delay),
            Transition::Failed { failure: error } => failure = Some(error),
            Transition::Cancelled { reason } | Transition::Dropped { reason } => {
                failure = Some(Failure::new(ErrorKind::Cancelled, reason));
            }
            Transition::Suspend(Suspension { kind: SuspensionKind::Backoff(error), until, .. }) => {
                failure = error;
                due_in = until.map(|until| until.since(delivery.claimed_at));
            }
            Transition::Release | Transition::Suspend(_) => {}
        }
        Self {
            id: delivery.lease.task_id,
            task: delivery.task,
            attempt: delivery.lease.attempt,
            max_attempts: delivery.policy.max_attempts,
            status,
            failure,
            // The store cancels a task instead of retrying it if a later one supersedes it.
            due_in: due_in.filter(|_| !status.is_terminal()),
            arguments: delivery.payload,
            result,
        }
    }

    pub(super) fn without_attempt(id: TaskId, kind: EventKind, record: Option<Record>) -> Self {
        let status = match kind {
            EventKind::Expired => Status::Expired,
            EventKind::Cancelled => Status::Cancelled,
            EventKind::Failed => Status::Failed,
            EventKind::Succeeded => Status::Succeeded,
            _ => Status::DeadLettered,
        };
        let failure = record.as_ref().and_then(|record| record.last_failure().cloned());
        let (task, arguments, max_attempts) = match record {
            Some(record) => (record.task, record.payload, record.policy.max_attempts),
            None => (String::from("?"), Bytes::new(), None),
        };
        Self { id, task, attempt: 0, max_attempts, status, failure, due_in: None, arguments, result: None }
    }

    /// Returns the result of a successful attempt.
    ///
    /// # Panics
    /// Panics when the attempt did not succeed, or when the result cannot be decoded to this type.
    #[track_caller]
    #[allow(clippy::panic, reason = "a test fails by panicking")]
    pub fn result<T: DeserializeOwned>(&self) -> T {
        if self.status != Status::Succeeded {
            panic!("there is no result: {self}");
        }
        match codec::decode_result(self.result.as_ref()) {
            Ok(result) => result,
            Err(error) => panic!("the result of `{}` has a different type: {error}", self.task),
        }
    }

    fn is_of<T: Task>(&self) -> bool {
        T::DEF.has_name(&self.task)
    }
}

impl fmt::Display for AttemptReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.task, redacted_text(&self.arguments), self.status)?;
        match (self.attempt, self.status) {
            (0, Status::Expired) => write!(f, ": it did not start in time")?,
            (0, _) | (_, Status::Succeeded) => {}
            (attempt, Status::Running) => {
                write!(f, ": attempt {attempt} lost its lease, so the store rejected its result")?;
            }
            (attempt, _) => {
                write!(f, " after attempt {attempt}")?;
                if let Some(limit) = self.max_attempts {
                    write!(f, " of {limit}")?;
                }
            }
        }
        if let Some(failure) = &self.failure {
            write!(f, ": {failure}")?;
        }
        match self.due_in {
            Some(due_in) => write!(f, " (next attempt after t.advance({:?}))", rounded_up(due_in)),
            None => Ok(()),
        }
    }
}

/// The report of a drain: every attempt, in the order in which the attempts ended.
#[derive(Debug, Clone, Default)]
#[must_use = "check what ran, as in `t.drain().await.assert_all_succeeded();`, or write `let _ = t.drain().await;` if \
              the drain only sets up the test"]
pub struct DrainReport {
    pub(super) ran: Vec<AttemptReport>,
    /// The time until the next delayed task or retry of any queue.
    pub(super) next_due: Option<Duration>,
    /// The number of tasks that were left `queued` or `waiting`.
    pub(super) left_over: u64,
}

#[allow(clippy::panic, reason = "a test fails by panicking")]
impl DrainReport {
    /// Returns every attempt, and every task that ended without one.
    pub fn attempts(&self) -> &[AttemptReport] {
        &self.ran
    }

    /// Returns the attempts of one task.
    pub fn attempts_of<T: Task>(&self) -> Vec<&AttemptReport> {
        self.ran.iter().filter(|ran| ran.is_of::<T>()).collect()
    }

    /// Returns the time until the next delayed task or retry; `None` when there is none.
    pub fn next_due(&self) -> Option<Duration> {
        self.next_due
    }

    /// Asserts that at least one task ran, and that all tasks succeeded in the end. Delayed tasks are ignored.
    ///
    /// # Panics
    /// Panics when no task ran, when a task did not succeed, or when a task is still `queued` or `waiting`, for example
    /// behind a rate limit or a held group.
    #[track_caller]
    pub fn assert_all_succeeded(&self) -> &Self {
        if self.ran.is_empty() {
            panic!("nothing ran: {}", self.why_nothing());
        }
        let last = self.last();
        let others = last.iter().filter(|ran| ran.status != Status::Succeeded).count();
        if others > 0 {
            panic!("{others} of {} did not succeed:\n{}", tasks(last.len()), list(&last));
        }
        assert!(self.left_over == 0, "{}", self.why_left_over());
        self
    }

    /// Asserts the number of attempts of a task.
    ///
    /// # Panics
    /// Panics when there were more or fewer attempts.
    #[track_caller]
    pub fn assert_ran<T: Task>(&self, times: usize) -> &Self {
        let ran = self.attempts_of::<T>().iter().filter(|ran| ran.attempt > 0).count();
        if ran != times {
            let hint = match Config::get().map_or(T::DEF, |config| config.apply(&T::DEF)).recurrence() {
                Ok(Some(_)) if ran < times => {
                    "\n  its schedule runs only after t.start_schedules().await, when t.advance(..) reaches the next \
                     run; with overlap = \"skip\", only after the previous run has ended"
                }
                _ => "",
            };
            let ran = counts::count(ran as u64, "time");
            panic!("`{}` ran {ran} in this drain, expected {times}:\n{self}{hint}", T::DEF.name);
        }
        self
    }

    /// Asserts that no task ran or ended.
    ///
    /// # Panics
    /// Panics when a task ran or ended.
    #[track_caller]
    pub fn assert_nothing_ran(&self) -> &Self {
        if !self.ran.is_empty() {
            panic!("nothing should have run:\n{self}");
        }
        self
    }

    /// Returns the results of a task's successful attempts.
    ///
    /// # Panics
    /// Panics when a result cannot be decoded to the task's result type.
    #[track_caller]
    pub fn results<T: Task>(&self) -> Vec<T::Output>
    where
        T::Output: DeserializeOwned,
    {
        let mut results = Vec::new();
        for ran in self.attempts_of::<T>().into_iter().filter(|ran| ran.status == Status::Succeeded) {
            results.push(ran.result());
        }
        results
    }

    /// Returns the last attempt of each task, in the order in which the tasks first ended.
    fn last(&self) -> Vec<&AttemptReport> {
        let mut places: HashMap<&TaskId, usize> = HashMap::new();
        let mut last: Vec<&AttemptReport> = Vec::new();
        for ran in &self.ran {
            let index = *places.entry(&ran.id).or_insert(last.len());
            match last.get_mut(index) {
                Some(slot) => *slot = ran,
                None => last.push(ran),
            }
        }
        last
    }

    fn why_left_over(&self) -> String {
        let tasks = counts::count(self.left_over, "task");
        format!("{tasks} still queued or waiting; check for a rate limit, a pause, a held group or a waiting workflow")
    }

    fn why_nothing(&self) -> String {
        match self.next_due {
            Some(due) => {
                format!("the next task is due in {}: call t.advance({0:?}) before t.drain()", rounded_up(due))
            }
            None if self.left_over > 0 => self.why_left_over(),
            None => "no task is in the store; was the call awaited?".into(),
        }
    }
}

/// Formats one line for each attempt.
impl fmt::Display for DrainReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ran.as_slice() {
            [] => write!(f, "  nothing ran: {}", self.why_nothing()),
            ran => f.write_str(&list(&ran.iter().collect::<Vec<_>>())),
        }
    }
}

fn tasks(count: usize) -> String {
    if count == 1 { "1 task".into() } else { format!("{count} tasks") }
}

fn list(ran: &[&AttemptReport]) -> String {
    ran.iter().map(|ran| format!("  - {ran}")).collect::<Vec<_>>().join("\n")
}

/// Formats a duration in whole seconds, as an argument for `advance`.
fn rounded_up(duration: Duration) -> String {
    let mut seconds = duration.as_secs();
    if duration.subsec_nanos() > 0 {
        seconds = seconds.saturating_add(1);
    }
    format_duration(Duration::from_secs(seconds))
}
