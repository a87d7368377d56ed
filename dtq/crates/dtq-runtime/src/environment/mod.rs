//! What a process takes from its surroundings: its store, its settings, its shutdown signals and its traces.

#[cfg(feature = "cli")]
pub mod config_file;
pub mod connect;
pub(crate) mod linked;
pub mod signals;
pub(crate) mod traces;
pub(crate) mod worker_config;
#[cfg(feature = "cli")]
pub mod worker_settings;

/// Returns an environment variable without the white space around it, such as the carriage return that a file with
/// Windows line ends leaves there.
pub fn variable(name: &str) -> Option<std::ffi::OsString> {
    let value = std::env::var_os(name)?;
    Some(value.to_str().map(|text| text.trim().into()).unwrap_or(value))
}
