//! What an execution leaves for its attempt to store: turns, log lines, steps to cancel and tasks to enqueue.

use std::mem::take;

use dtq_core::store::BATCH;
use dtq_core::types::{NewTask, Status, StepKind, WorkflowStep};

use super::Execution;
use crate::workflow::journal::{Number, Progress, Tasks};

/// The size of the arguments that one transition enqueues, in bytes.
const BATCH_BYTES: usize = 512 << 10;

/// Tasks that the function has called, and that may not all be enqueued.
pub(super) struct Pending {
    pub(super) tasks: Vec<NewTask>,
    pub(super) is_step: bool,
    pub(super) is_workflow: bool,
}

impl Execution {
    /// Returns the new turns.
    pub(in crate::workflow) fn take_progress(&mut self) -> Progress {
        take(&mut self.progress)
    }

    /// Returns the new lines for the log of the task.
    pub(in crate::workflow) fn take_lines(&mut self) -> Vec<String> {
        take(&mut self.function.flow.shared().lines)
    }

    /// Returns the store's numbers of the unfinished steps that the function has dropped.
    pub(in crate::workflow) fn take_abandoned(&mut self) -> Vec<Number> {
        let tasks = take(&mut self.abandoned).into_iter().filter_map(|number| self.journal.tasks.remove(&number));
        tasks.filter(Tasks::is_running).map(|tasks| tasks.number).collect()
    }

    /// Returns true, only once, if all steps must be cancelled because of a cancellation request.
    pub(in crate::workflow) fn take_cancellation(&mut self) -> bool {
        self.is_being_cancelled() && !std::mem::replace(&mut self.has_cancelled_steps, true)
    }

    /// Returns the workflows with keys among the tasks to enqueue, and whether this workflow may wait for each.
    pub(in crate::workflow) fn keyed_workflow_calls(&self) -> impl Iterator<Item = (&NewTask, bool)> {
        let workflows = self.pending.values().filter(|pending| pending.is_workflow);
        workflows
            .flat_map(|pending| pending.tasks.iter().filter(|task| task.has_keys()).map(|task| (task, pending.is_step)))
    }

    pub(in crate::workflow) fn has_pending_tasks(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Forgets the pending tasks that the store has accepted.
    pub(super) fn remove_done(&mut self) {
        self.pending.retain(|number, pending| {
            let is_done = self.journal.tasks.get(number).is_none_or(Tasks::are_enqueued);
            if is_done && !pending.is_step {
                self.journal.tasks.remove(number);
            }
            !is_done
        });
    }

    /// Returns the next tasks to enqueue in one transition, in the order of their calls, and notes them in `progress`.
    ///
    /// No step starts after the function has ended. While the workflow is being cancelled, nothing starts except the compensation of
    /// child workflows that a requeue has reopened.
    pub(in crate::workflow) fn take_batch(&mut self, progress: &mut Progress) -> Vec<NewTask> {
        let withholds_tasks = self.withholds_tasks();
        let has_ended = self.has_ended();
        let workflow = &self.function.program.id;
        let first_after_requeue = self.journal.first_after_requeue;
        let mut batch = Vec::new();
        let mut bytes = 0;

        for (&command, pending) in self.pending.iter().filter(|(_, pending)| !(has_ended && pending.is_step)) {
            let Some(stored) = self.journal.tasks.get_mut(&command) else { continue };
            let kind = match (withholds_tasks, pending.is_step) {
                (true, _) if stored.previous.is_empty() => continue,
                (true, _) => Some(StepKind::Compensate),
                (false, true) => Some(StepKind::Run),
                (false, false) => None,
            };
            let before = stored.enqueued;
            while let Some(task) =
                pending.tasks.get(stored.enqueued as usize).filter(|_| batch.len() < BATCH && bytes < BATCH_BYTES)
            {
                let part = stored.enqueued;
                stored.enqueued += 1;
                // After a requeue, the tasks that have succeeded do not run again.
                if stored.ends.get(&part).is_some_and(|end| end.status == Status::Succeeded) {
                    continue;
                }
                let step = kind.map(|kind| WorkflowStep {
                    kind,
                    part: (stored.count > 1).then_some(part),
                    previous: stored.previous.get(&part).cloned(),
                    first_after_requeue,
                    ..WorkflowStep::new(workflow.clone(), stored.number)
                });
                bytes += task.payload.len();
                batch.push(NewTask { step, ..task.clone() });
            }

            progress.enqueued.extend((stored.enqueued > before).then_some((command, stored.enqueued)));
            if !stored.are_enqueued() {
                break;
            }
        }
        self.remove_done();
        self.journal.compensates |= self.is_compensating && !batch.is_empty();
        batch
    }
}
