//! A queue that a worker claims from, and what the worker must do for it besides claiming.

use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{ClaimReply, DeclaredLimits, LimitsDeclaration, Result, Store};
use dtq_core::types::{GroupLimits, NonExhaustive, QueueName, Rate};
use tokio::time::Instant;

use crate::registry::Registry;
use crate::task::definition::TaskDef;

/// How often a worker repeats the declaration of its tasks' concurrency limits. The repetition restores the
/// declaration after a store lost its data. After a rolling deployment, the remaining version declares last.
const DECLARATION_INTERVAL: Duration = Duration::from_secs(60);

/// The interval if there is a limit. It is shorter, because a store that lost its data does not enforce limits until
/// then.
const LIMITED_INTERVAL: Duration = Duration::from_secs(5);

/// How often a worker requests a redelivery. It is not part of each claim, because the store then compares all leases
/// that the worker holds.
const REDELIVERY_INTERVAL: Duration = Duration::from_secs(1);

/// How often a worker checks for due schedules while it has no capacity. A run must not wait until a long task ends.
pub(crate) const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);

/// The interval for a queue in which the worker has seen no schedule yet. One can be added at run time.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) name: QueueName,
    pub(crate) weight: u32,
    /// The limits of the worker's tasks in this queue. They apply to all workers together.
    limits: LimitsDeclaration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    paused: bool,
    /// The time of the next declaration of limits; `None` before the first one.
    declare_at: Option<Instant>,
    has_schedules: bool,
    /// When the worker last checked for due schedules.
    schedules_checked: Instant,
    redelivery: Option<Redelivery>,
}

/// Redelivery after a lost reply. If the reply to a claim is lost, the store has delivered tasks that the worker does
/// not know. The worker requests them again. Otherwise they would wait until their leases expire, and lose an attempt
/// that never started.
#[derive(Debug)]
struct Redelivery {
    next: Instant,
    /// The end of the requests, one lease after the lost reply. A delayed claim may still reach the store. Later,
    /// expired leases are reclaimed.
    until: Instant,
}

impl Queue {
    pub(crate) fn new(name: QueueName, weight: u32, registry: &Registry) -> Self {
        let tasks = registry.iter().map(|task| &task.def).filter(|def| def.queue == name.as_str());
        let names = tasks.flat_map(|def| def.names().map(move |name| (name, def)));
        let limits = |def: &TaskDef| {
            let with_burst = |rate: Rate| def.burst.map_or(rate, |burst| rate.burst(burst));
            let of_groups = GroupLimits {
                concurrency: def.group_concurrency,
                rate: def.group_rate.map(with_burst),
                _non_exhaustive: NonExhaustive,
            };
            let groups = def.group.map(|_| of_groups);
            DeclaredLimits { concurrency: def.concurrency, rate: def.rate.map(with_burst), groups }
        };
        let tasks = names.map(|(name, def)| (name.to_owned(), limits(def))).collect();

        let has_schedules = registry.schedules().iter().any(|spec| *spec.id.queue() == name);
        let state = State {
            paused: false,
            declare_at: None,
            has_schedules,
            schedules_checked: Instant::now(),
            redelivery: None,
        };
        Self { limits: LimitsDeclaration { queue: name.clone(), tasks }, name, weight, state: Mutex::new(state) }
    }

    /// Declares the limits if the declaration is due.
    ///
    /// Returns an error only if the first declaration fails, because a claim could exceed the limits before
    /// it. Later failures are logged.
    pub(crate) async fn declare_limits(&self, store: &dyn Store) -> Result<()> {
        let now = Instant::now();
        let due = lock(&self.state).declare_at;
        if self.limits.tasks.is_empty() || due.is_some_and(|due| now < due) {
            return Ok(());
        }
        match store.declare_limits(self.limits.clone()).await {
            Err(error) if due.is_none() => return Err(error),
            Err(error) => {
                tracing::debug!(queue = %self.name, %error, "limits could not be redeclared; retrying");
            }
            Ok(()) => {}
        }
        lock(&self.state).declare_at = Some(now + declaration_interval(&self.limits));
        Ok(())
    }

    /// Records the reply to a claim.
    pub(crate) fn claimed(&self, claimed: &ClaimReply) {
        let mut state = lock(&self.state);
        state.has_schedules |= !claimed.due_schedules.is_empty();
        state.schedules_checked = Instant::now();
        if std::mem::replace(&mut state.paused, claimed.paused) != claimed.paused {
            if claimed.paused {
                tracing::info!(queue = %self.name, "queue paused; running tasks continue");
            } else {
                tracing::info!(queue = %self.name, "queue resumed");
            }
        }
    }

    /// Returns the time until the next check for due schedules, or zero if it is overdue.
    pub(crate) fn next_schedule_check(&self) -> Duration {
        let state = lock(&self.state);
        let interval = if state.has_schedules { SCHEDULE_INTERVAL } else { DISCOVERY_INTERVAL };
        interval.saturating_sub(state.schedules_checked.elapsed())
    }

    /// Returns true if the check for due schedules is overdue, and then counts it as done.
    pub(crate) fn take_schedule_check(&self) -> bool {
        let is_overdue = self.next_schedule_check().is_zero();
        if is_overdue {
            lock(&self.state).schedules_checked = Instant::now();
        }
        is_overdue
    }

    /// Records that the reply to a claim may be lost.
    pub(crate) fn reply_lost(&self, lease: Duration, now: Instant) {
        lock(&self.state).redelivery = Some(Redelivery { next: now, until: now + lease });
    }

    /// Returns true if the next claim should request a redelivery.
    pub(crate) fn redelivery_is_due(&self, now: Instant) -> bool {
        lock(&self.state).redelivery.as_ref().is_some_and(|redelivery| redelivery.next <= now)
    }

    /// Records a successful redelivery request.
    pub(crate) fn redelivered(&self, now: Instant) {
        let redelivery = &mut lock(&self.state).redelivery;
        let more = redelivery.take().filter(|redelivery| now < redelivery.until);
        *redelivery = more.map(|redelivery| Redelivery { next: now + REDELIVERY_INTERVAL, ..redelivery });
    }
}

fn declaration_interval(limits: &LimitsDeclaration) -> Duration {
    let limited = limits.tasks.iter().any(|(_, limits)| *limits != DeclaredLimits::default());
    if limited { LIMITED_INTERVAL } else { DECLARATION_INTERVAL }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_with_limits_gets_its_declaration_more_often() {
        let declaration = |concurrency| LimitsDeclaration {
            queue: QueueName::default(),
            tasks: vec![
                ("free".to_owned(), DeclaredLimits::default()),
                ("bound".to_owned(), DeclaredLimits { concurrency, ..DeclaredLimits::default() }),
            ],
        };
        assert_eq!(declaration_interval(&declaration(Some(1))), Duration::from_secs(5));
        assert_eq!(declaration_interval(&declaration(None)), Duration::from_secs(60));
    }

    #[test]
    fn a_redelivery_is_requested_at_once_and_every_second_until_a_lease_has_passed() {
        let queue = Queue::new(QueueName::default(), 1, &Registry::empty());
        let began = Instant::now();
        let lease = Duration::from_secs(30);
        assert!(!queue.redelivery_is_due(began));
        queue.reply_lost(lease, began);
        assert!(queue.redelivery_is_due(began));
        queue.redelivered(began);
        assert!(!queue.redelivery_is_due(began) && queue.redelivery_is_due(began + REDELIVERY_INTERVAL));
        queue.redelivered(began + lease);
        assert!(!queue.redelivery_is_due(began + 2 * lease));
    }

    #[test]
    fn queues_with_schedules_are_checked_more_often() {
        let queue = Queue::new(QueueName::default(), 1, &Registry::empty());
        lock(&queue.state).schedules_checked -= SCHEDULE_INTERVAL;
        assert!(!queue.next_schedule_check().is_zero());
        lock(&queue.state).has_schedules = true;
        assert!(queue.next_schedule_check().is_zero());
        queue.claimed(&ClaimReply::default());
        assert!(!queue.next_schedule_check().is_zero());
    }
}
