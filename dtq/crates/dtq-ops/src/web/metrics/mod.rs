//! Metrics for Prometheus. Those of a process and those of the store have no name in common, so that a sum over all
//! processes counts nothing twice.

pub(super) mod fleet;
pub(super) mod process;
mod text;
