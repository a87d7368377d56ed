//! Runs dtq's commands, each in its own process.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};

pub(super) struct CommandLine<'a> {
    pub(super) url: &'a str,
}

impl CommandLine<'_> {
    /// Returns the standard output of a command that succeeds.
    pub(super) async fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(std::env::current_exe()?.with_file_name("commands"));
        command.args(arguments).args(["--url", self.url]).stdin(Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        ensure!(output.status.success(), "`{}` failed: {}", arguments[0], String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }
}
