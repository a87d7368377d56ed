//! Counts the store calls of this process, for `/metrics`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::time::Instant;

use super::{Result, StoreError};
use crate::internal::lock;
use crate::types::Histogram;

/// Each thread uses one shard, so that threads rarely wait for each other.
static SHARDS: [Mutex<BTreeMap<&str, Calls>>; 32] = [const { Mutex::new(BTreeMap::new()) }; _];
static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS.len();
}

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
        count(operation, began, result.as_ref().err());
    }
    result
}

fn count(operation: &'static str, began: Instant, error: Option<&StoreError>) {
    let time = began.elapsed();
    let mut shard = lock(SHARD.with(|&shard| &SHARDS[shard]));
    let calls = shard.entry(operation).or_default();
    calls.durations.record(time);
    if let Some(error) = error {
        *calls.errors.entry(kind(error)).or_default() += 1;
    }
}

fn kind(error: &StoreError) -> &'static str {
    match error {
        StoreError::Unreachable { .. } => "unreachable",
        StoreError::Timeout { .. } => "timeout",
        StoreError::Refused { .. } => "refused",
        StoreError::Unusable { .. }
        | StoreError::InvalidKeyRing(_)
        | StoreError::InvalidConfig(_)
        | StoreError::NoCurrentClient(_) => "unusable",
        StoreError::Rejected { .. }
        | StoreError::Name(_)
        | StoreError::InvalidGroup { .. }
        | StoreError::ConflictingLimit(_)
        | StoreError::InvalidCursor(_)
        | StoreError::ClockBehind(_) => "rejected",
        StoreError::Corrupt { .. } => "corrupt",
        StoreError::PartiallyApplied(error) => kind(error),
    }
}

/// Returns the calls by operation.
pub fn all() -> BTreeMap<&'static str, Calls> {
    let mut all = BTreeMap::<_, Calls>::new();
    for shard in &SHARDS {
        for (&operation, calls) in &*lock(shard) {
            let total = all.entry(operation).or_default();
            total.durations.add(&calls.durations);
            for (kind, count) in &calls.errors {
                *total.errors.entry(kind).or_default() += count;
            }
        }
    }
    all
}
