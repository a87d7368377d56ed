//! Handles messages with the same key one after the other, in the order in which they were read. Messages
//! with different keys run concurrently.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use crate::internal::lock;

/// The last message of each key. Its token fires when the message is done.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    last: Mutex<HashMap<String, CancellationToken>>,
}

/// The position of a message in the order of its key. Dropping it starts the next message.
#[derive(Debug)]
pub(crate) struct Turn {
    turns: Arc<Turns>,
    key: String,
    before: Option<CancellationToken>,
    done: CancellationToken,
}

impl Turns {
    /// Adds a message after all others with its key.
    pub(crate) fn enter(self: &Arc<Self>, key: String) -> Turn {
        let done = CancellationToken::new();
        let before = lock(&self.last).insert(key.clone(), done.clone());
        Turn { turns: self.clone(), key, before, done }
    }
}

impl Turn {
    /// Waits until the message before this one is done. A message leaves the order before its turn only when the worker
    /// stops. Then no other message starts.
    pub(crate) async fn wait(&self) {
        if let Some(before) = &self.before {
            before.cancelled().await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.done.cancel();
        let mut last = lock(&self.turns.last);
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
        let turns = Arc::new(Turns::default());
        let [first, second, third] = [(); 3].map(|()| turns.enter("a".into()));
        let other = turns.enter("b".into());
        assert!(first.wait().now_or_never().is_some() && other.wait().now_or_never().is_some());
        assert!(second.wait().now_or_never().is_none());
        drop(first);
        assert!(second.wait().now_or_never().is_some() && third.wait().now_or_never().is_none());
        drop((second, third));
        assert!(!lock(&turns.last).contains_key("a"));
    }
}
