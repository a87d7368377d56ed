//! Keeps a poison task, which crashes its worker, from using up the attempts of other tasks.
//!
//! A crash costs every claimed task an attempt, and does not show which of them caused it. So a worker runs one
//! [suspect](Delivery::suspect) at a time, whether that is a task or a subscriber's message. It also claims them one at
//! a time, because a claimed task loses its attempt even if it has not started.

use std::time::Duration;

use dtq_core::types::Delivery;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a suspect keeps the others waiting. The wait is limited, because a suspect may run for hours, or wait for
/// another one.
pub(crate) const PROBATION: Duration = Duration::from_secs(600);

/// Tracks whether a worker may claim and start a suspect.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// True while a claim that accepts a suspect is pending.
    is_claiming: watch::Sender<bool>,
    /// True while a suspect keeps the others waiting.
    is_running: watch::Sender<bool>,
}

/// Keeps a flag of [`Isolation`] set until it is dropped.
#[derive(Debug)]
pub(crate) struct IsolationGuard {
    flag: watch::Sender<bool>,
    expires_at: Option<Instant>,
}

impl Isolation {
    /// Returns the guard of a claim that accepts a suspect, or `None` if the worker may not claim one.
    pub(crate) fn try_claim(&self) -> Option<IsolationGuard> {
        if *self.is_running.borrow() { None } else { IsolationGuard::try_set(&self.is_claiming) }
    }

    /// Returns the guard of a suspect, or `None` if another one is running. Pending claims do not count, because a busy
    /// worker always has one.
    pub(crate) fn try_start(&self) -> Option<IsolationGuard> {
        IsolationGuard::try_set(&self.is_running)
    }

    /// Like [`Self::try_start`], for a task. Its guard expires after [`PROBATION`], unless one more crash would fail
    /// the task permanently.
    pub(crate) fn try_start_task(&self, suspect: &Delivery) -> Option<IsolationGuard> {
        let Delivery { policy, lease, crashes, .. } = suspect;
        let mut guard = self.try_start()?;
        if !policy.is_last_attempt(lease.attempt) && crashes.saturating_add(1) < policy.max_crashes {
            guard.expires_at = Some(Instant::now() + PROBATION);
        }
        Some(guard)
    }

    /// Waits until the worker may claim a suspect.
    pub(crate) async fn wait_to_claim_suspect(&self) {
        for flag in [&self.is_running, &self.is_claiming] {
            let _ = flag.subscribe().wait_for(|is_set| !is_set).await;
        }
    }
}

impl IsolationGuard {
    fn try_set(flag: &watch::Sender<bool>) -> Option<Self> {
        let was_set = flag.send_replace(true);
        if was_set { None } else { Some(Self { flag: flag.clone(), expires_at: None }) }
    }

    /// Returns true if the guard's task has run long enough to be trusted.
    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.expires_at.is_some_and(|expires_at| expires_at <= now)
    }
}

impl Drop for IsolationGuard {
    fn drop(&mut self) {
        self.flag.send_replace(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_claim_blocks_other_claims_but_no_message() {
        let isolation = Isolation::default();
        let claim = isolation.try_claim();
        assert!(claim.is_some() && isolation.try_claim().is_none());
        let message = isolation.try_start();
        drop(claim);
        assert!(message.is_some() && isolation.try_claim().is_none() && isolation.try_start().is_none());
    }
}
