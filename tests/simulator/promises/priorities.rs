//! No task starts while one with a higher priority could.

use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, Status, TaskId, TaskSummary};

use super::{LimitMonitor, Promise};
use crate::ledger::{Event, Ledger};
use crate::program::{Run, function_named};
use crate::scenario::{Function, Kind, Queue, TaskOption, Version};

/// Checks the starts of the tasks that were ready in a listing. `events` are those since then.
pub(crate) fn check_priorities(run: &Run, limits: &LimitMonitor, listing: &[TaskSummary], events: &[(TaskId, Event)]) {
    let mut ledger = run.ledger();
    let mut ready: Vec<_> = listing.iter().filter(|task| awaits_its_turn(run, &ledger, task)).collect();
    for (id, event) in events {
        let Some(position) = ready.iter().position(|task| task.id == *id) else { continue };
        let task = ready.remove(position);
        let is_overtaken = |other: &&&TaskSummary| {
            let shares_limits = (&other.task, &other.group) == (&task.task, &task.group);
            other.id.queue() == id.queue()
                && other.priority > task.priority
                && (shares_limits || is_unlimited(run, &ledger, limits, other))
        };
        if let (EventKind::Started, Some(other)) = (event.kind, ready.iter().find(is_overtaken)) {
            ledger.report(Promise::PriorityComesFirst, format!("{id} started before {}", other.id));
        }
    }
}

fn versions<'a>(run: &'a Run, task: &TaskSummary) -> impl Iterator<Item = &'a Function> {
    function_named(&task.task).into_iter().flat_map(|id| run.versions_of(id))
}

/// Returns true for a ready task whose place depends on its listed priority. Reclaimed tasks, resumptions and
/// rate-limited tasks without a group have had their turn, and a merged call changes a priority without an event.
fn awaits_its_turn(run: &Run, ledger: &Ledger, task: &TaskSummary) -> bool {
    let was_rate_limited = task.last_failure.as_ref().is_some_and(|failure| failure.kind == ErrorKind::RateLimited);
    task.status == Status::Queued
        && (!was_rate_limited || task.group.is_some())
        && ledger.tasks.get(&task.id).is_some_and(|task| task.first(EventKind::Reclaimed).is_none())
        && !versions(run, task).any(|function| function.is_workflow() || function.merges_calls())
}

/// Returns true if every worker can start a task whenever it can start any other.
fn is_unlimited(run: &Run, ledger: &Ledger, limits: &LimitMonitor, task: &TaskSummary) -> bool {
    let function = function_named(&task.task);
    let may_be_overridden = limits.named_overrides.keys().any(|(_, name)| function_named(name) == function)
        || task.group.is_some() && (!limits.paused_groups.is_empty() || !limits.overrides.is_empty());
    let has_shared_limits =
        |version| task.group.is_some() && run.scenario.shared_limits(version, Queue::of(&task.id)).is_some();
    [Version::V1, Version::V2]
        .into_iter()
        .all(|version| run.program(version).knows(&task.task) && !has_shared_limits(version))
        && !versions(run, task)
            .any(|function| function.kind == Kind::Plain || function.options.iter().any(TaskOption::is_limit))
        && !may_be_overridden
        && !function.is_some_and(|function| ledger.rate_limited.contains(&function))
}
