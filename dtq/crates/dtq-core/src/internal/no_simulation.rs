//! Replaces the `simulation` module when its feature is off.

use std::time::Duration;

/// Returns false.
pub const fn is_active() -> bool {
    false
}

pub(crate) const fn elapsed() -> Option<Duration> {
    None
}

/// Returns the future unchanged.
pub const fn in_process<F: Future>(future: F) -> F {
    future
}
