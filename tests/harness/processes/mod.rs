//! Processes that tests start, signal and kill.

#[cfg(feature = "standard")]
mod cargo;
#[cfg(feature = "standard")]
mod cli;
#[cfg(feature = "standard")]
mod desk;
#[cfg(feature = "standard")]
mod program;
mod store_client;

use std::path::PathBuf;
use std::process::{Child, Command};

pub use store_client::{Role, StoreClient};
#[cfg(feature = "standard")]
pub use {
    cargo::{build_binary, build_example, cargo},
    cli::{dtq_command, json_lines},
    desk::Desk,
    program::{Ended, Program, run, stdout_of},
};

/// Returns the path of a program in `tests/programs`. Cargo builds these before it runs any test of this package.
fn test_program(name: &str) -> PathBuf {
    crate::folders::profile_dir().join(name)
}

/// Sends a signal, such as `TERM`.
pub(crate) fn send_signal(child: &Child, name: &str) {
    // The shell has `kill` built in. A minimal system has no program of that name.
    let status = Command::new("/bin/sh").args(["-c", &format!("kill -s {name} {}", child.id())]).status();
    assert!(status.expect("run sh").success(), "kill -s {name} failed");
}
