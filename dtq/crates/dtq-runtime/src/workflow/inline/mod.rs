//! Runs the inline steps of one attempt of a workflow.
//!
//! One write has the results of the steps that have ended, the activations that follow from them, and the start of the
//! next steps. Their functions are called only after that write, so a crash repeats only the steps that were running.
//!
//! An attempt lasts for as long as an inline step runs. Everything else, such as a backoff, waits in the store.

pub(super) mod events;

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::{codec, sorted_distinct};
use dtq_core::store::{SuspensionKind, Transition};
use dtq_core::types::{ErrorKind, Failure, NewTask, StepRef, TaskId, Timestamp};
use events::{InlineEntry, InlineEvent, InlineState, Key};
use fnv::FnvHasher;
use hashlink::LinkedHashMap;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::entries::Number;
use super::errors::Stop;
use super::execution::Execution;
use super::journal::Journal;
use crate::context::Context;
use crate::context::inline::InlineAttempt;
use crate::handler::inline::{InlineCall, InlineEnd, InlineHost, InlineSlot};

/// How often the function of one step may be called. The history keeps an event for each call.
const MAX_STARTS: u32 = 1000;

pub(super) struct InlineSteps {
    workflow: Context,
    pub(super) host: Arc<dyn InlineHost>,
    /// In the order of their starts, which is also that of their cancellations.
    running: LinkedHashMap<TaskId, Running>,
    sender: mpsc::UnboundedSender<InlineEnd>,
    receiver: mpsc::UnboundedReceiver<InlineEnd>,
    /// The attempts that have ended, and that no execution has recorded yet.
    ended: Vec<InlineEnd>,
    /// The latest outcomes, whose write may fail, each with the [`InlineState::starts`] that it belongs to.
    unconfirmed: Vec<(u32, InlineEntry)>,
    /// The slot that the next step takes over.
    slot: Option<InlineSlot>,
    pub(super) has_begun: bool,
    /// True if this attempt has recorded that the workflow yields.
    pub(super) has_yielded: bool,
    /// True if a step has failed in this attempt of the workflow.
    has_failed: bool,
    /// True if the next step may have crashed its worker, and this worker runs another such task or step.
    pub(super) awaits_other_suspect: bool,
}

/// An attempt of a step.
struct Running {
    key: Key,
    starts: u32,
    attempt: Arc<InlineAttempt>,
    token: CancellationToken,
    /// True if the workflow no longer needs the step, so that it does not run again.
    is_cancelled: bool,
}

impl Running {
    fn stop(&self) {
        self.token.cancel();
        self.attempt.discard_log();
    }
}

impl Drop for InlineSteps {
    fn drop(&mut self) {
        self.running.values().for_each(Running::stop);
    }
}

impl InlineSteps {
    pub(super) fn new(workflow: Context, host: Arc<dyn InlineHost>) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let (running, ended, unconfirmed) = Default::default();
        Self {
            workflow,
            host,
            running,
            sender,
            receiver,
            ended,
            unconfirmed,
            slot: None,
            has_begun: false,
            has_yielded: false,
            has_failed: false,
            awaits_other_suspect: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn has_only_results(&self) -> bool {
        self.ended.iter().all(|end| matches!(end.transition, Transition::Succeeded { .. }))
    }

    /// Ends the attempts that the history shows as running, because an earlier attempt of the workflow was cut off.
    pub(super) async fn recover(&self, execution: &mut Execution) {
        let Journal { tasks, now, .. } = &execution.journal;
        let parts = tasks.values().flat_map(|tasks| tasks.running_inline.iter().map(move |&part| (tasks, part)));
        let lost = sorted_distinct(parts.map(|(tasks, part)| ((tasks.store_number, part), tasks.task.clone())));
        let at = now.as_millis();
        for (step, task) in lost {
            // This is an empty first line, which discards those of the lost attempt.
            self.attempt(&execution.journal, step, task).log(String::new());
            let event = if self.host.was_reclaimed() {
                InlineEvent::Retrying { failure: Failure::new(ErrorKind::WorkerLost, "its worker was lost"), due: at }
            } else {
                InlineEvent::Postponed { failure: None, due: at }
            };
            execution.record_inline(InlineEntry { step, at, event });
        }
        self.workflow.reports_written().await;
    }

    /// Records the start of the due steps for which there are slots. Pass them to [`Self::start`] after the write.
    pub(super) async fn prepare(&mut self, execution: &mut Execution) -> Result<Vec<InlineCall>, Stop> {
        let now = execution.journal.now;
        let mut calls = Vec::new();
        let mut events = Vec::new();
        self.awaits_other_suspect = false;
        let is_endless = |key| execution.journal.inline_state(key).is_some_and(|earlier| earlier.starts >= MAX_STARTS);
        if execution.journal.tasks.values().any(|tasks| tasks.most_starts >= MAX_STARTS)
            && let Some((_, NewTask { task, .. }, _)) = execution.waiting_inline(now).find(|&(key, ..)| is_endless(key))
        {
            return Err(Stop::Blocked(format!(
                "its inline step `{task}` has run {MAX_STARTS} times, which is the limit: remove the `inline` option"
            )));
        }
        for (key, task, _) in execution.waiting_inline(now) {
            let earlier = execution.journal.inline_state(key);
            let starts = earlier.map_or(0, |earlier| earlier.starts) + 1;
            let attempt = Arc::new(self.attempt(&execution.journal, key, task.task.clone()));
            let (step, token) = (attempt.step.id.clone(), CancellationToken::new());
            if let Some(failure) = earlier.and_then(|earlier| final_failure(earlier, task)) {
                self.ended.push(InlineEnd {
                    step: step.clone(),
                    transition: Transition::Failed { failure },
                    slot: None,
                });
            } else {
                let slot = match self.slot.take() {
                    None => self.host.acquire_slot().await,
                    slot => slot,
                };
                let Some(slot) = slot else {
                    if self.is_idle() && execution.journal.yielded_for.is_none_or(|(earlier, _)| earlier != key) {
                        events.push((key, InlineEvent::Yielded));
                        self.has_yielded = true;
                    }
                    break;
                };
                let is_suspect = earlier.is_some_and(|earlier| is_suspect(earlier, task));
                let isolation = if is_suspect { self.host.isolate() } else { None };
                if is_suspect && isolation.is_none() {
                    self.awaits_other_suspect = true;
                    self.slot = Some(slot);
                    continue;
                }
                let (attempt, task, token, ends) = (attempt.clone(), task.clone(), token.clone(), self.sender.clone());
                calls.push(InlineCall { attempt, task, token, slot, isolation, ends });
                events.push((key, InlineEvent::Started));
            }
            self.running.insert(step, Running { key, starts, attempt, token, is_cancelled: false });
            self.has_begun = true;
        }
        for (step, event) in events {
            execution.record_inline(InlineEntry { step, at: now.as_millis(), event });
        }
        Ok(calls)
    }

    /// Calls the functions of prepared steps.
    pub(super) fn start(&mut self, calls: Vec<InlineCall>) {
        self.slot = None;
        calls.into_iter().for_each(|call| self.host.start(call));
    }

    /// Takes back prepared steps whose functions are not called.
    pub(super) fn withdraw(&mut self, calls: Vec<InlineCall>) {
        let release = |call: InlineCall| InlineEnd {
            step: call.attempt.step.id.clone(),
            transition: Transition::Release,
            slot: None,
        };
        self.ended.extend(calls.into_iter().map(release));
    }

    /// Cancels the running attempts of the steps with these numbers.
    pub(super) fn cancel(&mut self, steps: &BTreeSet<Number>) {
        for running in self.running.values_mut().filter(|running| steps.contains(&running.key.0)) {
            running.is_cancelled = true;
            running.stop();
        }
    }

    /// Waits until an attempt has ended. Cancel safe.
    pub(super) async fn wait(&mut self) {
        if self.ended.is_empty() {
            self.receiver.recv_many(&mut self.ended, usize::MAX).await;
        }
    }

    /// Returns the events for the attempts that [`Self::wait`] has found.
    pub(super) async fn take_ended(&mut self, now: Timestamp) -> Vec<InlineEntry> {
        let mut entries = Vec::new();
        for InlineEnd { step, transition, slot } in std::mem::take(&mut self.ended) {
            let Some(running) = self.running.remove(&step) else { continue };
            // Further slots are freed, so that a wide step leaves room for other tasks.
            self.slot = self.slot.take().or(slot);
            self.has_failed |= transition.failure().is_some();
            let event = event_of(transition, running.is_cancelled, now);
            if !matches!(event, InlineEvent::Succeeded(_)) {
                running.stop();
            }
            let entry = InlineEntry { step: running.key, at: now.as_millis(), event };
            self.unconfirmed.push((running.starts, entry.clone()));
            entries.push(entry);
        }
        // Once an outcome is stored, no later attempt would discard the lines of this one.
        if !entries.is_empty() {
            self.workflow.reports_written().await;
        }
        entries
    }

    /// Notes that all outcomes so far are stored.
    pub(super) fn confirm(&mut self) {
        self.unconfirmed.clear();
    }

    /// Stops all steps, and waits for them. Those that end without a result run again if the workflow continues.
    pub(super) async fn interrupt(&mut self) {
        // Their logs stay, because a step may still succeed.
        self.running.values().for_each(|running| running.token.cancel());
        while self.ended.len() < self.running.len() {
            self.ended.extend(self.receiver.recv().await);
        }
    }

    /// Returns the outcomes that a freshly read history lacks.
    pub(super) async fn unstored(&mut self, journal: &Journal) -> Vec<InlineEntry> {
        self.take_ended(journal.now).await;
        let is_missing = |(starts, entry): &(u32, InlineEntry)| {
            let stored = journal.inline_state(entry.step);
            stored.is_some_and(|stored| stored.running_since.is_some() && stored.starts == *starts)
        };
        self.unconfirmed.drain(..).filter(is_missing).map(|(_, entry)| entry).collect()
    }

    /// Returns how the workflow is suspended if no step is due.
    pub(super) fn backoff(&self, execution: &Execution) -> SuspensionKind {
        let waiting = execution.waiting_inline(Timestamp::from_millis(i64::MAX));
        let failing = waiting.filter_map(|(key, NewTask { task, .. }, _)| {
            Some((task, execution.journal.inline_state(key).filter(|state| state.is_failing)?.failures.last()?))
        });
        let Some((task, last)) = failing.max_by_key(|(_, last)| last.ended_at) else { return SuspensionKind::Idle };
        // The other kinds would say something about the workflow itself, such as that it has lost its worker.
        let kind = Some(last.failure.kind).filter(|kind| matches!(kind, ErrorKind::Timeout | ErrorKind::Panic));
        let message = format!("step `{task}`: {}", last.failure.message);
        let failure = Failure::new(kind.unwrap_or(ErrorKind::Error), message);
        // In a later attempt, the record already has the failures of the earlier ones.
        SuspensionKind::Backoff((self.has_failed || self.workflow.attempt() == 1).then_some(failure))
    }

    fn attempt(&self, journal: &Journal, key: Key, task: String) -> InlineAttempt {
        let number = journal.inline_state(key).map_or(0, |earlier| earlier.used_attempts) + 1;
        let step = build!(StepRef { id: step_id(self.workflow.task_id(), key), task });
        InlineAttempt::new(self.workflow.clone(), step, number)
    }
}

/// Derives the id of a step. Functions use their id as an idempotency key, so each step needs one of its own.
fn step_id(workflow: &TaskId, (number, part): Key) -> TaskId {
    let mut hasher = FnvHasher::default();
    hasher.write(format!("{workflow} {number} {part}").as_bytes());
    // The number fits a signed integer, and is far beyond those that a store assigns.
    TaskId::new(workflow.queue().clone(), workflow.priority(), workflow.time(), hasher.finish() >> 2 | 1 << 62)
}

/// Returns the last error of a step that has no attempt left, because its worker was lost or its limit was lowered.
fn final_failure(earlier: &InlineState, NewTask { policy, .. }: &NewTask) -> Option<Failure> {
    let is_final = policy.is_last_attempt(earlier.used_attempts) || earlier.crashes >= policy.max_crashes;
    earlier.failures.last().filter(|_| is_final).map(|last| last.failure.clone())
}

/// Returns true if a step may have crashed its worker, by the rule for [tasks](dtq_core::types::Delivery::suspect).
fn is_suspect(earlier: &InlineState, NewTask { policy, .. }: &NewTask) -> bool {
    let losses = earlier.failures.iter().rev().take_while(|attempt| attempt.failure.kind == ErrorKind::WorkerLost);
    let is_last_chance = policy.is_last_attempt(earlier.used_attempts + 1) || earlier.crashes + 1 >= policy.max_crashes;
    losses.count() >= if is_last_chance { 1 } else { 2 }
}

fn event_of(transition: Transition, is_cancelled: bool, now: Timestamp) -> InlineEvent {
    let after = |delay| now.plus(delay).as_millis();
    let cancelled = |reason: &str| InlineEvent::Failed(Failure::new(ErrorKind::Cancelled, reason));
    match transition {
        Transition::Succeeded { result } => match codec::decode(result.as_deref().unwrap_or(b"null")) {
            Ok(result) => InlineEvent::Succeeded(result),
            Err(error) => InlineEvent::Failed(Failure::new(ErrorKind::Unencodable, error)),
        },
        _ if is_cancelled => cancelled("its workflow no longer needs it"),
        Transition::Cancelled { reason } => cancelled(&reason),
        Transition::Failed { failure } => InlineEvent::Failed(failure),
        Transition::Retry { delay, failure } => InlineEvent::Retrying { failure, due: after(delay) },
        Transition::Postpone { delay, failure } | Transition::RateLimited { delay, failure } => {
            InlineEvent::Postponed { failure: Some(failure), due: after(delay) }
        }
        Transition::Snooze { delay } => InlineEvent::Postponed { failure: None, due: after(delay) },
        Transition::Release | Transition::Suspend(_) | Transition::Dropped { .. } => {
            InlineEvent::Postponed { failure: None, due: after(Duration::ZERO) }
        }
    }
}
