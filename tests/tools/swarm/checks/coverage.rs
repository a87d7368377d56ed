//! The run has done what its plan says: each feature has items, and each fault was injected.

use anyhow::ensure;

use super::evidence::Evidence;
use crate::plan::Feature;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let Evidence { plan, windows, .. } = evidence;
    let items = evidence.items();
    // Schedules need no calls. `recovery.rs` waits until they fire.
    for feature in plan.features.iter().filter(|feature| **feature != Feature::Schedules) {
        let prefix = format!("{feature:?}-");
        ensure!(items.iter().any(|key| key.starts_with(&prefix)), "{feature:?} has no items");
    }
    for fault in &plan.faults {
        ensure!(windows.iter().any(|window| window.kind == fault.kind), "{:?} was never injected", fault.kind);
    }
    Ok(plan.features.len() + plan.faults.len())
}

#[cfg(test)]
#[test]
fn an_unused_feature_or_fault_is_a_problem() {
    use super::story::{Story, design};
    let mut story =
        Story::new().accepted("Tasks-0-0", 1, design(Feature::Tasks)).fault(crate::plan::Kind::Kill, "", 1, 1);
    story.passes(check);
    story.entries.pop();
    story.fails(check, "Kill was never injected");
    Story::new().fails(check, "Tasks has no items");
}
