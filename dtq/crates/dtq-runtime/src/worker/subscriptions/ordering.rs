//! Handles messages with the same key one after the other, in the order in which they were read. Messages
//! with different keys run concurrently.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use dtq_core::internal::lock;
use tokio_util::sync::CancellationToken;

/// The last message of each key. Its token fires when the message is done.
#[derive(Debug, Default)]
pub(crate) struct KeyQueues {
    last: Mutex<HashMap<String, CancellationToken>>,
}

/// The position of a message in the order of its key. Dropping it starts the next message.
#[derive(Debug)]
pub(crate) struct Ticket {
    key_queues: Arc<KeyQueues>,
    key: String,
    before: Option<CancellationToken>,
    done: CancellationToken,
}

impl KeyQueues {
    /// Adds a message after all others with its key.
    pub(crate) fn enter(self: &Arc<Self>, key: String) -> Ticket {
        let done = CancellationToken::new();
        let before = lock(&self.last).insert(key.clone(), done.clone());
        Ticket { key_queues: self.clone(), key, before, done }
    }
}

impl Ticket {
    /// Waits until the message before this one is done. A message leaves the order early only when the worker
    /// stops. Then no other message starts.
    pub(crate) async fn wait(&self) {
        if let Some(before) = &self.before {
            before.cancelled().await;
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.done.cancel();
        let mut last = lock(&self.key_queues.last);
        if last.get(&self.key).is_some_and(CancellationToken::is_cancelled) {
            last.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn the_next_message_starts_when_the_one_before_is_done() {
        let key_queues = Arc::new(KeyQueues::default());
        let [first, second, third] = [(); 3].map(|()| key_queues.enter("a".into()));
        let other = key_queues.enter("b".into());
        assert!(first.wait().now_or_never().is_some() && other.wait().now_or_never().is_some());
        assert!(second.wait().now_or_never().is_none());
        drop(first);
        assert!(second.wait().now_or_never().is_some() && third.wait().now_or_never().is_none());
        drop((second, third));
        assert!(!lock(&key_queues.last).contains_key("a"));
    }
}
