//! Renewing leases, and reclaiming the tasks of lost workers.

mod reclaim;
mod renewal_thread;
mod suspects;
