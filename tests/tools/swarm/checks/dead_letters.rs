//! The only dead letters are the poison tasks and the tasks that fail by design.

use std::collections::HashSet;

use anyhow::ensure;
use dtq::types::Status;

use super::evidence::Evidence;
use crate::faults::POISONED_QUEUES;
use crate::ledger::{Event, Promise};
use crate::plan::Kind;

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
        ensure!(letter.task == "poison" || designed.contains(&letter.id), "a good task is a dead letter: {letter:?}");
    }
    let poison = letters().filter(|letter| letter.task == "poison").count();
    let expected = if evidence.plan.injects(Kind::Poison) { POISONED_QUEUES.len() } else { 0 };
    ensure!(poison == expected, "{poison} poison tasks are dead letters");
    Ok(letters().count())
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
