//! Random ids. In a simulation, the seed decides them.

use std::hash::Hasher;

use fnv::FnvHasher;
use uuid::Uuid;

use super::simulation;
use crate::types::WorkerId;

/// Returns an id that no other process generates.
pub fn unique_id() -> Uuid {
    if simulation::is_active() { Uuid::from_u128(fastrand::u128(..)) } else { Uuid::new_v4() }
}

impl WorkerId {
    /// Creates the id of a new worker on this host.
    #[doc(hidden)]
    pub fn random() -> Self {
        worker_id("")
    }
}

/// Creates the id of a new worker on this host: the host name, twelve random digits, and four that are a hash of its
/// version.
///
/// Each attempt records its worker's id. So the version of a failed attempt is still known after its worker has crashed
/// or been rolled back, at no cost to the store.
pub fn worker_id(version: &str) -> WorkerId {
    let host = hostname::get().unwrap_or_default();
    let host = host.to_string_lossy();
    let separator = if host.trim().is_empty() { "" } else { "-" };
    // The first 48 bits of a UUID are all random.
    let number = unique_id().as_u128() >> (u128::BITS - 48);
    WorkerId::named(format!("{}{separator}{number:012x}{}", host.trim(), version_hash(version)))
}

/// Returns the end of a worker's id, which is the [`version_hash`] of its version.
pub fn version_hash_of(worker: &WorkerId) -> &str {
    let id = worker.as_str();
    id.get(id.len().saturating_sub(4)..).unwrap_or_default()
}

/// Returns four hexadecimal digits that stand for a version.
pub fn version_hash(version: &str) -> String {
    let mut hash = FnvHasher::default();
    hash.write(version.as_bytes());
    format!("{:04x}", hash.finish() & 0xffff)
}
