//! What an execution leaves for its attempt to store: activations, log lines, steps to cancel and tasks to enqueue.

use std::collections::BTreeSet;
use std::mem::take;

use dtq_core::build;
use dtq_core::store::BATCH;
use dtq_core::types::{NewTask, StepKind, Timestamp, WorkflowStep};

use super::Execution;
use crate::workflow::command_tasks::CommandTasks;
use crate::workflow::entries::{Number, Progress};
use crate::workflow::futures::Issued;
use crate::workflow::inline::events::{InlineEntry, Key};
use crate::workflow::journal::Journal;
use crate::workflow::mailbox::Open;

/// A batch of tasks to enqueue ends once their arguments have this many bytes.
const BATCH_BYTES: usize = 512 << 10;

/// Tasks that the function has called, and that may not all be enqueued.
pub(super) struct Pending {
    tasks: Vec<NewTask>,
    kind: StepKind,
    is_workflow: bool,
    is_inline: bool,
    /// See [`WorkflowStep::declared_at`].
    declared_at: Option<Timestamp>,
}

impl Pending {
    /// Fails if the command has invalid tasks.
    pub(super) fn new(issued: Issued, kind: StepKind) -> Result<Self, String> {
        let (is_workflow, is_inline) = (issued.calls_workflow, issued.runs_inline());
        Ok(Self { kind, is_workflow, is_inline, tasks: issued.into_tasks()?, declared_at: None })
    }

    pub(super) fn cleanup(issued: Issued, declared_at: Timestamp) -> Result<Self, String> {
        Ok(Self { declared_at: Some(declared_at), ..Self::new(issued, StepKind::Cleanup)? })
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.tasks.iter().map(|task| task.payload.len()).sum()
    }

    fn is_step(&self) -> bool {
        self.kind != StepKind::Detached
    }
}

/// A call of a workflow that has an idempotency key or a unique key.
pub(in crate::workflow) struct KeyedCall {
    pub(in crate::workflow) command: Number,
    pub(in crate::workflow) call: NewTask,
    /// False for a detached task.
    pub(in crate::workflow) is_awaited: bool,
}

impl Execution {
    /// Returns the new activations.
    pub(in crate::workflow) fn take_progress(&mut self) -> Progress {
        take(&mut self.progress)
    }

    /// Returns true if a signal or the end of a queued step can resume the function.
    pub(in crate::workflow) fn awaits_store(&self) -> bool {
        self.mailbox.awaits_signal() || self.journal.tasks.values().any(CommandTasks::is_in_store)
    }

    /// Adds an event of an inline step to the journal and to the next write.
    pub(in crate::workflow) fn record_inline(&mut self, entry: InlineEntry) {
        self.progress.inline.push(entry.clone());
        self.journal.apply_inline(entry);
    }

    /// Returns the inline steps that may start attempts, each with its tasks.
    fn inline_steps(&self) -> impl Iterator<Item = (&CommandTasks, &[NewTask])> {
        let (may_start, stored) = (self.may_start(StepKind::Run), &self.journal.tasks);
        let steps = self.pending.iter().filter(move |(_, pending)| pending.is_inline && may_start);
        steps.filter_map(|(command, pending)| Some((stored.get(command)?, &pending.tasks[..])))
    }

    /// Returns the tasks of inline steps whose next attempt is due by a time, each with its due time. A step can have
    /// very many, so code that runs after each of them must take only the first few.
    pub(in crate::workflow) fn waiting_inline(
        &self,
        at: Timestamp,
    ) -> impl Iterator<Item = (Key, &NewTask, Timestamp)> {
        self.inline_steps().flat_map(move |(stored, tasks)| {
            let parts = stored.waiting_inline(at);
            parts.filter_map(|(due, part)| Some(((stored.store_number, part), tasks.get(part as usize)?, due)))
        })
    }

    /// Returns the next time at which the backoff of an inline step ends.
    pub(in crate::workflow) fn next_inline_retry(&self) -> Option<Timestamp> {
        self.inline_steps().filter_map(|(stored, _)| stored.next_inline_retry(self.journal.now)).min()
    }

    /// Returns the new lines for the log of the task.
    pub(in crate::workflow) fn take_lines(&mut self) -> Vec<String> {
        take(&mut self.function.flow.shared().lines)
    }

    /// Returns the fraction and the message that the function has reported last, unless they were taken before. Returns
    /// `None` for a cancelled or aborted workflow, whose report would describe work that never starts.
    pub(in crate::workflow) fn take_report(&mut self) -> Option<(f64, String)> {
        let report = self.function.flow.shared().report.take();
        if self.journal.is_interrupted() { None } else { report }
    }

    /// Returns the store's numbers of the unfinished steps that the function has dropped, or that its end cancels.
    /// Returns each only once.
    pub(in crate::workflow) fn take_steps_to_cancel(&mut self) -> BTreeSet<Number> {
        let mut steps = self.journal.steps_to_cancel();
        for number in take(&mut self.abandoned) {
            if let Some(tasks) = self.journal.tasks.get(&number)
                && tasks.is_running()
            {
                steps.insert(tasks.store_number);
            } else {
                self.journal.forget_step(number);
            }
        }
        steps.into_iter().filter(|&number| self.cancelled.insert(number)).collect()
    }

    /// Returns the workflows with keys among the tasks to enqueue.
    pub(in crate::workflow) fn keyed_workflow_calls(&self) -> Vec<KeyedCall> {
        let mut calls = Vec::new();
        for (&command, pending) in &self.pending {
            if !pending.is_workflow || !self.may_start(pending.kind) {
                continue;
            }
            for task in pending.tasks.iter().filter(|task| task.has_keys()) {
                calls.push(KeyedCall { command, call: task.clone(), is_awaited: pending.is_step() });
            }
        }
        calls
    }

    /// Returns the dropped steps that share a call with an open one, in arbitrary order. Undoing them could undo the
    /// work of both.
    fn repeated_steps(&self, open: &Open) -> impl Iterator<Item = &Number> {
        self.undone_calls.iter().filter(|(_, undone)| !undone.is_disjoint(&open.calls)).map(|(step, _)| step)
    }

    /// Returns a step to enqueue that repeats a call of a loser, or a new loser with the call of a step that stays.
    /// Also returns its name.
    pub(in crate::workflow) fn repeated_loser(&self) -> Option<(Number, &str)> {
        let losers = &self.journal.saga.losers;
        let mut steps = self.pending.iter().filter(|(_, pending)| self.may_start(pending.kind));
        let later = steps.find_map(|(&command, _)| {
            let open = self.mailbox.get(command)?;
            let call = open.recorded.command.invocation()?;
            self.repeated_steps(open).any(|step| losers.contains(step)).then(|| (command, call.name()))
        });
        if later.is_some() || self.progress.losers.is_empty() || self.journal.is_interrupted() {
            return later;
        }
        let stays = |step| !losers.contains(step) && !self.failed_steps.contains(step);
        let mut pairs = self.equal_steps.iter().flat_map(|(one, other)| [(one, other), (other, one)]);
        let (loser, _) = pairs.find(|(step, equal)| self.progress.losers.contains(step) && stays(*equal))?;
        Some((*loser, self.journal.saga.cleanups.get(loser)?.declared_by.command.invocation()?.name()))
    }

    /// Returns the tasks of each command that may be enqueued now.
    pub(in crate::workflow) fn tasks_to_enqueue(&mut self) -> impl Iterator<Item = (Number, &mut [NewTask])> {
        let may_start: Vec<_> =
            self.pending.values().map(|pending| !pending.is_inline && self.may_start(pending.kind)).collect();
        self.pending
            .iter_mut()
            .zip(may_start)
            .filter_map(|((&command, pending), may_start)| may_start.then_some((command, &mut pending.tasks[..])))
    }

    /// Forgets the pending tasks that the store has accepted, and the dropped children that have ended.
    pub(super) fn remove_done(&mut self) {
        let Journal { saga, tasks, .. } = &self.journal;
        self.undone_calls
            .retain(|step, _| saga.losers.contains(step) || tasks.get(step).is_some_and(CommandTasks::is_running));
        self.pending.retain(|number, pending| {
            let is_done = self.journal.tasks.get(number).is_none_or(CommandTasks::are_enqueued);
            if is_done && !pending.is_step() {
                self.journal.tasks.remove(number);
            }
            !is_done
        });
    }

    /// Returns true if tasks of a kind may be enqueued now.
    #[deny(clippy::wildcard_enum_match_arm)]
    fn may_start(&self, kind: StepKind) -> bool {
        match kind {
            StepKind::Cleanup => true,
            StepKind::Detached => !self.journal.is_interrupted(),
            StepKind::Run | StepKind::Undoable | StepKind::Pivot => !self.journal.is_interrupted() && !self.has_ended(),
            _ => unreachable!("clippy checks that every variant is named"),
        }
    }

    /// Returns true if a step must wait until a dropped child has undone itself. A call with a key shares that child
    /// instead.
    fn repeats_stopping_child(&self, command: Number, pending: &Pending) -> bool {
        self.mailbox.get(command).is_some_and(|open| self.repeated_steps(open).next().is_some())
            && !pending.tasks.iter().any(NewTask::has_keys)
    }

    /// Returns the next tasks to enqueue in one transition, in the order of their calls, and notes them in `progress`.
    pub(in crate::workflow) fn take_batch(
        &mut self,
        progress: &mut Progress,
        inherits_protection: bool,
        deadline: Option<Timestamp>,
    ) -> Vec<NewTask> {
        let workflow = &self.function.program.id;
        let first_after_requeue = self.journal.first_after_requeue;
        let mut batch = Vec::new();
        let mut bytes = 0;

        for (&command, pending) in &self.pending {
            if pending.is_inline || !self.may_start(pending.kind) || self.repeats_stopping_child(command, pending) {
                continue;
            }
            let Some(stored) = self.journal.tasks.get_mut(&command) else { continue };
            let before = stored.enqueued;
            while batch.len() < BATCH && bytes < BATCH_BYTES {
                let Some(task) = pending.tasks.get(stored.enqueued as usize) else { break };
                let part = stored.enqueued;
                stored.enqueued += 1;
                // It has succeeded before a requeue, or has ended as an inline step of an earlier version.
                if stored.ends.contains_key(&part) {
                    continue;
                }
                let step = Some(WorkflowStep {
                    kind: pending.kind,
                    part: if stored.count > 1 { Some(part) } else { None },
                    previous: stored.previous.get(&part).cloned(),
                    first_after_requeue,
                    declared_at: pending.declared_at,
                    inherits_protection,
                    deadline: deadline.filter(|_| pending.kind != StepKind::Cleanup),
                    ..WorkflowStep::new(workflow.clone(), stored.store_number)
                });
                bytes += task.payload.len();
                batch.push(build!(NewTask { step, ..task.clone() }));
            }

            if stored.enqueued > before {
                progress.enqueued.push((command, stored.enqueued));
            }
            if !stored.are_enqueued() {
                break;
            }
        }
        self.remove_done();
        batch
    }
}
