//! An entry of a claiming subscription is *postponed* if its retry delay is longer than `min_idle`. The consumer renews
//! it until only `min_idle` is left of the delay.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Instant;

use dtq_core::internal::lock;

/// Entry ids, each with the time until which it is renewed.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    until: Mutex<HashMap<String, Instant>>,
}

impl Postponed {
    pub(super) fn insert(&self, id: &str, until: Instant) {
        lock(&self.until).insert(id.to_owned(), until);
    }

    pub(super) fn remove(&self, id: &str) {
        lock(&self.until).remove(id);
    }

    /// Returns the entries whose time is over.
    pub(super) fn due(&self, now: Instant) -> Vec<String> {
        lock(&self.until).iter().filter(|(_, until)| **until <= now).map(|(id, _)| id.clone()).collect()
    }
}
