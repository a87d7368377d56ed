//! Runs workers, relays and an in-memory SQLite store on simulated time, for the project's own tests.
//!
//! A simulation is one paused Tokio runtime on one thread. Time jumps to the next timer whenever all tasks wait, and
//! the seed decides all randomness, so a run can be repeated exactly. See tests/harness/simulation/README.md.
//!
//! Without the `simulation` feature, `no_simulation.rs` replaces this module.

mod process;
mod scheduler;

use std::cell::Cell;
use std::io;
use std::time::Duration;

use futures_util::future::Either;
pub use process::{Fate, Process};
use scheduler::Scheduler;
use tokio::runtime::Builder;
use tokio::time::Instant;

thread_local! {
    /// When the simulation of this thread began.
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
    /// True if a task of that simulation has panicked. Tokio would only print the message.
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a scenario on simulated time, and then drops all tasks that it has left. The scenario is a process of its own,
/// whose store calls take a millisecond and never fail.
///
/// # Errors
/// Returns an error if a task of a process has panicked, or if the runtime cannot be created.
///
/// # Panics
/// Panics if it is called inside a Tokio runtime.
pub fn run<T>(seed: u64, scenario: impl Future<Output = T>) -> io::Result<T> {
    let _active = Active;
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
    fastrand::seed(seed);
    HAS_PANICKED.set(false);

    let output = runtime.block_on(async {
        BEGAN.set(Some(Instant::now()));
        let process = Process::new(Scheduler::start(), |_| Fate::Reply(Duration::from_millis(1)));
        process.run(scenario).await
    });
    if HAS_PANICKED.get() { Err(io::Error::other("a task of a simulated process panicked")) } else { Ok(output) }
}

/// Ends the simulation of this thread when it is dropped.
struct Active;

impl Drop for Active {
    fn drop(&mut self) {
        BEGAN.set(None);
    }
}

/// Returns true if this thread runs a simulation.
pub fn is_active() -> bool {
    BEGAN.get().is_some()
}

/// Returns the simulated time that has passed, or `None` outside a simulation.
pub(crate) fn elapsed() -> Option<Duration> {
    BEGAN.get().map(|began| began.elapsed())
}

/// Makes a future part of the simulated process that spawns it. Outside a simulation, the future is unchanged.
pub fn in_process<F: Future>(future: F) -> impl Future<Output = F::Output> {
    match Process::current() {
        Some(process) => Either::Left(Box::pin(process.run(future))),
        None => Either::Right(future),
    }
}
