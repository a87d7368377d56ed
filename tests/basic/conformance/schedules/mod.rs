//! Recurring tasks.

mod changes;
mod declared;
mod retries;
mod runs;
