//! An enqueue that is rolled back has no task, and no task starts after the commit of its cancellation. The other
//! checks apply to committed calls as they do to direct ones.

use anyhow::ensure;
use dtq::types::event::EventKind;

use super::evidence::Evidence;
use crate::ledger::Event;
use crate::plan::Kind;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut examined = 0;
    for event in evidence.events() {
        let mut changes = evidence.store.changes.iter();
        match event {
            Event::RolledBack(id) => {
                ensure!(changes.all(|change| change.task != *id), "{id} was rolled back, but exists");
            }
            Event::CancellationCommitted { task, by } if !evidence.plan.injects(Kind::ClockBack) => {
                let late =
                    changes.find(|change| change.kind == EventKind::Started && change.at > *by && change.task == *task);
                ensure!(late.is_none(), "a cancellation had committed by {by}, before {late:?}");
            }
            _ => continue,
        }
        examined += 1;
    }
    Ok(examined)
}

#[cfg(test)]
#[test]
fn nothing_starts_after_a_rollback_or_a_committed_cancellation() {
    use super::story::{Story, id};
    let started = || Story::new().changed(&[(1, EventKind::Started, 10)]);
    started().with(Event::RolledBack(id(2))).passes(check);
    started().with(Event::RolledBack(id(1))).fails(check, "but exists");
    started().with(Event::CancellationCommitted { task: id(1), by: 10 }).passes(check);
    started().with(Event::CancellationCommitted { task: id(1), by: 9 }).fails(check, "had committed");
}
