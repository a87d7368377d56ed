//! Fail points: named places in the code where a test can stop this process, inspect its store, and kill it. Without
//! the `failpoints` feature they do nothing.
//!
//! `DTQ_FAIL_POINT=<point>[:<n>][=lose]` activates one point for the n-th time that it is reached; the default is the
//! first time. The thread that reaches it writes `dtq: fail point <point>` to standard error and then blocks forever.
//! Other threads keep running, including lease renewal. With `=lose` the thread continues as if the connection had
//! failed before the reply arrived.
//!
//! - `enqueue.before`: before a client sends tasks.
//! - `claim.before`: before a worker claims tasks.
//! - `reclaim.applied`: after a claim that may reclaim tasks, before the worker receives the reply.
//! - `run_schedules.before`: before a worker enqueues the tasks of a schedule.
//! - `settle.before`: after the handler, before the attempt is settled.
//! - `outbox.delivered`: after the store accepted rows of an outbox, before the relay records that.
//! - `outbox.deleted`: after a relay deleted rows, before it releases their receipts.
//! - `message.before`: after a subscriber's handler, before its message is settled (only on Redis).
//! - `message.between`: after a message's copy or dead letter is written, before the message is acknowledged (only on
//!   Redis).
//! - `enqueue.uncommitted`, `claim.uncommitted`, `settle.uncommitted`: after all writes, before `COMMIT` (only on
//!   SQLite).
//! - `enqueue.applied`, `claim.applied`, `settle.applied`: after the store applied the operation, before the caller
//!   receives the reply (`=lose` only on Redis).
//!
//! Points like those in the last two items exist for every other store operation, such as `renew` and `cancel`.

use std::io::Write;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// True when fail points are compiled in.
pub const ENABLED: bool = cfg!(feature = "failpoints");

/// The fail point that `DTQ_FAIL_POINT` activates.
struct Armed {
    name: String,
    /// How often the point must still be reached before it acts, including the time when it acts.
    visits_left: AtomicU32,
    /// True for `=lose`: the reply is dropped, and the thread does not block.
    loses: bool,
}

static ARMED: LazyLock<Option<Armed>> = LazyLock::new(|| Armed::read(&std::env::var("DTQ_FAIL_POINT").ok()?));

impl Armed {
    fn read(text: &str) -> Option<Self> {
        let (place, loses) = text.strip_suffix("=lose").map_or((text, false), |place| (place, true));
        let (name, visits) = place.split_once(':').unwrap_or((place, "1"));
        Some(Self { name: name.to_owned(), visits_left: AtomicU32::new(visits.parse().ok()?), loses })
    }

    /// Counts a visit if this is the armed point. Returns true for the one visit at which the point acts.
    fn visit(&self, operation: &str, moment: &str) -> bool {
        self.name.split_once('.') == Some((operation, moment)) && self.visits_left.fetch_sub(1, Ordering::AcqRel) == 1
    }
}

/// Marks the fail point `<operation>.<moment>`. Returns true when the caller must drop the reply in flight.
pub fn reach(operation: &str, moment: &str) -> bool {
    if !ENABLED {
        return false;
    }
    let Some(armed) = ARMED.as_ref() else { return false };
    if !armed.visit(operation, moment) {
        return false;
    }
    // Standard error may be closed. The fail point acts anyway.
    let _ = writeln!(std::io::stderr(), "dtq: fail point {}", armed.name);
    if armed.loses {
        return true;
    }
    loop {
        std::thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_acts_once_at_the_nth_time() {
        let armed = Armed::read("settle.applied:3=lose").unwrap();
        assert!(armed.loses && !armed.visit("settle", "before") && !armed.visit("claim", "applied"));
        let acts: Vec<_> = (0..5).map(|_| armed.visit("settle", "applied")).collect();
        assert_eq!(acts, [false, false, true, false, false]);
    }

    #[test]
    fn without_a_number_it_acts_the_first_time_and_freezes() {
        let armed = Armed::read("claim.before").unwrap();
        assert!(!armed.loses && armed.visit("claim", "before"));
        assert!(Armed::read("claim.before:often").is_none());
    }
}
