//! The messages that are being handled, so that the handler of a lost message can be cancelled.

use std::collections::HashMap;
use std::sync::Mutex;

use tokio_util::sync::CancellationToken;

use crate::internal::lock;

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

    /// Cancels the handler of a message that another consumer has reclaimed. Returns false if no handler is
    /// running, or it was cancelled before.
    pub(crate) fn lost(&self, id: &str) -> bool {
        let token = lock(&self.tokens).get(id).cloned().filter(|token| !token.is_cancelled());
        token.inspect(CancellationToken::cancel).is_some()
    }
}
