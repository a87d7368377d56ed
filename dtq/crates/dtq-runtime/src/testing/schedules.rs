//! Schedules in tests.

use std::panic::Location;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::clock::ManualClock;
use dtq_core::internal::lock;
use dtq_core::store::Store;
use dtq_core::types::ScheduleSpec;

use super::TestApp;
use crate::worker::run_due_schedules;

/// The shortest advance of the clock: stores count in milliseconds.
const MIN_ADVANCE: Duration = Duration::from_millis(1);

/// The schedules that follow the test's clock. There are none until the test starts them.
#[derive(Debug, Clone, Default)]
pub(super) struct Schedules {
    /// The declared schedules, or `None` before the start.
    specs: Arc<Mutex<Option<Vec<ScheduleSpec>>>>,
}

impl Schedules {
    pub(super) fn are_started(&self) -> bool {
        lock(&self.specs).is_some()
    }

    /// Advances the clock from one run to the next.
    #[allow(clippy::panic, reason = "a test fails by panicking")]
    pub(super) async fn advance(&self, store: &dyn Store, clock: &ManualClock, by: Duration, caller: &Location<'_>) {
        let Some(specs) = lock(&self.specs).clone() else { return clock.advance(by) };
        let mut remaining = by;
        loop {
            let next = run_due_schedules(store, &specs).await.unwrap_or_else(|error| panic!("{caller}: {error}"));
            if remaining.is_zero() {
                return;
            }
            let advance = next.unwrap_or(remaining).max(MIN_ADVANCE).min(remaining);
            clock.advance(advance);
            remaining -= advance;
        }
    }
}

impl TestApp {
    /// Starts the schedules that the program's tasks declare (`cron`, `every`), and those that the test adds at run
    /// time, before or after this call. From now on [`TestApp::advance`] enqueues a task for each run that it passes,
    /// and [`TestApp::drain`] runs these tasks. Without this call, schedules do nothing in a test.
    ///
    /// ```standalone_crate
    /// use dtq::prelude::*;
    ///
    /// #[dtq::task(cron = "*/5 * * * *")]
    /// async fn sweep() {}
    ///
    /// # async fn test(t: &TestApp) {
    /// t.start_schedules().await;
    /// t.advance("10m").await;
    /// t.drain().await.assert_ran::<sweep>(2);
    /// # }
    /// # tokio::runtime::Runtime::new().unwrap().block_on(test(&TestApp::new()));
    /// ```
    ///
    /// # Panics
    /// Panics when two tasks have the same name.
    #[track_caller]
    #[allow(clippy::panic, reason = "a test fails by panicking")]
    pub fn start_schedules(&self) -> impl Future<Output = ()> + '_ {
        let caller = Location::caller();
        async move {
            let registry = self.app().registry().unwrap_or_else(|error| panic!("{caller}: {error}"));
            *lock(&self.schedules.specs) = Some(registry.schedules());
            self.schedules.advance(&**self.client.store(), &self.clock, Duration::ZERO, caller).await;
        }
    }
}
