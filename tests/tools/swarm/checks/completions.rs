//! What an attempt writes together with `complete_in` is committed once if its result is that of the task, and
//! otherwise never.

use std::collections::HashMap;

use anyhow::ensure;
use dtq::types::Status;

use super::evidence::Evidence;
use crate::ledger::Event;

/// Returns the number of committed writes.
pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut writers = HashMap::new();
    for (task, token) in &evidence.store.writes {
        ensure!(writers.insert(task, token).is_none(), "{task} has written twice");
        let status = evidence.status(task);
        ensure!(status == Some(Status::Succeeded), "{task} has written, but is {status:?}");
    }
    for event in evidence.events() {
        let Event::Completing { task, token } = event else { continue };
        let Some(result) = evidence.result::<String>(task) else { continue };
        let writer = writers.get(task);
        ensure!(
            (result == *token) == (writer == Some(&token)),
            "{task} has the result of {result}, and the write of {writer:?}"
        );
    }
    Ok(writers.len())
}

#[cfg(test)]
#[test]
fn a_success_has_one_write_and_any_other_end_none() {
    use super::story::{Story, id};
    let written = |times| {
        let mut story = Story::new().with(Event::Completing { task: id(1), token: "a".into() });
        story.store.writes = vec![(id(1), "a".into()); times];
        story
    };
    written(1).succeeded(1, "a").passes(check);
    written(0).succeeded(1, "b").passes(check);
    written(2).succeeded(1, "a").fails(check, "twice");
    written(0).succeeded(1, "a").fails(check, "the write of None");
    written(1).succeeded(1, "b").fails(check, "the result of b");
    written(1).stored(1, Status::Cancelled).fails(check, "has written, but");
}
