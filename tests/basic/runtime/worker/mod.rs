//! Workers within the test's process, on each kind of store or on simulated time.

mod attempt;
mod claim;
mod health;
mod leases;
mod lifecycle;
mod pruning;
mod shutdown;
