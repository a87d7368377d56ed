//! No more tasks run at once than their concurrency limits permit.

use std::collections::HashMap;

use anyhow::ensure;

use super::evidence::{Attempt, Evidence};
use crate::ledger::Micros;
use crate::plan::{Feature, Kind};

/// The limits of `grouped`: for each customer, and for all together.
pub(super) const CUSTOMER_LIMIT: usize = 2;
const LIMIT: usize = 5;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut edges = Vec::new();
    for (task, design) in evidence.tasks().filter(|(_, design)| design.feature == Feature::Groups) {
        for attempt in evidence.attempts_of(task) {
            if let Some(end) = end_under_lease(evidence, attempt) {
                edges.extend([(attempt.began, true, design.customer), (end, false, design.customer)]);
            }
        }
    }
    // At the same time, ends come first.
    edges.sort_unstable();

    let mut running = HashMap::<_, isize>::new();
    for &(at, is_start, customer) in &edges {
        for (group, limit) in [(Some(customer), CUSTOMER_LIMIT), (None, LIMIT)] {
            let count = running.entry(group).or_default();
            *count += if is_start { 1 } else { -1 };
            ensure!(*count <= limit as isize, "{count} tasks of {group:?} ran at {at}, but the limit is {limit}");
        }
    }
    Ok(edges.len() / 2)
}

/// Returns the end of an attempt, or `None` if it may have lost its lease and its permit before that.
fn end_under_lease(evidence: &Evidence, attempt: &Attempt) -> Option<Micros> {
    let death = evidence.windows.iter().find(|window| {
        window.kind.ends_a_worker() && attempt.token.starts_with(&window.reach) && window.from >= attempt.began
    });
    let end = attempt.end.map(|(at, _)| at).or(death.map(|window| window.from))?;
    // The store accepts a result only with the current lease.
    let was_settled = evidence.result(&attempt.task) == Some(attempt.token.clone());
    let kept_lease = |kind: Kind| kind.ends_a_worker() || was_settled && !kind.rolls_back();
    evidence.faults_during(attempt, end).all(kept_lease).then_some(end)
}

#[cfg(test)]
#[test]
fn attempts_with_a_lease_count_towards_both_limits() {
    use super::story::Story;
    use crate::ledger::{End, Event};
    let overlapping = |tasks: &[u64]| {
        tasks.iter().fold(Story::new().customers(Feature::Groups, tasks), |story, &task| {
            let (token, key) = (format!("worker#{task}"), task.to_string());
            let began = Event::Began { token: token.clone(), task: super::story::id(task), key, attempt: 1 };
            story.at(1, began).at(2, Event::Ended { token, end: End::Succeeded })
        })
    };
    overlapping(&[10, 11, 20, 21, 30]).passes(check);
    overlapping(&[10, 11, 20, 21, 30, 31]).fails(check, "the limit is 5");
    overlapping(&[10, 11, 12]).fails(check, "the limit is 2");
    let frozen = overlapping(&[10, 11, 12]).fault(Kind::FrozenWorker, "worker#12", 1, 2);
    frozen.passes(check);
    frozen.succeeded(12, "worker#12").fails(check, "the limit is 2");
}
