//! The worker's own thread: renews leases, sends heartbeats, and reports progress.

mod heartbeats;
pub(crate) mod renewal;
pub(crate) mod reports;
