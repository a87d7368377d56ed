//! The worker's own thread: renews leases, sends heartbeats, and reports progress.

pub(crate) mod renewal;
pub(crate) mod reports;
