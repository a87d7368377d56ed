//! The command `completions`.

use clap::Args;

use crate::cli::error::CliResult;
use crate::cli::output::Output;

/// Print shell completions. Load them, for example, with: source <(dtq completions bash)
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Completions {
    /// The shell
    shell: clap_complete::Shell,
}

impl Completions {
    /// Prints the completions for a program with this name.
    pub(in crate::cli) fn run(&self, mut command_line: clap::Command, program: &'static str) -> CliResult {
        let mut text = Vec::new();
        clap_complete::generate(self.shell, &mut command_line, program, &mut text);
        Output::standard().write(&String::from_utf8_lossy(&text))
    }
}
