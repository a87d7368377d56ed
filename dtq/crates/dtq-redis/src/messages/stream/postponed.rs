//! Long retry delays of messages.
//!
//! Some subscriptions retry a message by claiming its entry once it has been idle for the time `min_idle`. For a longer
//! delay, the entry is *postponed*: the consumer keeps resetting its idle time until only `min_idle` is left of the
//! delay. This is unrelated to `Transition::Postpone`, which applies to tasks.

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
