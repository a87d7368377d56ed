//! The readiness of a worker. It is local to the process and decides nothing about tasks, so it uses the
//! process's clock.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// Reports whether a worker can claim tasks from its store, for probes and load balancers. Cheap to clone.
///
/// The worker is ready after its first successful claim, even if there was no task. It is not ready:
///
/// - if no store call succeeded for longer than
///   [`WorkerConfig::ready_threshold`](crate::WorkerConfig::ready_threshold), until the next successful call.
/// - if hanging functions used all slots for that time. A function hangs if it still runs after its attempt
///   ended.
/// - once its shutdown has begun.
///
/// A worker that claims nothing because all its slots are in use keeps its readiness.
#[derive(Debug, Clone)]
pub struct Readiness {
    status: watch::Receiver<WorkerStatus>,
    threshold: Duration,
    /// The last value that `changed` returned.
    last: bool,
}

/// The status of everything that must work for the worker to be ready: each claim loop, each subscriber's reader, and
/// `Slots::watch`.
#[derive(Debug, Clone, Default)]
struct WorkerStatus {
    loops: Vec<LoopStatus>,
    stopped: bool,
}

/// The status of one loop.
#[derive(Debug, Clone, Copy, Default)]
struct LoopStatus {
    /// True after the first successful call.
    begun: bool,
    /// When the first call after the last successful one was due to return.
    trying_since: Option<Instant>,
}

impl Readiness {
    /// Returns true if the worker is ready.
    pub fn is_ready(&self) -> bool {
        self.status.borrow().is_ready(self.threshold)
    }

    /// Waits until the readiness changes, and returns the new value. Returns `None` after the worker has
    /// stopped.
    ///
    /// A new handle starts with "not ready". A clone starts with the last value of the original.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The next call compares against the last value that was returned.
    pub async fn changed(&mut self) -> Option<bool> {
        loop {
            let status = self.status.borrow_and_update().clone();
            let ready = status.is_ready(self.threshold);
            if ready != self.last {
                self.last = ready;
                return Some(ready);
            }
            if status.stopped {
                return None;
            }
            // Started calls do not wake this loop. A call that starts now ends the readiness after the
            // threshold at the earliest.
            let latest = Instant::now() + self.threshold;
            let next_check = if ready { status.ready_until(self.threshold).unwrap_or(latest) } else { latest };
            // An error means that the sender is gone. It has set `stopped` before.
            let _ = tokio::time::timeout_at(next_check, self.status.changed()).await;
        }
    }

    /// Logs each change until the worker stops.
    pub(crate) async fn log_changes(mut self) {
        while let Some(ready) = self.changed().await {
            if ready {
                tracing::info!("ready: the worker can reach its store");
            } else if !self.status.borrow().stopped {
                let threshold = humantime::format_duration(self.threshold);
                tracing::warn!(%threshold, "not ready: store calls are failing, or handlers are blocking or hanging");
            }
        }
    }
}

impl WorkerStatus {
    fn is_ready(&self, threshold: Duration) -> bool {
        let expired = self.ready_until(threshold).is_some_and(|end| end <= Instant::now());
        self.loops.iter().all(|one| one.begun) && !self.stopped && !expired
    }

    /// Returns when the readiness ends if no call succeeds before.
    fn ready_until(&self, threshold: Duration) -> Option<Instant> {
        self.loops.iter().filter_map(|one| Some(one.trying_since? + threshold)).min()
    }
}

/// Records the store calls of one loop. Dropping it marks the worker as stopped. It only wakes waiting
/// handles if the readiness changes, because a busy worker calls the store thousands of times a second.
#[derive(Debug)]
pub(crate) struct LoopMonitor {
    status: watch::Sender<WorkerStatus>,
    /// The index of the loop.
    index: usize,
    threshold: Duration,
}

impl LoopMonitor {
    pub(crate) fn new(threshold: Duration) -> Self {
        Self {
            status: watch::Sender::new(WorkerStatus { loops: vec![LoopStatus::default()], stopped: false }),
            index: 0,
            threshold,
        }
    }

    /// Creates the monitor of another loop. The worker is ready if all of its loops are.
    pub(crate) fn for_another_loop(&self) -> Self {
        let mut index = 0;
        self.status.send_modify(|status| {
            index = status.loops.len();
            status.loops.push(LoopStatus::default());
        });
        Self { status: self.status.clone(), index, threshold: self.threshold }
    }

    pub(crate) fn readiness(&self) -> Readiness {
        Readiness { status: self.status.subscribe(), threshold: self.threshold, last: false }
    }

    /// Records the start of a store call that should return by `due`.
    pub(crate) fn call_started(&self, due: Instant) {
        self.status.send_if_modified(|status| {
            status.loops[self.index].trying_since.get_or_insert(due);
            // Wakes no handle. `Readiness::changed` has a timer for this case.
            false
        });
    }

    /// Records a successful store call.
    pub(crate) fn call_succeeded(&self) {
        self.status.send_if_modified(|status| {
            let was_ready = status.is_ready(self.threshold);
            status.loops[self.index] = LoopStatus { begun: true, trying_since: None };
            !was_ready && status.is_ready(self.threshold)
        });
    }
}

impl Drop for LoopMonitor {
    fn drop(&mut self) {
        self.status.send_modify(|status| status.stopped = true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLD: Duration = Duration::from_secs(10);

    /// A loop whose first call succeeded, and whose next call has run for `elapsed`.
    fn trying_for(elapsed: Duration) -> (LoopMonitor, Readiness) {
        let monitor = LoopMonitor::new(THRESHOLD);
        monitor.call_succeeded();
        monitor.call_started(Instant::now().checked_sub(elapsed).unwrap());
        let readiness = monitor.readiness();
        (monitor, readiness)
    }

    #[tokio::test]
    async fn it_is_ready_from_the_first_successful_call_until_the_stop() {
        let monitor = LoopMonitor::new(THRESHOLD);
        let mut readiness = monitor.readiness();
        monitor.call_started(Instant::now());
        assert!(!readiness.is_ready());
        monitor.call_succeeded();
        assert!(readiness.is_ready());
        assert_eq!(readiness.changed().await, Some(true));
        drop(monitor);
        assert!(!readiness.is_ready());
        assert_eq!(readiness.changed().await, Some(false));
        assert_eq!(readiness.changed().await, None);
    }

    #[tokio::test]
    async fn it_is_not_ready_after_the_threshold_until_the_next_successful_call() {
        let (monitor, readiness) = trying_for(Duration::from_secs(9));
        assert!(readiness.is_ready());
        drop(monitor);
        let (monitor, mut readiness) = trying_for(Duration::from_secs(11));
        assert!(!readiness.is_ready());
        // Further calls do not restart the period.
        monitor.call_started(Instant::now());
        assert!(!readiness.is_ready());
        monitor.call_succeeded();
        assert_eq!(readiness.changed().await, Some(true));
    }

    #[tokio::test]
    async fn a_waiting_handle_notices_the_threshold() {
        let (_monitor, mut readiness) = trying_for(THRESHOLD - Duration::from_millis(50));
        assert_eq!(readiness.changed().await, Some(true));
        assert_eq!(readiness.changed().await, Some(false));
    }

    #[tokio::test]
    async fn calls_that_do_not_change_the_readiness_do_not_wake_a_handle() {
        let monitor = LoopMonitor::new(Duration::from_millis(50));
        monitor.call_succeeded();
        let mut readiness = monitor.readiness();
        assert_eq!(readiness.changed().await, Some(true));
        for _ in 0..3 {
            monitor.call_started(Instant::now());
            assert!(!readiness.status.has_changed().unwrap());
            monitor.call_succeeded();
            assert!(!readiness.status.has_changed().unwrap());
        }
        let waits = tokio::spawn(async move { readiness.changed().await });
        tokio::task::yield_now().await;
        monitor.call_started(Instant::now());
        assert_eq!(waits.await.unwrap(), Some(false));
    }

    #[tokio::test]
    async fn a_worker_is_ready_when_all_of_its_loops_are() {
        let tasks = LoopMonitor::new(THRESHOLD);
        let messages = tasks.for_another_loop();
        let readiness = tasks.readiness();
        tasks.call_succeeded();
        assert!(!readiness.is_ready());
        messages.call_succeeded();
        assert!(readiness.is_ready());
        messages.call_started(Instant::now().checked_sub(THRESHOLD * 2).unwrap());
        tasks.call_succeeded();
        assert!(!readiness.is_ready(), "another loop may use another server");
    }
}
