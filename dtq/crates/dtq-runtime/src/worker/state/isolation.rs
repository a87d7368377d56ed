//! Keeps a poison task, which crashes its worker, from using up the attempts of other tasks.
//!
//! A crash costs every claimed task an attempt, and does not show which of them caused it. So the worker runs the
//! [suspects](Delivery::suspect) apart from each other. It must also claim them one at a time, because a claimed task
//! loses its attempt even if it has not started. The rules are:
//!
//! - A reclaimed task is on *probation* until it ends or has run long enough to be trusted. Meanwhile the worker claims
//!   no suspect, because the reclaimed task could be the poison task. A subscriber's suspect message counts, too.
//! - A [last chance](Delivery::last_chance) is a suspect that another crash would fail permanently. The worker claims one
//!   only while it owns no suspect. Until the last chance ends, it starts no reclaimed task, and reclaims only to free
//!   a key that an attempt is waiting for.
//! - A pending claim that accepts a suspect may return a last chance, so reclaimed tasks also wait for its reply.
//!
//! Each such task, message and claim has an [`IsolationGuard`], and the rules are conditions on the numbers of guards.

use std::time::Duration;

use dtq_core::types::Delivery;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a task that was reclaimed only once keeps suspects waiting. One crash is weak evidence, and the task may run
/// for hours, or wait for one of the suspects.
const PROBATION: Duration = Duration::from_secs(60);

/// How long a suspect keeps other suspects waiting. Without a limit, one that waits for another would never end.
const SUSPECT_PROBATION: Duration = Duration::from_secs(600);

/// How long a reclaimed task waits for a last chance to end. It then returns to its queue, where other workers can claim it.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Tracks which reclaimed tasks a worker may claim and start.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    guards: watch::Sender<Guards>,
}

/// The number of guards, by what they stand for. One guard can count in several fields.
#[derive(Debug, Clone, Copy, Default)]
struct Guards {
    /// Pending claims that accept a suspect.
    claims: usize,
    /// Reclaimed tasks and suspect messages whose probation has not ended.
    on_probation: usize,
    suspects: usize,
    last_chances: usize,
}

impl Guards {
    fn update(&mut self, share: Self, operation: fn(usize, usize) -> usize) {
        self.claims = operation(self.claims, share.claims);
        self.on_probation = operation(self.on_probation, share.on_probation);
        self.suspects = operation(self.suspects, share.suspects);
        self.last_chances = operation(self.last_chances, share.last_chances);
    }

    fn may_start_suspect(&self) -> bool {
        self.on_probation == 0 && self.last_chances == 0
    }

    fn may_claim_suspect(&self) -> bool {
        self.claims == 0 && self.may_start_suspect()
    }

    fn may_start_reclaimed(&self) -> bool {
        self.claims == 0 && self.last_chances == 0
    }
}

/// Counts a claim, a task or a message until it is dropped.
#[derive(Debug)]
pub(crate) struct IsolationGuard {
    guards: watch::Sender<Guards>,
    /// What this guard adds to the counts: 0 or 1 in each field.
    share: Guards,
    since: Instant,
}

/// What a worker does with a delivered task.
#[derive(Debug)]
pub(crate) enum Admission {
    /// Starts it. The guard is set for a last chance.
    Start(Option<IsolationGuard>),
    /// Starts it when [`Isolation::may_start_reclaimed`] is true.
    Reclaimed(IsolationGuard),
    /// Releases it: it is a last chance, and a task or message that may crash the worker has started.
    Refuse,
}

impl Isolation {
    /// Admits a reclaimed task. `was_expected` is true if its claim has a guard, so no reclaimed task has started
    /// meanwhile.
    pub(crate) fn admit(&self, delivery: &Delivery, was_expected: bool) -> Admission {
        let share = Guards {
            claims: 0,
            on_probation: 1,
            suspects: delivery.suspect.into(),
            last_chances: delivery.last_chance.into(),
        };
        let is_alone = |guards: &Guards| guards.suspects == 0 && (was_expected || guards.on_probation == 0);
        let Some(guard) = self.try_guard(share, |guards| !delivery.last_chance || is_alone(guards)) else {
            return Admission::Refuse;
        };
        if delivery.last_chance { Admission::Start(Some(guard)) } else { Admission::Reclaimed(guard) }
    }

    /// Returns the guard of a claim that accepts a suspect, or `None` if the worker may not claim one.
    pub(crate) fn try_claim(&self) -> Option<IsolationGuard> {
        self.try_guard(Guards { claims: 1, ..Guards::default() }, Guards::may_claim_suspect)
    }

    /// Returns the guard of a suspect message, or `None` if a reclaimed task or another suspect is running. Pending claims
    /// do not count, because a busy worker always has one.
    #[cfg(feature = "subscribers")]
    pub(crate) fn try_start_message(&self) -> Option<IsolationGuard> {
        self.try_guard(Guards { on_probation: 1, suspects: 1, ..Guards::default() }, Guards::may_start_suspect)
    }

    /// Returns a guard if the current counts permit it. The check and the increment are atomic.
    fn try_guard(&self, share: Guards, is_permitted: impl FnOnce(&Guards) -> bool) -> Option<IsolationGuard> {
        let is_granted = self.guards.send_if_modified(|guards| {
            let is_permitted = is_permitted(guards);
            if is_permitted {
                guards.update(share, usize::saturating_add);
            }
            is_permitted
        });
        if !is_granted {
            return None;
        }
        Some(IsolationGuard { guards: self.guards.clone(), share, since: Instant::now() })
    }

    pub(crate) fn owns_suspect(&self) -> bool {
        self.guards.borrow().suspects > 0
    }

    pub(crate) fn owns_last_chance(&self) -> bool {
        self.guards.borrow().last_chances > 0
    }

    pub(crate) fn may_start_reclaimed(&self) -> bool {
        self.guards.borrow().may_start_reclaimed()
    }

    /// Waits until a reclaimed task may start. Returns false if a last chance is still running after [`MAX_WAIT`].
    pub(crate) async fn wait_to_start_reclaimed(&self) -> bool {
        self.wait_for(|guards| guards.claims == 0).await;
        tokio::time::timeout(MAX_WAIT, self.wait_for(Guards::may_start_reclaimed)).await.is_ok()
    }

    /// Waits until the worker may claim a suspect.
    pub(crate) async fn wait_to_claim_suspect(&self) {
        self.wait_for(Guards::may_claim_suspect).await;
    }

    async fn wait_for(&self, condition: fn(&Guards) -> bool) {
        let _ = self.guards.subscribe().wait_for(condition).await;
    }
}

impl IsolationGuard {
    /// Ends the probation of the guard's task if it has run long enough to be trusted.
    pub(crate) fn check_probation(&mut self, now: Instant) {
        let probation = if self.share.suspects > 0 { SUSPECT_PROBATION } else { PROBATION };
        if self.share.on_probation > 0 && self.since + probation <= now {
            self.share.on_probation = 0;
            self.guards.send_modify(|guards| guards.on_probation -= 1);
        }
    }
}

impl Drop for IsolationGuard {
    fn drop(&mut self) {
        self.guards.send_modify(|guards| guards.update(self.share, usize::saturating_sub));
    }
}

#[cfg(all(test, feature = "subscribers"))]
mod tests {
    use dtq_core::types::Lease;

    use super::*;
    use crate::worker::state::leases::OwnedLeases;

    #[test]
    fn a_running_task_keeps_suspects_waiting_until_its_probation_ends() {
        for (is_suspect, probation) in [(false, PROBATION), (true, SUSPECT_PROBATION)] {
            let isolation = Isolation::default();
            let leases = OwnedLeases::default();
            let began = Instant::now();
            let lease =
                Lease { task_id: "default:5-1000-0".parse().unwrap(), attempt: 3, token: String::new(), grant: 0 };
            let share = Guards { on_probation: 1, suspects: is_suspect.into(), ..Guards::default() };
            leases.add(lease, None, isolation.try_guard(share, |_| true));

            leases.take_due(Duration::ZERO, began + probation - Duration::from_secs(1), &Default::default());
            assert!(isolation.try_claim().is_none() && isolation.try_start_message().is_none());
            leases.take_due(Duration::ZERO, Instant::now() + probation, &Default::default());
            assert!(isolation.try_claim().is_some());
            assert_eq!(isolation.owns_suspect(), is_suspect);
        }
    }

    #[test]
    fn a_pending_claim_blocks_other_claims_and_reclaimed_tasks_but_no_message() {
        let isolation = Isolation::default();
        let claim = isolation.try_claim();
        assert!(claim.is_some() && isolation.try_claim().is_none() && !isolation.may_start_reclaimed());
        let message = isolation.try_start_message();
        drop(claim);
        assert!(message.is_some() && isolation.try_claim().is_none() && isolation.try_start_message().is_none());
    }
}
