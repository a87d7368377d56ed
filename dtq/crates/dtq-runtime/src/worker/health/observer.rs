//! Watches the store calls of a loop that fetches work. Readiness and liveness read what it records.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dtq_core::store::Result;
use tokio::time::Instant;

use super::liveness::Liveness;
use super::readiness::LoopMonitor;

#[derive(Debug)]
pub(crate) struct CallObserver {
    monitor: LoopMonitor,
    liveness: Liveness,
    is_failing: AtomicBool,
}

impl CallObserver {
    /// Creates the observer of a new loop, which is not ready before its first successful call.
    pub(crate) fn new(monitor: &LoopMonitor, liveness: &Liveness) -> Self {
        Self { monitor: monitor.for_another_loop(), liveness: liveness.clone(), is_failing: AtomicBool::new(false) }
    }

    /// Awaits a store call. `operation` names it if the worker stalls.
    pub(crate) async fn observe<T>(&self, operation: &'static str, call: impl Future<Output = Result<T>>) -> Result<T> {
        self.observe_blocking(operation, Duration::ZERO, call).await
    }

    /// Awaits a store call that is meant to block for up to `block`. Only the time after that counts as a delay.
    pub(crate) async fn observe_blocking<T>(
        &self,
        operation: &'static str,
        block: Duration,
        call: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.monitor.call_started(Instant::now() + block);
        let _pending = self.liveness.blocking_call(operation, block);
        let result = call.await;
        self.is_failing.store(result.is_err(), Ordering::Relaxed);
        if result.is_ok() {
            self.monitor.call_succeeded();
        }
        result
    }

    /// Returns true if the latest call failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }
}
