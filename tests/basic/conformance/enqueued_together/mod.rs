//! Tasks that were enqueued in one call are still independent.

mod limits;
mod neighbours;
mod partial_claims;
