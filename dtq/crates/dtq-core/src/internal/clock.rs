//! The clock of the embedded store. No other file reads the system time.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use tokio::sync::Notify;
use tokio::time::Instant;

use super::simulation;
use crate::types::Timestamp;

/// The system time at which each simulation begins: 2030-01-01T00:00:00Z.
const SIMULATION_START: Timestamp = Timestamp::from_millis(1_893_456_000_000);

/// The clock of the embedded store.
#[derive(Debug, Clone, Default)]
pub enum Clock {
    /// The system clock, or the simulated time in a simulation.
    #[default]
    System,
    /// A clock for tests that changes only when it is advanced.
    Manual(ManualClock),
}

impl Clock {
    /// Returns the current time.
    pub fn now(&self) -> Timestamp {
        match self {
            Self::System => {
                simulation::elapsed().map_or_else(|| SystemTime::now().into(), |time| SIMULATION_START.plus(time))
            }
            Self::Manual(clock) => clock.now(),
        }
    }

    /// Returns a time that a store's clock has surely reached, if it showed `read` at the instant `at`. A manual clock
    /// is that store's own, and does not follow real time.
    pub fn estimate(&self, read: Timestamp, at: Instant) -> Timestamp {
        match self {
            Self::System => read.plus(Duration::from_millis(at.elapsed().as_millis().try_into().unwrap_or(u64::MAX))),
            Self::Manual(clock) => clock.now().max(read),
        }
    }

    /// Returns a future that resolves when a manual clock is set after this call. For the system clock, it never
    /// resolves.
    pub fn next_change(&self) -> impl Future<Output = ()> {
        use futures_util::future::{Either, pending};

        match self {
            Self::System => Either::Left(pending()),
            Self::Manual(clock) => Either::Right(clock.0.was_set.notified()),
        }
    }
}

/// A clock for tests. It starts at the current time and changes only when it is advanced. Clones share the time.
///
/// In a simulation, it also follows the simulated time.
#[derive(Debug, Clone)]
pub struct ManualClock(Arc<ManualState>);

#[derive(Debug, Default)]
struct ManualState {
    /// The time of the clock minus [`ManualClock::base`].
    offset_millis: AtomicI64,
    was_set: Notify,
    /// True if the clock also follows the system time.
    is_running: bool,
}

impl ManualClock {
    /// Creates a clock that shows the current time.
    pub fn new() -> Self {
        Self::starting_at(Clock::System.now())
    }

    /// Creates a clock that shows another time.
    pub fn starting_at(time: Timestamp) -> Self {
        let clock = Self(Arc::default());
        clock.set(time);
        clock
    }

    /// Creates a clock that also follows the system time.
    pub fn running() -> Self {
        Self(Arc::new(ManualState { is_running: true, ..ManualState::default() }))
    }

    /// Returns the part of the time that passes by itself, in milliseconds.
    fn base(&self) -> i64 {
        if self.0.is_running { Clock::System.now().as_millis() } else { simulated_millis() }
    }

    /// Returns the time of this clock.
    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.0.offset_millis.load(Ordering::SeqCst) + self.base())
    }

    /// Moves the clock forward.
    pub fn advance(&self, by: Duration) {
        self.set(self.now().plus(by));
    }

    /// Sets the clock to any time, also an earlier one.
    pub fn set(&self, time: Timestamp) {
        self.0.offset_millis.store(time.as_millis() - self.base(), Ordering::SeqCst);
        self.0.was_set.notify_waiters();
    }
}

impl Default for ManualClock {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns how many milliseconds of simulated time have passed; zero outside a simulation.
fn simulated_millis() -> i64 {
    simulation::elapsed().map_or(0, |time| Timestamp::from_millis(0).plus(time).as_millis())
}
