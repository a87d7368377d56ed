//! Renewing leases, and reclaiming the tasks of lost workers.

mod lost_workers;
mod reclaim;
mod renew;
mod suspects;
