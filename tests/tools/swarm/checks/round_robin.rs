//! No customer starts two tasks of a priority while another one has a ready task of that priority and a free permit.
//! The event log has the order of all claims.

use std::collections::{HashMap, HashSet};

use anyhow::ensure;
use dtq::types::TaskId;
use dtq::types::event::EventKind::{DuplicateAbsorbed, Queued, Reclaimed, Released, Started};

use super::concurrency::CUSTOMER_LIMIT;
use super::evidence::{Change, Evidence};
use crate::plan::Feature;

#[derive(Default)]
struct Customer<'a> {
    ready: HashSet<&'a TaskId>,
    running: HashSet<&'a TaskId>,
    /// When the customer began to wait for its next turn, and the others that have had a turn since then.
    since: i64,
    passed_by: HashSet<u32>,
}

/// Returns the number of starts while another customer waited.
pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    (0..10).map(|priority| check_priority(evidence, priority)).sum()
}

fn check_priority(evidence: &Evidence, priority: u8) -> anyhow::Result<usize> {
    let changes = changes(evidence);
    let mut customers = HashMap::<u32, Customer<'_>>::new();
    // If the log has lost its oldest events, a task may be running before the first one that is left.
    let first: HashMap<_, _> =
        changes.iter().rev().map(|(customer, change)| (&change.task, (customer, change))).collect();
    for (customer, change) in first.into_values().filter(|(_, change)| change.kind != Queued) {
        customers.entry(*customer).or_default().running.insert(&change.task);
    }

    let mut losses = HashMap::<_, u32>::new();
    let mut turns = 0;
    for (customer, change @ Change { task, kind, at }) in changes {
        let lost = losses.entry(task).or_default();
        *lost += u32::from(*kind == Reclaimed);
        // A suspect waits for a worker that may start it, and then starts before other tasks.
        let is_suspect = *lost >= 2;
        let has_priority = task.priority().level() == priority;
        customers.entry(customer).or_default().apply(change, has_priority && !is_suspect);

        let mut is_turn = false;
        // Redis does not know which customer joined first within one millisecond.
        for (waiting, other) in customers.iter_mut().filter(|(_, other)| other.waits() && other.since < *at) {
            match kind {
                // A reclaimed task does not wait for its turn.
                Started if *lost == 0 && has_priority => {
                    ensure!(
                        other.passed_by.insert(customer),
                        "customer {customer} had two turns before {waiting}: {task}"
                    );
                    is_turn = true;
                }
                // An interrupted task may return to its former place.
                Reclaimed | Released => drop(other.passed_by.remove(&customer)),
                _ => {}
            }
        }
        turns += usize::from(is_turn);
    }
    Ok(turns)
}

/// Returns the events that change which tasks are ready or running, with their customers.
fn changes(evidence: &Evidence) -> Vec<(u32, &Change)> {
    let grouped = evidence.tasks().filter(|(_, design)| design.feature == Feature::Groups);
    let mut designs: HashMap<_, _> = grouped.map(|(task, design)| (&task.id, design)).collect();
    let changes = evidence.store.changes.iter().filter_map(|change| {
        let design = designs.get_mut(&change.task)?;
        // A delayed task is ready at its second event of this kind.
        let is_delayed = change.kind == Queued && std::mem::take(&mut design.is_delayed);
        (!is_delayed && change.kind != DuplicateAbsorbed).then_some((design.customer, change))
    });
    changes.collect()
}

impl<'a> Customer<'a> {
    fn waits(&self) -> bool {
        !self.ready.is_empty() && self.running.len() < CUSTOMER_LIMIT
    }

    fn apply(&mut self, Change { task, kind, at }: &'a Change, takes_turns: bool) {
        if !self.waits() || self.ready.contains(task) || *kind == Started {
            self.since = *at;
            self.passed_by.clear();
        }
        self.ready.remove(task);
        self.running.remove(task);
        match kind {
            Started => drop(self.running.insert(task)),
            Queued | Reclaimed | Released if takes_turns => drop(self.ready.insert(task)),
            _ => {}
        }
    }
}

#[cfg(test)]
#[test]
fn a_second_turn_before_a_waiting_customer_is_a_problem() {
    let story = |order: [u64; 3]| {
        let story = super::story::Story::new().customers(Feature::Groups, &order);
        story.changed(&order.map(|task| (task, Queued, 1))).changed(&order.map(|task| (task, Started, 2)))
    };
    story([10, 20, 11]).passes(check);
    story([10, 11, 20]).fails(check, "two turns");
}
