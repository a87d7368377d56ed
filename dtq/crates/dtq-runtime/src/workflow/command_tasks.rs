//! The state of the tasks of one command.
//!
//! A step is identified by the number of its command, which never changes. The store knows it by `store_number`, which
//! is the same at first. When a requeue runs the step again, it gets a new `store_number`, so that the old task's
//! outcome is not mistaken for the new one's.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::take;

use dtq_core::store::{FailureStage, PRUNED_RESULT, StepEnd};
use dtq_core::types::{Status, TaskId, Timestamp};
use serde_json::value::RawValue;

use super::errors::StepError;
use super::inline::events::{InlineEntry, InlineState};

use super::entries::{Number, Position};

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
    pub(super) retrying_inline: BTreeSet<(Timestamp, u32)>,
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
    pub(super) fn new(store_number: Number, is_forward_step: bool, count: u32, task: String) -> Self {
        Self { store_number, is_forward_step, count, task, ..Self::default() }
    }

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
    pub(super) fn apply_inline(&mut self, entry: InlineEntry) -> Option<StepEnd> {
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
    pub(super) fn forget_effects(&mut self) {
        self.ends.clear();
        self.previous.clear();
        self.started_before.clear();
    }

    pub(super) fn reopen(&mut self, number: Number) {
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
