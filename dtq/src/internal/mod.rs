//! Helpers that do not depend on clients or workers.

pub(crate) mod backoff;
pub(crate) mod canonical;
pub mod clock;
pub(crate) mod codec;
#[cfg(feature = "cli")]
pub(crate) mod config_file;
pub(crate) mod counts;
pub(crate) mod decode_errors;
pub(crate) mod failpoint;
pub(crate) mod ids;
#[cfg(feature = "web")]
pub(crate) mod labels;
pub(crate) mod lossy_values;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) mod phrases;
pub(crate) mod signals;
#[cfg(feature = "simulation")]
pub mod simulation;
#[cfg(not(feature = "simulation"))]
#[path = "no_simulation.rs"]
pub(crate) mod simulation;
pub(crate) mod suggest;
pub(crate) mod times;
#[cfg_attr(not(feature = "otel"), path = "no_traces.rs")]
pub(crate) mod traces;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::FutureExt;

/// Locks a mutex. Ignores poisoning, because no code panics in the middle of a change.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Polls a future, and stores it in `slot` while it is pending. Builders use this to start their request at the first poll.
pub(crate) fn poll_or_keep<F: Future + Unpin>(
    mut future: F,
    slot: &mut Option<F>,
    cx: &mut Context<'_>,
) -> Poll<F::Output> {
    let polled = future.poll_unpin(cx);
    if polled.is_pending() {
        *slot = Some(future);
    }
    polled
}
