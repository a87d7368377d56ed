//! What a process takes from its surroundings: its store, its settings, its shutdown signals and its traces.

#[cfg(feature = "cli")]
pub mod config_file;
pub mod connect;
pub mod signals;
pub(crate) mod traces;
pub(crate) mod worker_config;
#[cfg(feature = "cli")]
pub mod worker_settings;
