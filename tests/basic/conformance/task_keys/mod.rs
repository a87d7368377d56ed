//! Idempotency keys and unique keys.

mod debounce;
mod idempotency;
mod merging;
mod races;
mod scope;
mod successors;
mod unique;
mod unique_conflicts;
