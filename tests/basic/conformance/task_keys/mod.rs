//! Idempotency keys and unique keys.

mod debounce;
mod idempotency;
pub(crate) mod merging;
mod races;
pub(crate) mod scope;
pub(crate) mod successors;
mod unique;
mod unique_conflicts;
