//! Whole programs: processes that tests start, signal and kill.

mod by_hand;
mod crash;
mod enqueue;
mod fencing;
mod groups;
mod metrics;
mod observed;
mod own_main;
mod poison;
mod rolling_deployment;
mod schedule_runs;
mod secrets;
mod settings;
mod signals;
#[cfg(target_os = "linux")]
mod systemd;
mod web;
mod words;

/// The shortest time after which a dead worker's tasks run again.
pub(crate) const SHORT: [&str; 2] = ["--lease", "1500ms"];
