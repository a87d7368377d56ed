//! Asks for confirmation before an action that cannot be undone.

use std::io::{BufRead, IsTerminal, Write};

use super::error::{CliError, CliResult};
use super::output::escape;

/// The option to skip the confirmation.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct Confirmation {
    /// Skip the confirmation, for scripts
    #[arg(long, short = 'y')]
    yes: bool,
}

impl Confirmation {
    /// Describes the action and asks for confirmation at a terminal. Without a terminal, `--yes` is required.
    pub(super) fn ask(&self, what: &str) -> CliResult {
        if self.yes {
            return Ok(());
        }
        let stdin = std::io::stdin();
        if !stdin.is_terminal() {
            return Err(CliError::usage(format!(
                "{}\nNothing was done: there is no terminal to ask for confirmation. Use --yes to skip it",
                escape_lines(what)
            )));
        }
        ask(what, &mut stdin.lock(), &mut std::io::stderr())
    }
}

/// Asks the question. Every answer except yes means no.
fn ask(what: &str, input: &mut dyn BufRead, output: &mut dyn Write) -> CliResult {
    write!(output, "{}\nContinue? [y/N] ", escape_lines(what)).map_err(CliError::failure)?;
    output.flush().map_err(CliError::failure)?;
    let mut answer = String::new();
    input.read_line(&mut answer).map_err(CliError::failure)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::failure("nothing was done")),
    }
}

fn escape_lines(text: &str) -> String {
    text.lines().map(escape).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(answer: &str) -> (CliResult, String) {
        let mut asked = Vec::new();
        let done = ask("This drops 3 tasks of \u{1b}[2J:\n  one", &mut answer.as_bytes(), &mut asked);
        (done, String::from_utf8(asked).unwrap())
    }

    #[test]
    fn only_a_yes_is_a_yes() {
        for yes in ["y\n", "Y\n", " yes \n", "YES"] {
            assert!(answered(yes).0.is_ok(), "{yes:?}");
        }
        for no in ["", "\n", "n\n", "yess\n", "no\n"] {
            let (done, asked) = answered(no);
            assert_eq!(done.unwrap_err().message, "nothing was done", "{no:?}");
            assert_eq!(asked, "This drops 3 tasks of \\u{1b}[2J:\n  one\nContinue? [y/N] ");
        }
    }

    #[test]
    fn a_yes_beforehand_asks_nothing() {
        assert!(Confirmation { yes: true }.ask("anything").is_ok());
    }
}
