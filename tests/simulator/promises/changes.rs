//! A changed task has its new option. Other promises check that a listed priority and a listed limit of attempts apply.

use std::time::Duration;

use dtq::types::event::EventKind;
use dtq::types::{Status, TaskId, TaskSummary, Timestamp};

use super::Promise;
use crate::ledger::{Event, Ledger};
use crate::program::{Run, function_named};
use crate::scenario::{Amendment, Function};

/// Checks a task after a change that `began` at a time.
pub(crate) fn check_change(run: &Run, amendment: Amendment, task: &TaskSummary, began: Timestamp) {
    let mut ledger = run.ledger();
    let has_option = match amendment {
        Amendment::Reprioritize(level) => task.priority.level() == level,
        Amendment::AllowAttempts(limit) => task.policy.max_attempts == Some(limit),
        Amendment::KeepLonger(seconds) => {
            task.policy.ttl.is_none_or(|ttl| ttl.as_secs() >= seconds) && task.policy.retention >= Amendment::RETENTION
        }
        Amendment::Postpone(0) => matches!(task.status, Status::Queued | Status::Waiting),
        Amendment::Postpone(seconds) => {
            // A merged call has a due time of its own.
            if !function_named(&task.task).is_some_and(|id| run.versions_of(id).any(Function::merges_calls)) {
                ledger.task(&task.id).postponed_until = task.due_at;
            }
            task.due_at >= Some(began.plus(Duration::from_secs(seconds)))
        }
    };
    if !has_option {
        ledger.report(Promise::ChangesTakeEffect, format!("after {amendment:?}: {task:?}"));
    }
}

/// Checks that no postponed task has started early.
pub(crate) fn check_postponed(ledger: &mut Ledger, events: &[(TaskId, Event)]) {
    for (id, event) in events.iter().filter(|(_, event)| event.kind == EventKind::Started) {
        if let Some(due) = ledger.task(id).postponed_until.take().filter(|due| event.at < *due) {
            ledger.report(Promise::ChangesTakeEffect, format!("{id} started at {}, but was due at {due}", event.at));
        }
    }
}

impl Amendment {
    /// The retention that [`Amendment::KeepLonger`] asks for.
    pub(crate) const RETENTION: Duration = Duration::from_secs(2 * 24 * 3600);
}
