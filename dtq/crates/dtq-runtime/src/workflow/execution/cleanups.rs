//! Runs the cleanups of a workflow. `saga.rs` decides which of them apply, and when.

use bytes::Bytes;
use dtq_core::store::Milestone;
use dtq_core::types::{ErrorKind, Failure};
use serde_json::value::RawValue;

use super::ending::without_retry;
use super::output::Pending;
use super::{Execution, Next};
use crate::task::outcome::AttemptOutcome;
use crate::workflow::command_tasks::CommandTasks;
use crate::workflow::commands::{Command, Invocation};
use crate::workflow::entries::{Number, Recorded};
use crate::workflow::errors::{StepError, Stop};
use crate::workflow::futures::{Issued, check_cleanup};
use crate::workflow::saga::{Cleanup, Ending, list};
use crate::workflow::step::CleanupCalls;

impl Execution {
    /// Starts the cleanups whose turn has come. Returns a wait, unless no cleanup and no step is running.
    pub(super) fn start_cleanups(&mut self) -> Result<Option<Next>, Stop> {
        loop {
            let ready = self.journal.cleanup_plan().into_iter().filter(|(_, obstacle)| obstacle.is_none());
            let ready = Vec::from_iter(ready.map(|(cleanup, _)| cleanup.clone()));
            let mut awaited = Vec::new();
            for cleanup in &ready {
                match self.start(cleanup) {
                    Ok(()) => awaited.push(cleanup.describe()),
                    Err(Stop::Failed(reason)) => self.reject_cleanup(cleanup.declared_by.number, reason),
                    Err(blocked) => return Err(blocked),
                }
            }
            // After a rejection, it may be the turn of other cleanups.
            if awaited.len() == ready.len() {
                awaited.extend(self.describe_running_steps());
                return Ok((!awaited.is_empty()).then(|| Next::Wait { until: None, waits_for: list(awaited) }));
            }
        }
    }

    /// Runs the cleanups of a workflow whose ending is recorded, and then ends it.
    pub(super) fn clean_up(&mut self, ending: Ending) -> Result<Next, Stop> {
        if let Some(wait) = self.start_cleanups()? {
            return Ok(wait);
        }
        let message = if let Some((_, error)) = self.journal.failed_cleanups().next() {
            self.journal.describe_unfinished_cleanups(&self.with_own_error(&error, &ending))
        } else if let Some((_, error)) = self.journal.steps_in_doubt().next() {
            format!("{}: {}", self.journal.describe_doubts(&self.program().id), self.with_own_error(&error, &ending))
        } else {
            return Ok(match self.end_as(ending)? {
                Next::End(AttemptOutcome::Failed(failure)) if self.journal.saga.has_compensated() => {
                    failed(ErrorKind::Undone, failure.message)
                }
                next => next,
            });
        };
        Ok(failed(ErrorKind::Cleanup, message))
    }

    /// Handles a command whose tasks have proved invalid. A cleanup fails alone, and any other command fails the
    /// workflow.
    pub(in crate::workflow) fn reject(&mut self, command: Number, reason: String) -> Result<(), Stop> {
        let is_performed_by_it =
            |cleanup: &&Cleanup| cleanup.run.as_ref().is_some_and(|run| run.step.number == command);
        let Some(cleanup) = self.journal.saga.cleanups.values().find(is_performed_by_it) else {
            return self.abort(reason);
        };
        self.pending.remove(&command);
        self.reject_cleanup(cleanup.declared_by.number, reason);
        Ok(())
    }

    fn reject_cleanup(&mut self, declared_by: Number, reason: String) {
        self.progress.defects.push((declared_by, reason.clone()));
        self.journal.saga.set_defect(declared_by, reason);
    }

    /// Returns the error of a step, followed by the workflow's own error if the two differ.
    fn with_own_error(&self, of_step: &StepError, ending: &Ending) -> String {
        let own = match ending {
            Ending::Aborted(reason) => Some(reason),
            Ending::Failed => {
                self.function.returned.as_ref().and_then(AttemptOutcome::failure).map(|failure| &failure.message)
            }
            _ => None,
        };
        let of_step = of_step.to_string();
        match own {
            Some(own) if *own != of_step => format!("{of_step} (the workflow's own error: {own})"),
            _ => of_step,
        }
    }

    /// Records the step of a cleanup and prepares its tasks. Skips whatever an earlier call or attempt has done.
    fn start(&mut self, cleanup: &Cleanup) -> Result<(), Stop> {
        let number = cleanup.run.as_ref().map_or(self.journal.next_number, |run| run.step.number);
        if self.journal.tasks.get(&number).is_some_and(CommandTasks::are_enqueued) || self.pending.contains_key(&number)
        {
            return Ok(());
        }

        let issued = self.issue(cleanup)?;
        issued.tasks.iter().try_for_each(check_cleanup).map_err(Stop::Failed)?;
        if cleanup.run.is_none() {
            issued.check(self.journal.now)?;
            let source = cleanup.declared_by.source.clone();
            let step = Recorded { source, ..Recorded::new(number, &issued, self.journal.now)? };
            self.progress.cleanups.push((cleanup.declared_by.number, step.clone()));
            self.journal.begin_cleanup(cleanup.declared_by.number, self.journal.now, step);
        }
        if !cleanup.is_final() && !self.journal.saga.undoes_loser(cleanup) {
            self.milestone = Some(Milestone::Compensating);
        }
        self.pending.insert(number, Pending::cleanup(issued, cleanup.declared_at).map_err(Stop::Failed)?);
        Ok(())
    }

    /// Builds the step of a cleanup from the calls that the function has declared.
    fn issue(&mut self, cleanup: &Cleanup) -> Result<Issued, Stop> {
        let Recorded { number, command, source, .. } = &cleanup.declared_by;
        let parts = self.journal.parts_to_undo(cleanup);
        let (def, tasks) = match self.cleanup_calls.remove(number) {
            Some(CleanupCalls::Fixed(def, tasks)) => {
                (def, parts.iter().filter_map(|&part| tasks.get(part as usize).cloned()).collect())
            }
            Some(CleanupCalls::FromResults(_, build)) => {
                let result = |part| Some(&*self.journal.tasks.get(number)?.ends.get(part)?.value);
                build(parts.iter().filter_map(result).collect())?
            }
            None => {
                return Err(Stop::Blocked(format!(
                    "its function no longer declares the {} `{}` ({source}): deploy the previous version",
                    cleanup.kind(),
                    cleanup.task
                )));
            }
        };
        let has_many = command.invocation().is_some_and(|step| step.parts.is_some());
        let count = if has_many { Some(u32::try_from(tasks.len()).unwrap_or(u32::MAX)) } else { None };
        Ok(Issued::with_tasks(Command::Step(Invocation::new(def, &tasks, count)), def, tasks))
    }

    /// Ends a workflow whose cleanups have all succeeded or were skipped.
    fn end_as(&self, ending: Ending) -> Result<Next, Stop> {
        let bytes = |json: Box<RawValue>| Bytes::copy_from_slice(json.get().as_bytes());
        let saga = &self.journal.saga;
        // A failed workflow whose requeue has finished the undoing ends as cancelled, not as a dead letter again: an
        // operator has already seen its failure, and nothing is left to repair.
        let is_given_up = saga.was_requeued
            && !saga.has_passed_pivot
            && (saga.has_compensated() || self.journal.cancellation.is_some());
        Ok(match ending {
            Ending::Succeeded(result) => Next::End(AttemptOutcome::Succeeded(result.map(bytes))),
            Ending::Continued(arguments) => Next::Continue(bytes(arguments)),
            Ending::Cancelled(reason) => Next::End(AttemptOutcome::Drop(reason)),
            Ending::Failed | Ending::Aborted(_) if is_given_up => {
                Next::End(AttemptOutcome::Drop("it failed, and nothing is left to undo".to_owned()))
            }
            Ending::Aborted(reason) => failed(ErrorKind::Permanent, reason),
            Ending::Failed => {
                if self.has_failed()
                    && let Some(error) = &self.function.returned
                {
                    Next::End(without_retry(error.clone())?)
                } else {
                    failed(ErrorKind::Error, "an earlier version of its function has returned an error".to_owned())
                }
            }
        })
    }
}

fn failed(kind: ErrorKind, message: String) -> Next {
    Next::End(AttemptOutcome::Failed(Failure::new(kind, message)))
}
