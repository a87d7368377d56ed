//! After a task of an ordered group has started, no earlier task of that group has another event.
//!
//! This rule needs no clock, and holds for a log that has lost its oldest events, or its latest ones in a failover.

use std::collections::HashMap;

use anyhow::ensure;
use dtq::types::event::EventKind;

use super::evidence::{Change, Evidence};
use crate::plan::Feature;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    // The store has accepted each task before the next one was sent.
    let ordered = evidence.tasks().filter(|(_, design)| design.feature == Feature::OrderedGroups).enumerate();
    let positions: HashMap<_, _> =
        ordered.map(|(index, (task, design))| (&task.id, (design.customer, index))).collect();

    let mut last_started = HashMap::<u32, usize>::new();
    let mut starts = 0;
    for Change { task, kind, .. } in &evidence.store.changes {
        let Some(&(group, index)) = positions.get(task) else { continue };
        let last = last_started.entry(group).or_default();
        // The settlement of a stale attempt can arrive at any time, and changes nothing.
        ensure!(
            index >= *last || *kind == EventKind::DuplicateAbsorbed,
            "{task} had {kind} after a later task started"
        );
        if *kind == EventKind::Started {
            *last = index;
            starts += 1;
        }
    }
    Ok(starts)
}

#[cfg(test)]
#[test]
fn a_start_before_the_end_of_an_earlier_task_is_a_problem() {
    use EventKind::{DuplicateAbsorbed, Queued, RetryScheduled, Started, Succeeded};
    let story = |changes: &[(u64, EventKind)]| {
        let story = super::story::Story::new().customers(Feature::OrderedGroups, &[10, 11, 20]);
        changes.iter().fold(story, |story, &(task, kind)| story.changed(&[(task, kind, 0)]))
    };
    story(&[(10, Started), (11, Queued), (10, Succeeded), (11, Started), (10, DuplicateAbsorbed)]).passes(check);
    story(&[(10, Started), (20, Started), (10, Succeeded)]).passes(check);
    story(&[(10, Started), (11, Started), (10, Succeeded)]).fails(check, "a later task");
    story(&[(10, Started), (10, RetryScheduled), (11, Started), (10, Started)]).fails(check, "a later task");
}
