//! A worker cannot settle a value of the reliable list after another worker has recovered it. Such a settlement would
//! remove an equal value that is still being handled.

use std::collections::HashSet;

use anyhow::ensure;

use super::evidence::Evidence;
use crate::ledger::{Entry, Event};

/// Returns the number of recovered deliveries. It depends on the timing, so no run requires any.
pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut held = HashSet::new();
    let mut recovered = HashSet::new();
    for Entry { process, event, .. } in &evidence.entries {
        match event {
            Event::Received(delivery) => drop(held.insert((process, delivery))),
            Event::Settling(delivery) => drop(held.remove(&(process, delivery))),
            Event::Recovered => recovered.extend(held.iter().copied().filter(|(owner, _)| *owner == process)),
            Event::Settled(delivery) => {
                ensure!(!recovered.contains(&(process, delivery)), "{process} settled {delivery} after its recovery");
            }
            _ => {}
        }
    }
    Ok(recovered.len())
}

#[cfg(test)]
#[test]
fn a_settlement_after_the_recovery_is_a_problem() {
    use super::story::Story;
    use Event::{Received, Recovered, Settled, Settling};
    let story = |events: [Event; 4]| events.into_iter().fold(Story::new(), Story::with);
    story([Received(1), Settling(1), Recovered, Settled(1)]).passes(check);
    story([Received(1), Recovered, Settling(1), Settled(1)]).fails(check, "after its recovery");
}
