//! A task has one end event, unless it is requeued.

use std::collections::HashSet;

use anyhow::ensure;
use dtq::types::event::EventKind;

use super::evidence::{Change, Evidence};

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut ended = HashSet::new();
    for Change { task, kind, .. } in &evidence.store.changes {
        if *kind == EventKind::Requeued {
            ended.remove(task);
        }
        ensure!(!kind.is_terminal() || ended.insert(task), "{task} ended twice");
    }
    Ok(ended.len())
}

#[cfg(test)]
#[test]
fn a_second_end_needs_a_requeue() {
    use EventKind::{Cancelled, Requeued, Succeeded};
    let cancelled = || super::story::Story::new().changed(&[(1, Cancelled, 0)]);
    cancelled().changed(&[(1, Requeued, 1), (1, Succeeded, 2)]).passes(check);
    cancelled().changed(&[(1, Succeeded, 2)]).fails(check, "ended twice");
}
