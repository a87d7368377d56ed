//! Entries of a claiming subscription whose delay is longer than `min_idle`. They are renewed for the rest of the
//! delay.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Instant;

use dtq_core::internal::lock;

/// Entry ids, each with the time until which it is renewed.
#[derive(Debug, Default)]
pub(super) struct Parked {
    until: Mutex<HashMap<String, Instant>>,
}

impl Parked {
    pub(super) fn park(&self, id: &str, until: Instant) {
        lock(&self.until).insert(id.to_owned(), until);
    }

    /// Removes and returns the entries whose time is over.
    pub(super) fn take_due(&self, now: Instant) -> Vec<String> {
        lock(&self.until).extract_if(|_, until| *until <= now).map(|(id, _)| id).collect()
    }
}
