//! Checks ordered groups with the event log, which has the order of all transitions of a queue. The swarm test shares this file.
//!
//! After a task has started, no earlier task of its group may have another event. This rule needs no clock, and holds for a log
//! that has lost its oldest events, or its latest ones in a failover.

use std::collections::HashMap;

use dtq::types::event::{EventCursor, EventKind};
use dtq::types::{QueueName, TaskId};
use dtq::{Client, EventQuery};

/// The position of a task in its group. The store has accepted it before the task with the next index was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position {
    pub(crate) group: usize,
    pub(crate) index: usize,
}

/// The result of the check.
#[derive(Debug, Default)]
pub(crate) struct Order {
    pub(crate) starts: usize,
    pub(crate) problems: Vec<String>,
    /// The highest index that has started, by group.
    started: HashMap<usize, usize>,
}

/// Checks the events of these tasks.
pub(crate) async fn check(
    client: &Client,
    queue: &str,
    positions: &HashMap<TaskId, Position>,
) -> anyhow::Result<Order> {
    let mut order = Order::default();
    let mut after = EventCursor::start();
    loop {
        let page = client.events(EventQuery::new(vec![QueueName::new(queue)?], after)).await?;
        if page.events.is_empty() {
            return Ok(order);
        }
        after = page.next;
        for event in page.events {
            if let Some(position) = event.task.and_then(|id| positions.get(&id)) {
                order.apply(*position, event.kind);
            }
        }
    }
}

impl Order {
    fn apply(&mut self, Position { group, index }: Position, kind: EventKind) {
        let started = self.started.entry(group).or_default();
        // The settlement of a stale attempt can arrive at any time, and changes nothing.
        if index < *started && kind != EventKind::DuplicateAbsorbed {
            self.problems
                .push(format!("task {index} of ordered group {group} had {kind} after task {started} started"));
        }
        if kind == EventKind::Started {
            *started = index.max(*started);
            self.starts += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use dtq::types::event::EventKind::{DuplicateAbsorbed, Queued, RetryScheduled, Started, Succeeded};

    use super::*;

    /// The tens of a task's number are its group.
    fn problems(events: &[(usize, EventKind)]) -> usize {
        let mut order = Order::default();
        for (number, kind) in events {
            order.apply(Position { group: number / 10, index: number % 10 }, *kind);
        }
        order.problems.len()
    }

    #[test]
    fn a_start_before_the_end_of_an_earlier_task_is_a_problem() {
        assert_eq!(problems(&[(10, Started), (11, Queued), (10, Succeeded), (11, Started)]), 0);
        assert_eq!(problems(&[(10, Started), (11, Started), (10, Succeeded)]), 1);
        assert_eq!(problems(&[(10, Started), (10, RetryScheduled), (11, Started), (10, Started)]), 1);
    }

    #[test]
    fn other_groups_and_stale_settlements_are_no_problem() {
        assert_eq!(problems(&[(10, Started), (21, Started), (10, Succeeded)]), 0);
        assert_eq!(problems(&[(10, Succeeded), (11, Started), (10, DuplicateAbsorbed)]), 0);
    }
}
