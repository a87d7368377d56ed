//! Recurring tasks.

mod changes;
mod declared;
mod runs;
