//! What a workflow does once its function has no further result to receive.

use bytes::Bytes;
use dtq_core::internal::codec;
use dtq_core::store::Milestone;
use dtq_core::types::{ErrorKind, Failure};

use super::{Execution, Next};
use crate::task::outcome::AttemptOutcome;
use crate::workflow::commands::Command;
use crate::workflow::errors::Stop;
use crate::workflow::saga::{Cleanup, Ending};

impl Execution {
    /// Decides whether the workflow waits, runs a cleanup, continues as new or ends.
    pub(super) fn next(&mut self) -> Result<Next, Stop> {
        self.remove_done();
        self.function.returned = self.function.returned.take().map(|outcome| outcome.limit_result(self.max_result));
        if self.journal.saga.has_passed_pivot
            && let Some(AttemptOutcome::Drop(reason)) = &self.function.returned
        {
            let message = format!("it cannot cancel itself, because its pivot has succeeded: {reason}");
            self.function.returned = Some(AttemptOutcome::Failed(Failure::new(ErrorKind::Permanent, message)));
        }
        if let Some(ending) = self.journal.saga.ending.clone() {
            return self.clean_up(ending);
        }

        // A success that an earlier attempt has recorded wins against a cancellation. One that is not recorded yet
        // loses.
        let has_succeeded = self.journal.has_concluded && self.has_returned() && !self.has_failed();
        let next = if self.journal.is_being_cancelled() && !has_succeeded {
            self.next_after_cancellation()
        } else {
            self.next_of_function()?
        };
        let Some(ending) = self.ending_for(&next)? else {
            // A running step holds up neither the losers nor the other branches of a cancelled workflow.
            if self.journal.is_surely_undone() {
                return Ok(self.start_cleanups()?.unwrap_or(next));
            } else if !self.journal.saga.losers.is_empty() {
                self.start_cleanups()?;
            }
            return Ok(next);
        };
        self.record_ending(ending.clone());
        self.clean_up(ending)
    }

    fn record_ending(&mut self, ending: Ending) {
        self.progress.ending = Some(ending.clone());
        self.journal.saga.ending = Some(ending);
    }

    /// Fails the workflow because of an invalid call. The new activations are kept only if they declare a cleanup,
    /// which then runs.
    pub(in crate::workflow) fn abort(&mut self, reason: String) -> Result<(), Stop> {
        let has_acted_on_ending = self.progress.ending.is_some() && !self.progress.cleanups.is_empty();
        let mut commands = self.progress.activations.iter().flat_map(|activation| &activation.commands);
        if has_acted_on_ending || !commands.any(|recorded| recorded.command.is_cleanup()) {
            return Err(Stop::Failed(reason));
        }
        self.milestone = None;
        self.record_ending(Ending::Aborted(reason));
        Ok(())
    }

    fn next_after_cancellation(&mut self) -> Next {
        if let Some(waits_for) = self.describe_running_steps() {
            return Next::Wait { until: None, waits_for };
        }
        // A returned error is recorded, so that a requeue takes its cause back (`Rewind::new`). A returned result is
        // not, because the workflow would then count as successful.
        self.progress.concludes = self.has_failed();
        let reason = self.journal.cancellation.as_ref().map(|request| request.reason.clone());
        Next::End(AttemptOutcome::Drop(reason.unwrap_or_default()))
    }

    fn next_of_function(&mut self) -> Result<Next, Stop> {
        if let Some(returned) = self.function.returned.clone() {
            self.progress.concludes = true;
            if !self.has_failed() {
                self.milestone = Some(Milestone::Committed);
            }
            return without_retry(returned).map(Next::End);
        }
        let continuation = self.function.flow.shared().continuation.clone();
        if let Some(arguments) = continuation {
            for number in Vec::from_iter(self.mailbox.open().map(|open| open.recorded.number)) {
                self.go_on_without(number);
            }
            return Ok(Next::Continue(arguments));
        }
        if self.mailbox.awaited().next().is_none() {
            return Err(Stop::Blocked(
                "it awaits something that `flow` did not return: move this work into a task, and call it with \
                 `flow.run(..)`"
                    .to_owned(),
            ));
        }
        Ok(Next::Wait { until: self.mailbox.first_timer(), waits_for: self.waits_for() })
    }

    /// Returns the ending to record, or `None` if the workflow only waits or can end at once.
    ///
    /// An ending is needed if cleanups may have to run, or if steps have to end first. A failed workflow waits for its
    /// steps, because its parent compensates as soon as it has ended. A round waits for its pivots, because a late
    /// success would count for the next round, and for its children, because they could undo the work of the next
    /// round.
    fn ending_for(&self, next: &Next) -> Result<Option<Ending>, Stop> {
        if matches!(next, Next::Wait { .. }) || !self.journal.needs_ending() {
            return Ok(None);
        }
        let saga = &self.journal.saga;
        let always_cleans_up = !saga.losers.is_empty() || saga.cleanups.values().any(Cleanup::is_final);
        let must_await_steps = !self.journal.running_pivots().is_empty() || !self.undone_calls.is_empty();
        let json = |bytes: &Bytes| codec::decode(bytes).map_err(Stop::Failed);
        Ok(match next {
            Next::Wait { .. } => None,
            Next::End(AttemptOutcome::Succeeded(_)) if !always_cleans_up => None,
            Next::Continue(_) if !always_cleans_up && !must_await_steps => None,
            Next::End(AttemptOutcome::Succeeded(result)) => {
                Some(Ending::Succeeded(result.as_ref().map(json).transpose()?))
            }
            Next::Continue(arguments) => Some(Ending::Continued(json(arguments)?)),
            Next::End(AttemptOutcome::Drop(reason)) if self.journal.is_being_cancelled() => {
                Some(Ending::Cancelled(reason.clone()))
            }
            Next::End(_) => Some(Ending::Failed),
        })
    }

    /// Says what the workflow needs from its unfinished steps, or returns `None` if all have ended.
    pub(super) fn describe_running_steps(&self) -> Option<String> {
        if self.journal.running_steps().is_empty() {
            return None;
        }
        let waits_for = if !self.journal.running_pivots().is_empty() {
            "its pivot to end".to_owned()
        } else if let Some(step) = self.journal.awaited_results().values().find_map(|cleanup| cleanup.undoes()) {
            format!("the result of {step}, to undo it")
        } else {
            "its cancelled steps to end".to_owned()
        };
        Some(waits_for)
    }

    /// Names the first of the awaited steps and signals.
    fn waits_for(&self) -> String {
        const SHOWN: usize = 5;
        const MAX_LISTED: usize = 100;
        let names = self.mailbox.awaited().filter_map(|recorded| match &recorded.command {
            Command::Step(invocation) => Some(("", invocation.name())),
            Command::Signal(name) => Some(("signal ", name.as_str())),
            _ => None,
        });
        // People look here for the name of the signal to send.
        let shown = names.enumerate().filter(|(index, (kind, _))| *index < SHOWN || !kind.is_empty());
        let shown: Vec<_> = shown.take(MAX_LISTED).map(|(_, (kind, name))| format!("{kind}{name}")).collect();
        let others = self.mailbox.count_awaited_messages() - shown.len();
        if others == 0 { shown.join(", ") } else { format!("{}, and {others} more", shown.join(", ")) }
    }
}

/// A returned error is final, because a replay would return it again.
pub(super) fn without_retry(returned: AttemptOutcome) -> Result<AttemptOutcome, Stop> {
    match returned {
        AttemptOutcome::Retry { failure, .. } | AttemptOutcome::RateLimited { failure, .. } => {
            Ok(AttemptOutcome::Failed(failure))
        }
        AttemptOutcome::Snooze(_) => {
            Err(Stop::Blocked("a workflow cannot snooze: wait with `flow.sleep(..)`".to_owned()))
        }
        returned => Ok(returned),
    }
}
