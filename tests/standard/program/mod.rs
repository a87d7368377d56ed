//! Whole programs: processes that tests start, signal and kill.

mod config;
mod crashes;
mod enqueue;
mod groups;
mod leases;
mod logging;
mod metrics;
mod own_main;
mod registration;
mod rolling_deployment;
mod schedules;
mod secrets;
mod settings;
mod shutdown;
mod snapshot;
mod startup;
mod suspects;
#[cfg(target_os = "linux")]
mod systemd;
mod until_idle;
mod web;

/// The shortest time after which a dead worker's tasks run again.
pub(crate) const SHORT: [&str; 2] = ["--lease", "1500ms"];
