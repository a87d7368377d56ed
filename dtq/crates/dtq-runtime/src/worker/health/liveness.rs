//! The liveness of a worker. It is local to the process and decides nothing about tasks, so it uses the process's
//! clock.
//!
//! Every store call has a time limit, so it returns even during an outage. A call that is pending for much longer shows
//! that its loop is no longer polled, or waits for something that never happens. A timer on the runtime of the
//! handlers shows whether that runtime still runs any task.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::lock;
use tokio::time::Instant;

/// How often the worker checks its runtime, and whether it has to log a stall.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a store call can take during an outage, with the default time limits: to connect, load the library and run.
const MAX_CALL_TIME: Duration = Duration::from_secs(20);

/// Reports whether a worker is making progress, for liveness probes that restart the process. It is cheap to clone.
///
/// A worker is *stalled* if one of these conditions lasts longer than the [stall
/// timeout](crate::WorkerConfig::stall_timeout), 2 min by default:
///
/// - Async functions block every thread of its runtime.
/// - Plain functions that outlived their attempts occupy all of its slots.
/// - One of its store calls is overdue.
///
/// An outage of the store is not a stall, because a restart would not help. [`Readiness`](crate::Readiness) reports
/// outages.
#[derive(Debug, Clone)]
pub struct Liveness {
    calls: Arc<Mutex<Calls>>,
    timeout: Duration,
}

#[derive(Debug, Default)]
struct Calls {
    /// What each pending call does, and when it is expected to return.
    pending: HashMap<u64, (&'static str, Instant)>,
    last_id: u64,
}

/// A store call that is pending until this value is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct PendingCall<'a> {
    calls: &'a Mutex<Calls>,
    id: u64,
}

impl Liveness {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { calls: Arc::default(), timeout }
    }

    /// Returns true unless the worker is stalled.
    pub fn is_alive(&self) -> bool {
        self.stalled().is_none()
    }

    /// Returns the activity that is stuck, such as `claim tasks`, or `None` if the worker is not stalled.
    pub fn stalled(&self) -> Option<&'static str> {
        let (operation, due) = *lock(&self.calls).pending.values().min_by_key(|(operation, due)| (*due, *operation))?;
        if due.elapsed() > self.timeout { Some(operation) } else { None }
    }

    /// Records the start of a store call.
    pub(crate) fn call(&self, operation: &'static str) -> PendingCall<'_> {
        self.blocking_call(operation, Duration::ZERO)
    }

    /// Records the start of a store call that blocks for up to `block`.
    pub(crate) fn blocking_call(&self, operation: &'static str, block: Duration) -> PendingCall<'_> {
        self.expect_within(operation, block + MAX_CALL_TIME)
    }

    /// Records that the worker waits for something that should happen within `time`.
    pub(crate) fn expect_within(&self, operation: &'static str, time: Duration) -> PendingCall<'_> {
        let mut calls = lock(&self.calls);
        calls.last_id += 1;
        let id = calls.last_id;
        calls.pending.insert(id, (operation, Instant::now() + time));
        PendingCall { calls: &self.calls, id }
    }

    /// Checks that the calling runtime still runs its tasks. Never returns.
    pub(crate) async fn watch_runtime(&self) {
        let interval = CHECK_INTERVAL.min(self.timeout);
        loop {
            let _pending = self.expect_within("run async tasks", interval);
            tokio::time::sleep(interval).await;
        }
    }

    /// Logs the start and the end of each stall. Never returns.
    pub(crate) async fn log_stalls(self) {
        let mut was_stalled = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL.min(self.timeout)).await;
            let stalled = self.stalled();
            if !was_stalled && let Some(operation) = stalled {
                tracing::error!(operation, timeout = %humantime::format_duration(self.timeout),
                    "worker stalled: restart it, and check for handlers that block or hang");
            } else if was_stalled && stalled.is_none() {
                tracing::info!("worker is no longer stalled");
            }
            was_stalled = stalled.is_some();
        }
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        lock(self.calls).pending.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn pass(liveness: &Liveness, time: Duration) {
        lock(&liveness.calls).pending.values_mut().for_each(|(_, due)| *due -= time);
    }

    #[test]
    fn a_call_is_stalled_from_the_timeout_until_it_returns() {
        let liveness = Liveness::new(MINUTE);
        let _wait = liveness.blocking_call("wait", 10 * MINUTE);
        let claim = liveness.call("claim");
        assert!(liveness.is_alive());

        pass(&liveness, MAX_CALL_TIME + MINUTE + Duration::from_secs(1));
        drop(liveness.call("renew"));
        assert_eq!(liveness.stalled(), Some("claim"), "the progress of other loops does not count");
        drop(claim);
        assert!(liveness.is_alive());
    }
}
