//! Counts the store calls of this process, for `/metrics`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tokio::time::Instant;

use super::{Result, StoreError};
use crate::internal::lock;
use crate::types::Histogram;

static CALLS: Mutex<BTreeMap<&str, Calls>> = Mutex::new(BTreeMap::new());

/// The calls of one operation.
#[derive(Clone, Default)]
pub struct Calls {
    /// How long they took.
    pub durations: Histogram,
    /// By kind.
    pub errors: BTreeMap<&'static str, u64>,
}

/// Counts a call that has ended, and returns its result.
pub fn counted<T>(operation: &'static str, began: Instant, result: Result<T>) -> Result<T> {
    if cfg!(feature = "web") {
        let time = began.elapsed();
        let mut all = lock(&CALLS);
        let calls = all.entry(operation).or_default();
        calls.durations.record(time);
        if let Err(error) = &result {
            *calls.errors.entry(kind(error)).or_default() += 1;
        }
    }
    result
}

fn kind(error: &StoreError) -> &'static str {
    match error {
        StoreError::Unreachable { .. } => "unreachable",
        StoreError::Timeout { .. } => "timeout",
        StoreError::Refused { .. } => "refused",
        StoreError::Unusable { .. } | StoreError::InvalidKeyRing(_) | StoreError::NoCurrentClient(_) => "unusable",
        StoreError::Rejected { .. }
        | StoreError::Name(_)
        | StoreError::InvalidCursor(_)
        | StoreError::ClockBehind(_) => "rejected",
        StoreError::Corrupt { .. } => "corrupt",
        StoreError::PartiallyApplied(error) => kind(error),
    }
}

/// Returns the calls by operation.
pub fn all() -> BTreeMap<&'static str, Calls> {
    lock(&CALLS).clone()
}
