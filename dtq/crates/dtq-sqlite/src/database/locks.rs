//! Waits for locks of other processes.
//!
//! SQLite calls [`handler`] on the thread that waits. A connection is used by one thread at a time, so the state belongs
//! to the thread. Older versions of `rusqlite` accept only a plain function, and a program may need one of them: see the
//! manifest.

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
/// writer.
pub(crate) fn handler(calls: i32) -> bool {
    CONTENDED.set(true);
    let since = SINCE.get().filter(|_| calls > 0).unwrap_or_else(Instant::now);
    SINCE.set(Some(since));
    let is_patient = since.elapsed() < LIMIT.get();
    if is_patient {
        std::thread::sleep(Duration::from_micros(fastrand::u64(100..1_000)));
    }
    is_patient
}
