//! Isolates [suspects](crate::types::Delivery::suspect). A worker claims one only while it holds no reclaimed task, which
//! could be the poison task that both were lost with.
//!
//! The worker cannot claim several suspects and run them one after the other, because a crash costs each claimed task
//! an attempt.

use tokio::sync::watch;

/// Counts the reclaimed tasks that a worker holds, and its pending claim that accepts a suspect.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    guards: watch::Sender<usize>,
}

/// Keeps the worker from claiming a suspect until it is dropped.
#[derive(Debug)]
pub(crate) struct IsolationGuard {
    guards: watch::Sender<usize>,
}

impl Isolation {
    /// Returns the guard of a reclaimed task.
    pub(crate) fn guard(&self) -> IsolationGuard {
        self.guards.send_modify(|count| *count += 1);
        IsolationGuard { guards: self.guards.clone() }
    }

    /// Returns the guard of a claim that accepts a suspect, or `None` if there is another guard.
    pub(crate) fn try_exclusive(&self) -> Option<IsolationGuard> {
        let is_first = self.guards.send_if_modified(|count| {
            let is_free = *count == 0;
            *count += usize::from(is_free);
            is_free
        });
        is_first.then(|| IsolationGuard { guards: self.guards.clone() })
    }

    /// Waits until there is no guard.
    pub(crate) async fn free(&self) {
        let _ = self.guards.subscribe().wait_for(|&count| count == 0).await;
    }
}

impl Drop for IsolationGuard {
    fn drop(&mut self) {
        self.guards.send_modify(|count| *count -= 1);
    }
}
