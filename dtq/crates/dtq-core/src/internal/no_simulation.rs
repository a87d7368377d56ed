//! Replaces the `simulation` module when its feature is off.

use std::time::Duration;

pub const fn is_active() -> bool {
    false
}

pub(crate) const fn elapsed() -> Option<Duration> {
    None
}

pub const fn in_process<F: Future>(future: F) -> F {
    future
}
