//! Each committed transaction has exactly one task, which has succeeded, and no other transaction has one.
//!
//! This holds under every fault: a rollback of the store undoes a task together with its receipt, and the second
//! delivery of the row restores both.

use std::collections::{BTreeSet, HashMap};

use anyhow::ensure;
use dtq::types::Status;

use super::evidence::Evidence;
use crate::handlers::ITEM;
use crate::ledger::Event;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut stored = HashMap::<_, BTreeSet<_>>::new();
    for record in evidence.store.records.values() {
        stored.entry(record.metadata.get(ITEM)).or_default().insert(&record.id);
    }

    let mut transactions = 0;
    for event in evidence.events() {
        let Event::Transaction { key, is_committed } = event else { continue };
        let mut ids = stored.remove(&Some(key.as_str())).unwrap_or_default();
        ids.extend(evidence.attempts_for(key).iter().map(|attempt| &attempt.task));
        ensure!(*is_committed || ids.is_empty(), "{key} was rolled back, and has these tasks: {ids:?}");
        let statuses: Vec<_> = evidence.surviving(&ids).into_iter().map(|id| evidence.status(id)).collect();
        ensure!(!is_committed || statuses == [Some(Status::Succeeded)], "{key} was committed, and has {statuses:?}");
        transactions += 1;
    }
    Ok(transactions)
}

#[cfg(test)]
#[test]
fn a_commit_has_one_task_and_a_rollback_none() {
    use super::story::Story;
    let ended = |is_committed| Story::new().with(Event::Transaction { key: "a".into(), is_committed });
    let with_task =
        |story: Story, task| story.stored(task, Status::Succeeded).edited(task, |new| new.metadata.insert(ITEM, "a"));
    ended(false).passes(check);
    with_task(ended(true), 1).passes(check);
    ended(true).fails(check, "was committed");
    with_task(with_task(ended(true), 1), 2).fails(check, "was committed");
    with_task(ended(false), 1).fails(check, "was rolled back");
}
