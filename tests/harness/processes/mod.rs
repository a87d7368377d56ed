//! Processes that tests start, signal and kill.

#[cfg(feature = "standard")]
mod cargo;
#[cfg(feature = "standard")]
mod cli;
#[cfg(feature = "standard")]
mod fixture;
#[cfg(feature = "standard")]
mod program;
mod store_client;

use std::path::PathBuf;
use std::process::{Child, Command};

pub use store_client::{Role, StoreClient};
#[cfg(feature = "standard")]
pub use {
    cargo::{binary, cargo, example},
    cli::{dtq_command, json_lines},
    fixture::ProgramFixture,
    program::{ProcessOutput, Program, run, stdout_of},
};

/// Returns the path of a program in `tests/programs`. Cargo builds these before it runs any test of this package.
pub(crate) fn test_program(name: &str) -> PathBuf {
    crate::folders::profile_dir().join(name)
}

/// Sends a signal, such as `TERM`.
///
/// # Errors
/// When the signal cannot be sent.
pub fn send_signal(child: &Child, name: &str) -> anyhow::Result<()> {
    // The shell has `kill` built in. A minimal system has no program of that name.
    let command = format!("kill -s {name} {}", child.id());
    anyhow::ensure!(Command::new("/bin/sh").args(["-c", &command]).status()?.success(), "{command} failed");
    Ok(())
}

/// Exits when the parent is gone: standard input is a pipe to which nothing is written.
pub fn end_with_parent() {
    std::thread::spawn(|| {
        // Any result means that the parent has exited.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1);
    });
}
