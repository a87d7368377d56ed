//! Keeps a process from migrating any store, as a check before a deployment must.

use std::sync::atomic::{AtomicBool, Ordering};

/// What a process says of a store that it may not migrate.
pub const OUTDATED: &str = "the store is older than this program: use the version that your workers run, or upgrade \
                            it, or a copy of it, with `store migrate`";

static ARE_FORBIDDEN: AtomicBool = AtomicBool::new(false);

/// Makes each later call fail if its store has an earlier format, whichever client it uses.
pub fn forbid() {
    ARE_FORBIDDEN.store(true, Ordering::Relaxed);
}

/// Returns true after [`forbid`].
pub fn are_forbidden() -> bool {
    ARE_FORBIDDEN.load(Ordering::Relaxed)
}
