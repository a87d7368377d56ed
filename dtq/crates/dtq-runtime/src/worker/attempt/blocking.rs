//! Detects async functions that block their thread. Their timeout cannot end them, and they delay other tasks.
//!
//! The worker's own thread warns while such a function blocks, because it may never return. A second warning follows
//! when the function yields. Blocking takes real time, so a simulation does not detect it.

use std::fmt::Display;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use dtq_core::internal::{lock, simulation};
use dtq_core::types::Metadata;

use crate::worker::health::outage::format_millis;

/// How long one poll of a handler may take.
const THRESHOLD: Duration = Duration::from_secs(1);

/// The threshold for a poll during which the handler's timeout ends.
const THRESHOLD_AT_TIMEOUT: Duration = Duration::from_millis(10);

/// The name of the function that a thread is polling, and since when.
type CurrentPoll = Mutex<Option<(&'static str, Instant)>>;

/// The threads of this process that have polled a handler. Each has its own lock, so that polls do not contend.
static THREADS: Mutex<Vec<Weak<CurrentPoll>>> = Mutex::new(Vec::new());

thread_local! {
    static CURRENT: Arc<CurrentPoll> = {
        let current = Arc::default();
        let mut threads = lock(&THREADS);
        threads.retain(|thread| thread.strong_count() > 0);
        threads.push(Arc::downgrade(&current));
        current
    };
}

/// The identity of a running handler in log lines.
#[derive(Clone, Copy)]
pub(crate) struct Handler<'a> {
    /// The name of the task or subscriber.
    pub(crate) function: &'static str,
    pub(crate) aliases: &'static [&'static str],
    /// The id of the task or message.
    pub(crate) id: &'a (dyn Display + Sync),
    /// The metadata of the task.
    pub(crate) metadata: &'a Metadata,
}

impl Handler<'_> {
    /// Calls `poll`, and warns if it blocks. `deadline` is the end of the handler's timeout.
    pub(super) fn watch<T>(self, deadline: Option<Instant>, poll: impl FnOnce() -> T) -> T {
        if simulation::is_active() {
            return poll();
        }
        let began = Instant::now();
        set_current(Some((self.function, began)));
        let polled = poll();
        set_current(None);

        let duration = began.elapsed();
        let past_timeout = deadline.is_some_and(|deadline| deadline <= began + duration);
        let threshold = if past_timeout { THRESHOLD_AT_TIMEOUT } else { THRESHOLD };
        if duration >= threshold {
            tracing::warn!(id = %self.id, function = self.function, duration = %format_millis(duration), past_timeout,
                meta = self.metadata.log_field(),
                "async function blocked its thread: make it a plain `fn`, or use `spawn_blocking`");
        }
        polled
    }
}

fn set_current(poll: Option<(&'static str, Instant)>) {
    // A thread that is shutting down is not watched.
    let _ = CURRENT.try_with(|current| *lock(current) = poll);
}

/// Warns once about each poll that has lasted longer than the threshold and has not ended. Returns only in a
/// simulation.
pub(crate) async fn watch_threads() {
    while !simulation::is_active() {
        tokio::time::sleep(THRESHOLD).await;
        for function in take_blocking(THRESHOLD) {
            tracing::warn!(function, "async function is blocking its thread; its timeout cannot interrupt it");
        }
    }
}

/// Returns the functions whose current poll has lasted for `threshold`. Each poll is returned once.
fn take_blocking(threshold: Duration) -> Vec<&'static str> {
    let threads: Vec<_> = lock(&THREADS).iter().filter_map(Weak::upgrade).collect();
    let polls = threads.iter().filter_map(|current| lock(current).take_if(|(_, began)| began.elapsed() >= threshold));
    polls.map(|(function, _)| function).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_thread_finds_a_blocking_function_once() {
        let is_found = || std::thread::spawn(|| take_blocking(Duration::ZERO)).join().unwrap().contains(&"blocks");
        let handler = Handler { function: "blocks", aliases: &[], id: &7, metadata: &Metadata::new() };
        assert_eq!(handler.watch(None, || [is_found(), is_found()]), [true, false]);
        handler.watch(None, || ());
        assert!(!is_found());
    }
}
