//! Isolates [suspects](dtq_core::types::Delivery::suspect). A worker claims one only while it holds no reclaimed task, which
//! could be the poison task that both were lost with. A suspect message of a subscriber takes a guard, too.
//!
//! The worker cannot claim several suspects and run them one after the other, because a crash costs each claimed task
//! an attempt.

use std::time::Duration;

use dtq_core::types::Delivery;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a task that was reclaimed only once keeps suspects waiting. One crash is weak evidence, and the task may run
/// for hours, or wait for one of the suspects.
const PROBATION: Duration = Duration::from_secs(60);

/// How long a suspect keeps other suspects waiting. Without a limit, one that waits for another would never end.
const SUSPECT_PROBATION: Duration = Duration::from_secs(600);

/// Tracks what keeps a worker from starting a suspect.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    guards: watch::Sender<Guards>,
}

/// The number of guards, by what they protect.
#[derive(Debug, Default, PartialEq, Eq)]
struct Guards {
    /// Reclaimed tasks and suspect messages that the worker holds.
    running: usize,
    /// Pending claims that accept a suspect.
    claims: usize,
}

impl Guards {
    fn count(&mut self, is_claim: bool) -> &mut usize {
        if is_claim { &mut self.claims } else { &mut self.running }
    }
}

/// Keeps the worker from claiming a suspect until it is dropped.
#[derive(Debug)]
pub(crate) struct IsolationGuard {
    guards: watch::Sender<Guards>,
    is_claim: bool,
    expires_at: Option<Instant>,
}

impl Isolation {
    /// Returns the guard of a task, if it was reclaimed.
    pub(crate) fn guard(&self, delivery: &Delivery) -> Option<IsolationGuard> {
        delivery.reclaimed.then(|| self.guard_reclaimed(delivery.suspect))
    }

    fn guard_reclaimed(&self, is_suspect: bool) -> IsolationGuard {
        self.guards.send_modify(|guards| guards.running += 1);
        let expires_at = Some(Instant::now() + if is_suspect { SUSPECT_PROBATION } else { PROBATION });
        IsolationGuard { guards: self.guards.clone(), is_claim: false, expires_at }
    }

    /// Returns the guard of a claim that accepts a suspect, or `None` if there is another guard.
    pub(crate) fn try_claim(&self) -> Option<IsolationGuard> {
        self.try_guard(true)
    }

    /// Returns the guard of a suspect message, or `None` if a reclaimed task or another suspect is running. Pending claims
    /// do not count, because a busy worker always has one.
    #[cfg(feature = "subscribers")]
    pub(crate) fn try_start_message(&self) -> Option<IsolationGuard> {
        self.try_guard(false)
    }

    fn try_guard(&self, is_claim: bool) -> Option<IsolationGuard> {
        let is_granted = self.guards.send_if_modified(|guards| {
            let is_free = guards.running == 0 && !(is_claim && guards.claims > 0);
            *guards.count(is_claim) += usize::from(is_free);
            is_free
        });
        is_granted.then(|| IsolationGuard { guards: self.guards.clone(), is_claim, expires_at: None })
    }

    /// Waits until there is no guard.
    pub(crate) async fn free(&self) {
        let _ = self.guards.subscribe().wait_for(|guards| *guards == Guards::default()).await;
    }
}

impl IsolationGuard {
    /// Returns true if the guard's task has run long enough to be trusted.
    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

impl Drop for IsolationGuard {
    fn drop(&mut self) {
        self.guards.send_modify(|guards| *guards.count(self.is_claim) -= 1);
    }
}

#[cfg(all(test, feature = "subscribers"))]
mod tests {
    use dtq_core::types::Lease;

    use super::*;
    use crate::worker::state::leases::HeldLeases;

    #[test]
    fn a_running_task_keeps_suspects_waiting_until_its_probation_ends() {
        for (is_suspect, probation) in [(false, PROBATION), (true, SUSPECT_PROBATION)] {
            let isolation = Isolation::default();
            let leases = HeldLeases::default();
            let began = Instant::now();
            let lease =
                Lease { task_id: "default:5-1000-0".parse().unwrap(), attempt: 3, token: String::new(), grant: 0 };
            leases.add(lease, None, Some(isolation.guard_reclaimed(is_suspect)));

            leases.take_due(Duration::ZERO, began + probation - Duration::from_secs(1), &Default::default());
            assert!(isolation.try_claim().is_none() && isolation.try_start_message().is_none());
            leases.take_due(Duration::ZERO, Instant::now() + probation, &Default::default());
            assert!(isolation.try_claim().is_some());
        }
    }

    #[test]
    fn a_pending_claim_blocks_other_claims_but_no_message() {
        let isolation = Isolation::default();
        let claim = isolation.try_claim();
        assert!(claim.is_some() && isolation.try_claim().is_none());
        let message = isolation.try_start_message();
        drop(claim);
        assert!(message.is_some() && isolation.try_claim().is_none() && isolation.try_start_message().is_none());
    }
}
