//! An idempotency key creates one task, a workflow creates each step once, and nothing runs that was not enqueued.

use std::collections::{HashMap, HashSet};

use anyhow::ensure;
use dtq::types::TaskId;

use super::evidence::Evidence;
use crate::ledger::{Accepted, Promise};

/// Returns the number of repeated calls.
pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut replies = HashMap::new();
    let mut repeated = 0;
    for accepted @ Accepted { key, id, is_new, promise, .. } in &evidence.accepted {
        if matches!(promise, Promise::Task(design) if !design.is_keyed) {
            continue;
        }
        if let Some(first) = replies.insert(key, accepted) {
            repeated += 1;
            ensure!(
                first.id == *id && !is_new || evidence.may_be_lost(first),
                "{key} created {} and then {id}",
                first.id
            );
        }
    }

    let items: HashSet<_> = evidence.items().into_iter().collect();
    for (key, attempts) in &evidence.attempts {
        let (item, step) = key.split_once('/').unzip();
        ensure!(items.contains(item.unwrap_or(key)), "{key} ran, and was never accepted");
        let is_only_task =
            |id: &TaskId| attempts.iter().all(|attempt| attempt.task == *id) || evidence.rollback_during(key).is_some();
        if let Some(Accepted { id, .. }) = replies.get(key) {
            ensure!(is_only_task(id), "the idempotency key {key} created two tasks");
        }
        if step.is_some() {
            ensure!(is_only_task(&attempts[0].task), "the step {key} has two tasks");
        }
    }
    Ok(repeated)
}

#[cfg(test)]
#[test]
fn a_second_task_for_a_key_or_a_step_is_a_problem() {
    use super::story::{Story, design};
    use crate::ledger::End::Succeeded;
    let keyless = design(crate::plan::Feature::Tasks);
    let keyed = crate::workload::Design { is_keyed: true, ..keyless };
    let story = |design| Story::new().accepted("a", 1, design);

    story(keyless).accepted("a", 2, keyless).attempt("a", 3, 1, 10, Succeeded).passes(check);
    story(keyed).accepted("a", 2, keyed).fails(check, "and then");
    story(keyed).attempt("a", 2, 1, 10, Succeeded).fails(check, "two tasks");
    story(keyed).attempt("a/0", 2, 1, 10, Succeeded).attempt("a/0", 3, 1, 20, Succeeded).fails(check, "two tasks");
    let with_failover =
        |at| story(keyed).attempt("a", 2, 1, 10, Succeeded).fault(crate::plan::Kind::Failover, "", at, at);
    with_failover(5).passes(check);
    with_failover(20).fails(check, "two tasks");
    story(keyed).attempt("b", 2, 1, 10, Succeeded).fails(check, "never accepted");
}
