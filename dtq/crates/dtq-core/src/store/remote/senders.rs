//! Lets a client repeat an enqueue whose reply was lost, without storing its tasks twice.

use std::sync::Mutex;

use crate::internal::ids::unique_id;
use crate::internal::lock;
use crate::store::{Result, StoreError};

/// Numbers the calls, so that the server detects a repeated one. A sender has at most one call in progress.
#[derive(Debug, Clone)]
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
    /// Makes a call as one of the senders. After an error that sender is dropped, because the server may still receive
    /// its call.
    pub async fn send<T, F: Future<Output = Result<T>>>(&self, call: impl FnOnce(Sender) -> F) -> Result<T> {
        let sender = match lock(&self.0).pop() {
            Some(idle) => Sender { call: idle.call + 1, ..idle },
            None => Sender { name: unique_id().simple().to_string(), call: 1 },
        };
        let reply = call(sender.clone()).await?;
        lock(&self.0).push(sender);
        Ok(reply)
    }
}

/// Repeats a call once on a new connection if its connection broke. The call must be safe to apply twice.
pub async fn repeat_once<T, F: Future<Output = Result<T>>>(mut call: impl FnMut() -> F) -> Result<T> {
    match call().await {
        Err(StoreError::Unreachable { sent: true, .. }) => call().await.map_err(StoreError::after_partial_success),
        reply => reply,
    }
}
