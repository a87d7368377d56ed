//! Isolates [suspects](crate::types::Delivery::suspect). A worker claims one only while it holds no reclaimed task, which
//! could be the poison task that both were lost with.
//!
//! The worker cannot claim several suspects and run them one after the other, because a crash costs each claimed task
//! an attempt.

use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::types::Delivery;

/// How long a task that was reclaimed only once keeps suspects waiting. One crash is weak evidence, and the task may run
/// for hours, or wait for one of the suspects.
const PROBATION: Duration = Duration::from_secs(60);

/// How long a suspect keeps other suspects waiting. Without a limit, one that waits for another would never end.
const SUSPECT_PROBATION: Duration = Duration::from_secs(600);

/// Counts the reclaimed tasks that a worker holds, and its pending claim that accepts a suspect.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    guards: watch::Sender<usize>,
}

/// Keeps the worker from claiming a suspect until it is dropped.
#[derive(Debug)]
pub(crate) struct IsolationGuard {
    guards: watch::Sender<usize>,
    expires_at: Option<Instant>,
}

impl Isolation {
    /// Returns the guard of a task, if it was reclaimed.
    pub(crate) fn guard(&self, delivery: &Delivery) -> Option<IsolationGuard> {
        if !delivery.reclaimed {
            return None;
        }
        self.guards.send_modify(|count| *count += 1);
        let probation = if delivery.suspect { SUSPECT_PROBATION } else { PROBATION };
        Some(IsolationGuard { guards: self.guards.clone(), expires_at: Some(Instant::now() + probation) })
    }

    /// Returns the guard of a claim that accepts a suspect, or `None` if there is another guard.
    pub(crate) fn try_exclusive(&self) -> Option<IsolationGuard> {
        let is_first = self.guards.send_if_modified(|count| {
            let is_free = *count == 0;
            *count += usize::from(is_free);
            is_free
        });
        is_first.then(|| IsolationGuard { guards: self.guards.clone(), expires_at: None })
    }

    /// Waits until there is no guard.
    pub(crate) async fn free(&self) {
        let _ = self.guards.subscribe().wait_for(|&count| count == 0).await;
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
        self.guards.send_modify(|count| *count -= 1);
    }
}
