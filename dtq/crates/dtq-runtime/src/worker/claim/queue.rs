//! A queue that a worker claims from, and what the worker must do for it besides claiming.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{ClaimReply, StoreError};
use dtq_core::types::QueueName;
use tokio::time::Instant;

use crate::context::failing_since::FailingSince;
use crate::registry::Registry;
use crate::worker::health::outage::{Outage, SharedOutage};

/// How often a worker requests a redelivery. It is not part of each claim, because the store then compares all leases
/// that the worker owns.
pub(super) const REDELIVERY_INTERVAL: Duration = Duration::from_secs(1);

/// How often a worker checks for due schedules while it has no capacity. A run must not wait until a long task ends.
pub(crate) const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);

/// The interval for a queue in which the worker has seen no schedule yet. One can be added at run time.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) name: QueueName,
    pub(crate) weight: u32,
    /// Since when the claims that ask for tasks have been failing.
    pub(crate) failing_since: FailingSince,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    paused: bool,
    has_schedules: bool,
    /// The last claim could not promote all due tasks.
    has_due_tasks: bool,
    /// When the worker last checked for due schedules.
    schedules_checked: Instant,
    redelivery: Option<Redelivery>,
    /// The claims that the store has rejected. They are logged apart from the worker's outages.
    rejections: Outage,
}

/// Redelivery after a lost reply. If the reply to a claim is lost, the store has delivered tasks that the worker does
/// not know. The worker requests them again. Otherwise they would wait until their leases expire, and lose an attempt
/// that never started.
#[derive(Debug)]
struct Redelivery {
    next: Instant,
    /// When the requests stop, one lease after the lost reply. They repeat until then, because a delayed claim may
    /// still reach the store. Afterwards, its tasks are reclaimed as usual.
    until: Instant,
}

impl Queue {
    /// Creates a queue for one claim loop. All loops that claim from it share `rejections`.
    pub(crate) fn new(name: QueueName, weight: u32, registry: &Registry, rejections: &Arc<SharedOutage>) -> Self {
        let has_schedules = registry.schedules().iter().any(|spec| *spec.id.queue() == name);
        let state = State {
            paused: false,
            has_schedules,
            has_due_tasks: false,
            schedules_checked: Instant::now(),
            redelivery: None,
            rejections: Outage::new("claim tasks", rejections).of_queue(name.clone()),
        };
        Self { name, weight, failing_since: FailingSince::default(), state: Mutex::new(state) }
    }

    /// Records the reply to a claim.
    pub(crate) fn claimed(&self, claimed: &ClaimReply) {
        let mut state = lock(&self.state);
        state.has_schedules |= !claimed.due_schedules.is_empty();
        state.schedules_checked = Instant::now();
        state.has_due_tasks = claimed.next_due == Some(Duration::ZERO);
        if state.paused != claimed.paused {
            state.paused = claimed.paused;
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

    /// Returns true once after each claim that has left due tasks behind.
    pub(crate) fn take_due_tasks(&self) -> bool {
        std::mem::take(&mut lock(&self.state).has_due_tasks)
    }

    /// Records and logs a claim that the store has rejected. Returns the pause before the next one.
    pub(crate) fn claim_rejected(&self, error: &StoreError) -> Duration {
        lock(&self.state).rejections.record_failure(error)
    }

    /// Records the reply to a claim that asked for tasks.
    pub(crate) fn claim_succeeded(&self) {
        self.failing_since.reset();
        lock(&self.state).rejections.record_success();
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
        let mut state = lock(&self.state);
        let Some(redelivery) = &mut state.redelivery else { return };
        if now < redelivery.until {
            redelivery.next = now + REDELIVERY_INTERVAL;
        } else {
            state.redelivery = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redelivery_is_requested_at_once_and_every_second_until_a_lease_has_passed() {
        let queue = Queue::new(QueueName::default(), 1, &Registry::default(), &Arc::default());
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
        let queue = Queue::new(QueueName::default(), 1, &Registry::default(), &Arc::default());
        lock(&queue.state).schedules_checked -= SCHEDULE_INTERVAL;
        assert!(!queue.next_schedule_check().is_zero());
        lock(&queue.state).has_schedules = true;
        assert!(queue.next_schedule_check().is_zero());
        queue.claimed(&ClaimReply::default());
        assert!(!queue.next_schedule_check().is_zero());
    }
}
