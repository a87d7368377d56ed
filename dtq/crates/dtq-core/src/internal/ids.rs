//! Random ids. In a simulation, the seed decides them.

use uuid::Uuid;

use super::simulation;
use crate::types::WorkerId;

/// Returns an id that no other process generates.
pub fn unique_id() -> Uuid {
    if simulation::is_active() { Uuid::from_u128(fastrand::u128(..)) } else { Uuid::new_v4() }
}

impl WorkerId {
    /// Creates the id of a new worker on this host.
    pub fn random() -> Self {
        let host = hostname::get().unwrap_or_default();
        let host = host.to_string_lossy();
        let (number, _) = unique_id().as_u64_pair();
        let separator = if host.trim().is_empty() { "" } else { "-" };
        Self::named(format!("{}{separator}{number:016x}", host.trim()))
    }
}
