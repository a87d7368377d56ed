//! Each feature of the plan has items.

use anyhow::ensure;

use super::evidence::Evidence;
use crate::plan::Feature;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let plan = &evidence.plan;
    let items = evidence.items();
    // Schedules need no calls. `recovery.rs` waits until they fire.
    for feature in plan.features.iter().filter(|feature| **feature != Feature::Schedules) {
        let prefix = format!("{feature:?}-");
        ensure!(items.iter().any(|key| key.starts_with(&prefix)), "{feature:?} has no items");
    }
    Ok(plan.features.len())
}

#[cfg(test)]
#[test]
fn an_unused_feature_is_a_problem() {
    use super::story::{Story, design};
    Story::new().accepted("Tasks-0-0", 1, design(Feature::Tasks)).passes(check);
    Story::new().fails(check, "Tasks has no items");
}
