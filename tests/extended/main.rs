//! The extended tier: topologies, packaging, and checks by external tools. `./test.sh extended` installs the tools.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod browser;
mod deploy;
mod fan_out;
mod full_disk;
mod installed;
mod instructions;
mod many_schedules;
mod many_watchers;
mod outbox;
mod packaging;
mod python_producer;
mod schemathesis;
mod topologies;
mod upgrades;
