//! What a workflow does once its function has no further result to receive.

use dtq_core::types::{ErrorKind, Failure};

use super::{Execution, Next};
use crate::task::outcome::AttemptOutcome;
use crate::workflow::commands::Command;
use crate::workflow::errors::Stop;

impl Execution {
    pub(super) fn next(&mut self) -> Result<Next, Stop> {
        self.remove_done();
        if self.withholds_tasks() {
            return Ok(self.next_while_being_cancelled());
        }

        let is_waiting = !self.has_ended() && self.mailbox.awaited().next().is_some();
        if is_waiting {
            return Ok(Next::Wait(self.mailbox.first_timer(&self.journal), self.waits_for()));
        }
        let continuation = self.function.flow.shared().continuation.clone();
        let outcome = match (self.function.returned.clone(), continuation) {
            (Some(failed), _) if self.failed_compensation.is_some() && failed.failure().is_some() => failed,
            (Some(_), _) | (_, Some(_)) if self.is_compensating => self.cancelled(),
            (Some(failed), _) if failed.failure().is_some() && self.is_given_up() => self.cancelled(),
            (Some(outcome), _) => outcome,
            (None, Some(payload)) => return Ok(Next::Continue(payload)),
            (None, None) if self.was_continuing || self.mailbox.open().any(|open| open.is_cancelled) => {
                self.interrupted()
            }
            (None, None) => {
                return Err(Stop::Blocked(
                    "it awaits something that `flow` did not return: move this work into a task, and call it with \
                     `flow.run(..)`"
                        .to_owned(),
                ));
            }
        };
        Ok(self.conclude(outcome))
    }

    fn next_while_being_cancelled(&self) -> Next {
        if self.mailbox.has_running_steps(&self.journal) {
            Next::Wait(None, "its cancelled steps to end".to_owned())
        } else {
            Next::End(self.cancelled())
        }
    }

    /// Returns true if the function had already returned when an operator requeued the workflow in order to cancel it.
    fn is_given_up(&self) -> bool {
        self.is_being_cancelled() && !self.journal.requeued_at.is_empty() && self.progress.turns.is_empty()
    }

    fn conclude(&mut self, outcome: AttemptOutcome) -> Next {
        self.progress.concludes = true;
        Next::End(outcome)
    }

    fn cancelled(&self) -> AttemptOutcome {
        let reason = self.journal.cancellation.as_ref().map(|request| request.reason.as_str());
        AttemptOutcome::Drop(reason.unwrap_or("its compensation was completed after a requeue").to_owned())
    }

    /// Returns the outcome of a function that has compensated, but cannot return because it awaits something that was cancelled.
    fn interrupted(&self) -> AttemptOutcome {
        if let Some(open) = self.mailbox.open().find(|open| open.is_cancelled) {
            let (command, source) = (&open.recorded.command, &open.recorded.source);
            self.function.flow.log(format!("ended without returning, because {command} ({source}) was cancelled"));
        }
        match &self.failed_compensation {
            Some(error) => AttemptOutcome::Failed(Failure::new(ErrorKind::Error, error.to_string())),
            None => self.cancelled(),
        }
    }

    /// Names the first of the awaited steps and signals.
    fn waits_for(&self) -> String {
        const SHOWN: usize = 5;
        let names = self.mailbox.awaited().filter_map(|recorded| match &recorded.command {
            Command::Step(invocation) => Some(("", invocation.name())),
            Command::Signal(name) => Some(("signal ", name.as_str())),
            _ => None,
        });
        let mut shown: Vec<_> = names.take(SHOWN).map(|(kind, name)| format!("{kind}{name}")).collect();
        let others = self.mailbox.count_awaited_messages() - shown.len();
        shown.extend(self.mailbox.waits_for_relay(&self.journal).map(|_| "the outbox relay".to_owned()));
        if others == 0 { shown.join(", ") } else { format!("{} and {others} more", shown.join(", ")) }
    }
}
