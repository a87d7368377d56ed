//! The entries of a history, the stored steps, and the changes that an execution requests.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::calls::Called;
use super::summary::{StepEnd, StepError};
use crate::store::{BATCH, Message};
use crate::types::{NewTask, TaskId, Timestamp};

/// An entry of the history that the workflow's own attempts write.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    /// The function called a task. The position among the calls is the number of the step.
    Call(Called),
    /// So many tasks of this step have been enqueued, after so many requeues.
    Enqueued(u32, u32, u32),
    /// The function dropped the future of this step, after so many requeues.
    Dropped(u32, u32),
    /// After this requeue, the failed tasks of a step run again, up to a position. A person may have corrected the arguments.
    Repeated { step: u32, requeue: u32, upto: u32, call: Called },
    /// When an execution first saw so many messages, in milliseconds.
    At(usize, i64),
    /// So many lines have been written to the log.
    Logged(usize),
}

pub(super) fn parse(entry: &Bytes) -> Result<Entry, String> {
    serde_json::from_slice(entry).map_err(|error| format!("its history cannot be read: {error}"))
}

/// What is stored about a step.
#[derive(Default)]
pub(super) struct Step {
    pub(super) call: Called,
    /// The number of its tasks that were enqueued, by the number of requeues before that.
    enqueued: BTreeMap<u32, u32>,
    /// After how many requeues its future was dropped.
    pub(super) dropped: Option<u32>,
    /// The messages with the ends of its tasks so far, by position.
    pub(super) ends: BTreeMap<u32, usize>,
    /// The message with which the step has ended.
    pub(super) ended: Option<usize>,
    /// After which requeue each task was repeated. Earlier ends do not count.
    requeues: BTreeMap<u32, u32>,
    /// The latest requeue after which tasks were repeated, and the position of the last one.
    pub(super) repeated: Option<(u32, u32)>,
    /// The failed tasks before the latest requeue.
    failed: BTreeMap<u32, TaskId>,
    /// The positions of tasks that are still to be repeated.
    pub(super) repeat: BTreeSet<u32>,
}

/// The number of a step that a task gets contains, from this bit on, the number of the requeue that repeated it.
const REQUEUE: u32 = 20;

/// Returns the number of the call for the number of a step.
pub(super) fn call_of(step: u32) -> u32 {
    step & ((1 << REQUEUE) - 1)
}

impl From<Called> for Step {
    fn from(call: Called) -> Self {
        Self { call, ..Self::default() }
    }
}

impl Step {
    pub(super) fn parts(&self) -> u32 {
        self.call.parts.unwrap_or(1)
    }

    /// Notes that so many of its tasks were enqueued, after so many requeues.
    pub(super) fn note_enqueued(&mut self, count: u32, requeues: u32) {
        self.enqueued.insert(requeues, count);
    }

    /// Returns the number of its tasks that were enqueued.
    pub(super) fn enqueued(&self) -> u32 {
        self.enqueued.values().copied().max().unwrap_or(0)
    }

    /// Returns true if it has unfinished tasks.
    pub(super) fn is_open(&self) -> bool {
        self.enqueued() > 0 && self.ended.is_none()
    }

    /// Returns true if the arguments of a call may differ, because all its tasks have failed and are repeated.
    pub(super) fn is_correctable(&self) -> bool {
        self.ends.is_empty() && !self.repeat.is_empty()
    }

    /// One of its tasks has ended. `number`: the number of the step that the task has.
    pub(super) fn end(&mut self, number: u32, part: Option<u32>, message: usize) {
        let part = part.unwrap_or(0);
        if self.requeues.get(&part).copied().unwrap_or(0) != number >> REQUEUE {
            return;
        }
        self.ends.entry(part).or_insert(message);
        if self.ends.len() >= self.parts() as usize {
            self.ended.get_or_insert(message);
        }
    }

    /// Forgets the failures, because a person has requeued the workflow. `requeue`: the number of this requeue.
    pub(super) fn requeue(&mut self, requeue: u32, messages: &[(Timestamp, Message)]) {
        for (part, index) in take(&mut self.ends) {
            match &messages[index].1 {
                Message::Failed(_, _, id, ..) => drop(self.failed.insert(part, id.clone())),
                Message::Refused(..) => {}
                _ => drop(self.ends.insert(part, index)),
            }
        }
        let enqueued = self.enqueued.range(..requeue).map(|(_, count)| *count).max().unwrap_or(0);
        let failed: Vec<u32> = (0..enqueued).filter(|part| !self.ends.contains_key(part)).collect();
        if failed.is_empty() {
            return;
        }
        self.ended = None;
        self.requeues.extend(failed.iter().map(|part| (*part, requeue)));
        let is_done = |part: &u32| self.repeated.is_some_and(|(last, upto)| last == requeue && *part <= upto);
        self.repeat = failed.into_iter().filter(|part| !is_done(part)).collect();
    }

    /// Requests the tasks that have not been enqueued, and those that are repeated. `call`: the call of this execution.
    pub(super) fn enqueue(&self, number: u32, call: &Called, tasks: Vec<NewTask>, decision: &mut Decision) {
        let requeue = self.requeues.values().copied().max().unwrap_or(0);
        // The workflow resumes when so many tasks have ended.
        let repeated = self.requeues.values().filter(|one| **one == requeue).count();
        let repeated = u32::try_from(repeated).unwrap_or(u32::MAX);
        let enqueued = self.enqueued();
        let mut first = Vec::new();
        let mut again = Vec::new();
        for (part, mut task) in (0..).zip(tasks) {
            let is_again = self.repeat.contains(&part);
            if let Some(step) = &mut task.step {
                step.number = if is_again { number | requeue << REQUEUE } else { number };
                step.part = step.part.map(|(_, parts)| (part, if is_again { repeated } else { parts }));
                step.repeats = self.failed.get(&part).filter(|_| is_again).cloned();
            }
            if is_again {
                again.push((part, task));
            } else if part >= enqueued {
                first.push((part, task));
            }
        }
        decision.enqueue(first, |last| Entry::Enqueued(number, last + 1, call.requeues));
        decision.enqueue(again, |upto| Entry::Repeated { step: number, requeue, upto, call: call.clone() });
    }
}

/// The changes that an execution requests.
#[derive(Default)]
pub(super) struct Decision {
    pub(super) batches: Vec<Batch>,
    /// Steps to cancel, because their futures were dropped.
    pub(super) cancel: BTreeSet<u32>,
    /// Lines for the log.
    pub(super) lines: Vec<String>,
    /// The first awaited time.
    pub(super) until: Option<Timestamp>,
    /// The names of the awaited steps and signals.
    pub(super) waits_for: Vec<String>,
}

/// What one call to the store writes.
#[derive(Default)]
pub(super) struct Batch {
    /// New entries of the history, at least one.
    pub(super) entries: Vec<Entry>,
    /// The tasks that are enqueued.
    pub(super) tasks: Vec<NewTask>,
    /// The size of their arguments.
    bytes: usize,
}

impl From<Entry> for Batch {
    fn from(entry: Entry) -> Self {
        Self { entries: vec![entry], ..Self::default() }
    }
}

/// The largest arguments that one call to the store enqueues together, in bytes.
const CALL_BYTES: usize = 512 << 10;

impl Decision {
    /// Returns true if it enqueues no task.
    pub(super) fn is_idle(&self) -> bool {
        self.batches.iter().all(|batch| batch.tasks.is_empty())
    }

    /// Adds an entry.
    pub(super) fn note(&mut self, entry: Entry) {
        match self.batches.last_mut() {
            Some(batch) => batch.entries.push(entry),
            None => self.batches.push(Batch::from(entry)),
        }
    }

    /// Adds tasks. `entry` returns the entry for those up to a position.
    fn enqueue(&mut self, tasks: Vec<(u32, NewTask)>, entry: impl Fn(u32) -> Entry) {
        let mut last = None;
        for (part, task) in tasks {
            let is_full = |batch: &Batch| batch.tasks.len() == BATCH || batch.bytes + task.payload.len() > CALL_BYTES;
            if self.batches.last().is_none_or(|batch| !batch.tasks.is_empty() && is_full(batch)) {
                last.take().into_iter().for_each(|last| self.note(entry(last)));
                self.batches.push(Batch::default());
            }
            if let Some(batch) = self.batches.last_mut() {
                batch.bytes += task.payload.len();
                batch.tasks.push(task);
            }
            last = Some(part);
        }
        last.into_iter().for_each(|last| self.note(entry(last)));
    }
}

/// Returns how the task of a step ended; `None` for another message.
pub(super) fn end(task: &str, message: &Message) -> Option<StepEnd> {
    match message {
        Message::Ended(_, _, json) => Some(Ok(json.get().to_owned())),
        Message::Failed(_, _, id, status, message) | Message::Refused(_, _, id, status, message) => {
            let task = task.to_owned();
            let id = id.clone();
            let status = status.clone();
            let message = message.clone();
            Some(Err(StepError { task, id, status, message }))
        }
        _ => None,
    }
}
