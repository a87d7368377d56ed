//! Lets a client repeat an enqueue whose reply was lost, without storing its tasks twice.

use std::sync::Mutex;

use crate::internal::ids::unique_id;
use crate::internal::lock;
use crate::store::{Result, StoreError};

/// Numbers the calls, so that the server detects a repeated one. A sender has at most one call in progress.
#[derive(Debug)]
pub struct Sender {
    /// A name that no other sender has.
    pub name: String,
    /// The number of its current call.
    pub call: u64,
}

/// Senders without a call in progress.
#[derive(Debug, Default)]
pub struct Senders(Mutex<Vec<Sender>>);

impl Senders {
    /// Returns a sender for the next call.
    pub fn take(&self) -> Sender {
        match lock(&self.0).pop() {
            Some(idle) => Sender { call: idle.call + 1, ..idle },
            None => Sender { name: unique_id().simple().to_string(), call: 1 },
        }
    }

    /// Lets a later call use a sender. Not after an error, because the server may still receive its call.
    pub fn release(&self, sender: Sender) {
        lock(&self.0).push(sender);
    }
}

/// Repeats a call once on a new connection if its connection broke. The call must be safe to apply twice.
pub async fn repeat_once<T, F: Future<Output = Result<T>>>(mut call: impl FnMut() -> F) -> Result<T> {
    match call().await {
        Err(StoreError::Unreachable { sent: true, .. }) => call().await.map_err(StoreError::after_partial_success),
        reply => reply,
    }
}
