//! No time span has more starts than its length, the rate and the burst size permit. The event log has the times of all
//! claims.

use std::collections::HashMap;

use anyhow::ensure;
use dtq::types::event::EventKind;

use super::evidence::{Change, Evidence};
use crate::plan::Feature;

/// The rates of `rated`, as the milliseconds between two starts: for each customer, and for all together.
const CUSTOMER_INTERVAL: i64 = 200;
const INTERVAL: i64 = 50;
const BURST: i64 = 2;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let rated = evidence.tasks().filter(|(_, design)| design.feature == Feature::Rates);
    let customers: HashMap<_, _> = rated.map(|(task, design)| (&task.id, design.customer)).collect();
    let queue = customers.keys().next().map(|id| id.queue());

    let mut arrival_times = HashMap::<_, i64>::new();
    // Redis writes an event at the end of its transition, so it decided between the previous transition and the event.
    let (mut previous, mut latest) = (0, 0);
    let mut starts = 0;
    for Change { task, kind, at } in evidence.store.changes.iter().filter(|change| Some(change.task.queue()) == queue) {
        if *at > latest {
            (previous, latest) = (latest, *at);
        }
        let Some(&customer) = customers.get(task).filter(|_| *kind == EventKind::Started) else { continue };
        starts += 1;
        for (group, interval) in [(Some(customer), CUSTOMER_INTERVAL), (None, INTERVAL)] {
            // The theoretical arrival time of GCRA.
            let arrival = arrival_times.entry(group).or_default();
            let early = *arrival - (BURST - 1) * interval - latest;
            ensure!(early <= 0, "{task} started {early} ms early for the rate of {group:?}");
            *arrival = interval + previous.max(*arrival);
        }
    }
    Ok(starts)
}

#[cfg(test)]
#[test]
fn a_start_before_its_time_is_a_problem() {
    let story = |third, at| {
        let story = super::story::Story::new().customers(Feature::Rates, &[10, 11, third]);
        story.changed(&[(10, 0), (11, 0), (third, at)].map(|(task, at)| (task, EventKind::Started, at)))
    };
    story(12, 200).passes(check);
    story(12, 199).fails(check, "1 ms early for the rate of Some(1)");
    story(20, 50).passes(check);
    story(20, 49).fails(check, "1 ms early for the rate of None");
}
