//! Checks turns and rates with the event log, which has the order and the times of all claims.

use std::collections::{HashMap, HashSet};

use dtq::types::event::{EventCursor, EventKind};
use dtq::types::{QueueName, TaskId};
use dtq::{Client, EventQuery};

use crate::limits::OF_CUSTOMER;
use crate::plan::{Design, LIMITED, Planned};

/// The rates of the task `rated`, as the ms between two starts: of each customer, and of all together.
const CUSTOMER_INTERVAL: i64 = 200;
const INTERVAL: i64 = 50;
const BURST: i64 = 2;

/// An event of a customer's task.
#[derive(Debug, Clone)]
struct Change {
    task: TaskId,
    customer: u32,
    kind: EventKind,
    /// The time of the event, in ms. Redis writes it at the end of a transition.
    at: i64,
    /// The time of an earlier transition. The store decided between this time and `at`.
    not_before: i64,
}

/// The result of the checks.
#[derive(Debug, Default)]
pub(crate) struct Starts {
    /// Starts while another customer waited for its turn.
    pub(crate) in_turn: u64,
    /// Starts under a rate.
    pub(crate) rated: u64,
    pub(crate) problems: Vec<String>,
}

impl Starts {
    /// Reads the events after the run, so that the checks see no transition that the server lost.
    pub(crate) async fn check(client: &Client, mut tasks: HashMap<TaskId, Planned>) -> anyhow::Result<Self> {
        let mut limited = Vec::new();
        let mut rated = Vec::new();
        let mut after = EventCursor::start();
        let mut not_before = 0;
        let mut at = 0;
        loop {
            let queues = vec![QueueName::new(LIMITED)?];
            let page = client.events(EventQuery::new(queues, after)).await?;
            if page.events.is_empty() {
                break;
            }
            after = page.next;
            for event in page.events {
                let (Some(task), kind) = (event.task, event.kind) else { continue };
                if event.at.as_millis() > at {
                    not_before = at;
                    at = event.at.as_millis();
                }
                let Some(planned) = tasks.get_mut(&task) else { continue };
                // A delayed task is ready at its second event of this kind.
                let is_delayed = kind == EventKind::Queued && planned.delay.take().is_some();
                let change = |customer| Change { task, customer, kind, at, not_before };
                match planned.design {
                    _ if is_delayed || kind == EventKind::DuplicateAbsorbed => {}
                    Design::Limited { customer } => limited.push(change(customer)),
                    Design::Rated { customer } if kind == EventKind::Started => rated.push(change(customer)),
                    _ => {}
                }
            }
        }
        let mut starts = Self::default();
        starts.check_turns(&limited);
        starts.check_rates(&rated);
        Ok(starts)
    }

    /// No customer starts two tasks while another one has a ready task and a free permit.
    fn check_turns(&mut self, changes: &[Change]) {
        let mut customers: HashMap<u32, Customer<'_>> = HashMap::new();
        // A very long run loses its first events. A task may be running before the first one that is left.
        let first: HashMap<_, _> = changes.iter().rev().map(|change| (&change.task, change)).collect();
        for change in first.values().filter(|change| change.kind != EventKind::Queued) {
            customers.entry(change.customer).or_default().running.insert(&change.task);
        }
        for change @ Change { task, customer, kind, at, .. } in changes {
            customers.entry(*customer).or_default().apply(change);
            let mut is_in_turn = false;
            // Redis does not know which customer joined first within one ms.
            for (waiting, other) in customers.iter_mut().filter(|(_, other)| other.waits() && other.since < *at) {
                match kind {
                    EventKind::Started if other.passed_by.insert(*customer) => is_in_turn = true,
                    EventKind::Started => {
                        self.problems.push(format!("customer {customer} had two turns before {waiting}: {task}"));
                    }
                    // An interrupted task may return to its former place.
                    EventKind::Reclaimed | EventKind::Released => drop(other.passed_by.remove(customer)),
                    _ => {}
                }
            }
            self.in_turn += u64::from(is_in_turn);
        }
    }

    /// No time span has more starts than its length and the burst permit.
    fn check_rates(&mut self, starts: &[Change]) {
        let mut used_until: HashMap<String, i64> = HashMap::new();
        for Change { task, customer, at, not_before, .. } in starts {
            self.rated += 1;
            let rates = [(format!("customer {customer}"), CUSTOMER_INTERVAL), ("all customers".into(), INTERVAL)];
            for (whose, interval) in rates {
                let used_until = used_until.entry(whose.clone()).or_default();
                let early = *used_until - (BURST - 1) * interval - at;
                if early > 0 {
                    self.problems.push(format!("a start was {early} ms early for the rate of {whose}: {task}"));
                }
                *used_until = interval + *not_before.max(used_until);
            }
        }
    }
}

#[derive(Default)]
struct Customer<'a> {
    ready: HashSet<&'a TaskId>,
    running: HashSet<&'a TaskId>,
    /// When the customer began to wait for its next turn, and the others that had a turn since then.
    since: i64,
    passed_by: HashSet<u32>,
}

impl<'a> Customer<'a> {
    fn waits(&self) -> bool {
        !self.ready.is_empty() && self.running.len() < OF_CUSTOMER
    }

    fn apply(&mut self, Change { task, kind, at, .. }: &'a Change) {
        if !self.waits() || self.ready.contains(task) {
            self.since = *at;
            self.passed_by = HashSet::new();
        }
        self.ready.remove(task);
        self.running.remove(task);
        match kind {
            EventKind::Started => drop(self.running.insert(task)),
            EventKind::Queued | EventKind::Reclaimed | EventKind::Released => drop(self.ready.insert(task)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use dtq::types::Priority;

    use super::*;

    /// The tens of a task's number are its customer.
    fn change(kind: EventKind, number: u32, at: i64) -> Change {
        let task = TaskId::new(QueueName::default(), Priority::default(), 0, number.into());
        Change { task, customer: number / 10, kind, at, not_before: at }
    }

    #[test]
    fn a_second_turn_before_a_waiting_customer_is_a_problem() {
        for (order, problems) in [([10, 20, 11], 0), ([10, 11, 20], 1)] {
            let changes = [(EventKind::Queued, 1), (EventKind::Started, 2)];
            let mut starts = Starts::default();
            starts.check_turns(&changes.map(|(kind, at)| order.map(|task| change(kind, task, at))).concat());
            assert_eq!(starts.problems.len(), problems, "{starts:?}");
        }
    }

    #[test]
    fn a_start_before_its_time_is_a_problem() {
        for (third, problems) in [((12, 200), 0), ((12, 199), 1), ((20, 50), 0), ((20, 49), 1)] {
            let mut starts = Starts::default();
            starts.check_rates(&[(10, 0), (11, 0), third].map(|(task, at)| change(EventKind::Started, task, at)));
            assert_eq!(starts.problems.len(), problems, "{starts:?}");
        }
    }
}
