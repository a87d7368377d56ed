//! The messages that are being handled, so that the handler of a lost message can be cancelled.

use std::collections::HashMap;
use std::sync::Mutex;

use dtq_core::internal::lock;
use tokio_util::sync::CancellationToken;

/// Cancellation tokens by entry id.
#[derive(Debug, Default)]
pub(crate) struct InProgress {
    tokens: Mutex<HashMap<String, CancellationToken>>,
}

impl InProgress {
    pub(crate) fn begin(&self, id: Option<&str>, token: &CancellationToken) {
        if let Some(id) = id {
            lock(&self.tokens).insert(id.to_owned(), token.clone());
        }
    }

    pub(crate) fn end(&self, id: Option<&str>) {
        if let Some(id) = id {
            lock(&self.tokens).remove(id);
        }
    }

    /// Cancels the handlers of messages that another consumer has reclaimed. Returns those that were not cancelled
    /// before.
    pub(crate) fn lost(&self, mut ids: Vec<String>) -> Vec<String> {
        // The lock keeps a cancelled handler from ending, which would start the next lost message with its key.
        let tokens = lock(&self.tokens);
        ids.retain(|id| tokens.get(id).is_some_and(|token| !token.is_cancelled()));
        ids.iter().filter_map(|id| tokens.get(id)).for_each(CancellationToken::cancel);
        ids
    }
}
