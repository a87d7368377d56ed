//! Waits for locks of other processes.
//!
//! SQLite calls [`handler`] on the thread that waits. A connection is used by one thread at a time, so the state
//! belongs to the thread. Older versions of `rusqlite` accept only a plain function, and a program may need one of
//! them: see the workspace's `Cargo.toml`.

use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    static LIMIT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
    static CONTENDED: Cell<bool> = const { Cell::new(false) };
}

/// Sets the maximum wait of this thread.
pub(crate) fn wait_up_to(limit: Duration) {
    LIMIT.set(limit);
}

/// Returns true if another process held a lock since the last call on this thread.
pub(crate) fn were_contended() -> bool {
    CONTENDED.take()
}

/// Retries at short, random intervals. SQLite's own handler sleeps up to 100 ms and rarely gets the lock from a busy
/// writer. Returns false to give up.
pub(crate) fn handler(earlier_calls: i32) -> bool {
    CONTENDED.set(true);
    let since = match SINCE.get() {
        Some(since) if earlier_calls > 0 => since,
        _ => Instant::now(),
    };
    SINCE.set(Some(since));
    if since.elapsed() >= LIMIT.get() {
        return false;
    }
    std::thread::sleep(Duration::from_micros(fastrand::u64(100..1_000)));
    true
}
