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

    pub(super) fn unpark(&self, id: &str) {
        lock(&self.until).remove(id);
    }

    /// Returns the entries whose time is over.
    pub(super) fn due(&self, now: Instant) -> Vec<String> {
        lock(&self.until).iter().filter(|(_, until)| **until <= now).map(|(id, _)| id.clone()).collect()
    }
}
