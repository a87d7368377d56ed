//! The output of commands: text for a terminal, or JSON for programs.

mod escape;
mod table;

use std::io::{ErrorKind, IsTerminal, Write};

pub(super) use escape::{escape, escape_json};
use serde::Serialize;
pub(super) use table::{Cell, Style, Table, name_cell, number_cell, text_cell};

use super::error::{CliError, CliResult};
pub(super) use crate::text::times::{ago, instant, relative, span};

/// Standard output. Each write is flushed at once, because a program may read the output while it is written.
pub(super) struct Output {
    sink: Box<dyn Write>,
    terminal: bool,
    /// The width of the terminal in columns, if it is known.
    width: Option<u16>,
    colours: bool,
}

impl Output {
    /// Creates an output that is not a terminal.
    #[cfg(feature = "simulation")]
    pub(super) fn plain(sink: impl Write + 'static) -> Self {
        Self { sink: Box::new(sink), terminal: false, width: None, colours: false }
    }

    /// Creates the output for standard output.
    pub(super) fn standard() -> Self {
        let terminal = std::io::stdout().is_terminal();
        let width = if terminal { terminal_size::terminal_size().map(|(width, _)| width.0) } else { None };
        let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let plain = is_set("NO_COLOR") || std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Self { sink: Box::new(std::io::stdout()), width, colours: terminal && !plain, terminal }
    }

    /// Returns true when the output is a terminal.
    pub(super) fn is_terminal(&self) -> bool {
        self.terminal
    }

    /// Prints one line of text, with control characters escaped.
    pub(super) fn line(&mut self, text: &str) -> CliResult {
        self.write(&format!("{}\n", escape(text)))
    }

    /// Prints a table. If the table is empty, prints `if_empty` to standard error instead.
    pub(super) fn table(&mut self, table: &Table, if_empty: &str) -> CliResult {
        if table.is_empty() {
            note(if_empty);
        } else {
            self.write(&table.render(self.width, self.colours))?;
        }
        Ok(())
    }

    /// Prints names and values, one pair per line.
    pub(super) fn key_values(&mut self, rows: &[(&str, Cell)]) -> CliResult {
        self.write(&table::render_key_values(rows, self.colours))
    }

    /// Prints one JSON object on one line.
    pub(super) fn json(&mut self, value: &impl Serialize) -> CliResult {
        let text = serde_json::to_string(value).map_err(CliError::failure)?;
        self.write(&format!("{}\n", escape_json(&text)))
    }

    /// Prints text unchanged.
    pub(super) fn write(&mut self, text: &str) -> CliResult {
        match self.sink.write_all(text.as_bytes()).and_then(|()| self.sink.flush()) {
            // The reader closed the pipe, as `head` does. This is not an error, but the command ends.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(CliError::silent(0)),
            Err(error) => Err(CliError::failure(format!("the output cannot be written: {error}"))),
            Ok(()) => Ok(()),
        }
    }
}

/// Prints a message to standard error.
#[allow(clippy::print_stderr, reason = "commands print without logging")]
pub(super) fn note(text: &str) {
    eprintln!("{}", escape(text));
}
