//! The only dead letters are the poison tasks, the tasks that fail by design, the committed repeats of a call
//! whose task did not succeed, and the signals that a workflow had not read at its end.

use std::collections::HashSet;

use anyhow::ensure;
use dtq::types::event::EventKind;
use dtq::types::{Record, Status, TaskId};
use dtq_core::store::UNREAD_SIGNAL;

use super::evidence::Evidence;
use crate::faults::POISONED_QUEUES;
use crate::ledger::{Event, Promise};
use crate::plan::Kind;
use crate::workload::owner_of_refused;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let designed = evidence.events().filter_map(|event| match event {
        Event::Accepted(task)
            if matches!(
                task.promise,
                Promise::Task(design) if design.end() == Status::DeadLettered
            ) =>
        {
            Some(&task.id)
        }
        _ => None,
    });
    let designed: HashSet<_> = designed.collect();
    let letters = || evidence.store.records.values().filter(|record| record.status == Status::DeadLettered);
    for letter in letters() {
        let is_refused = owner_of_refused(letter).is_some_and(|owner| has_ended_badly(evidence, &owner));
        let is_signal = letter.task == UNREAD_SIGNAL && has_ended(evidence, &workflow_of_signal(letter)?);
        let is_expected = letter.task == "poison" || designed.contains(&letter.id) || is_refused || is_signal;
        ensure!(is_expected, "a good task is a dead letter: {letter:?}");
    }
    let poison = letters().filter(|letter| letter.task == "poison").count();
    let expected = if evidence.plan.injects(Kind::Poison) { POISONED_QUEUES.len() } else { 0 };
    ensure!(poison == expected, "{poison} poison tasks are dead letters");
    Ok(letters().count())
}

fn workflow_of_signal(letter: &Record) -> anyhow::Result<TaskId> {
    let arguments: serde_json::Value = serde_json::from_slice(&letter.payload)?;
    Ok(serde_json::from_value(arguments["workflow"].clone())?)
}

fn has_ended(evidence: &Evidence, task: &TaskId) -> bool {
    let mut changes = evidence.store.followed.iter().chain(&evidence.store.changes);
    changes.any(|change| change.task == *task && change.kind.is_terminal())
}

/// Returns true if the task has ended without success, even if it was then requeued.
fn has_ended_badly(evidence: &Evidence, task: &TaskId) -> bool {
    let mut changes = evidence.store.followed.iter().chain(&evidence.store.changes);
    changes.any(|change| change.task == *task && change.kind.is_terminal() && change.kind != EventKind::Succeeded)
}

#[cfg(test)]
#[test]
fn a_repeat_is_a_dead_letter_only_if_its_task_did_not_succeed() {
    use dtq::types::{Attempt, ErrorKind, Failure, Timestamp};
    let message = format!("its key belongs to task {}, which has not succeeded", super::story::id(1));
    let story = |end| {
        let (at, failure) = (Timestamp::from_millis(0), Failure::new(ErrorKind::Permanent, &message));
        let attempt = dtq_core::build!(Attempt {
            number: 1,
            started_at: at,
            ended_at: at,
            worker: None,
            failure,
            superseded_by: None
        });
        let story = super::story::Story::new().changed(&[(1, end, 0)]).stored(2, Status::DeadLettered);
        story.edited(2, |record| record.attempts.push(attempt))
    };
    story(EventKind::Failed).passes(check);
    story(EventKind::Succeeded).fails(check, "a good task");
}

#[cfg(test)]
#[test]
fn the_poison_tasks_die_alone() {
    let poisoned = || super::story::Story::new().fault(Kind::Poison, "worker", 1, 1);
    let dead = (0..2).fold(poisoned(), |story, task| {
        story.stored(task, Status::DeadLettered).edited(task, |record| record.task = "poison".into())
    });
    dead.passes(check);
    dead.stored(2, Status::DeadLettered).fails(check, "a good task");
    poisoned().fails(check, "0 poison tasks");
}
