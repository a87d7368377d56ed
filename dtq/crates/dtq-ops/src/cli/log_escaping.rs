//! Escapes what a program logs, so that text from a task can neither forge a line nor control a terminal.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, Write};
use std::panic::PanicHookInfo;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

use super::output::{escape, escape_json};

/// Formats the message and the fields of a text log line as usual, and escapes them.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape(&text))
    }
}

/// Standard error for JSON log lines. The formatter writes each line in one call.
pub(super) struct EscapedJson;

impl Write for EscapedJson {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(escape_json(&String::from_utf8_lossy(line)).as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Replaces the panic hook of the standard library, which prints a message as it is. Call it before the set-up
/// function, which may install a hook of its own.
pub(super) fn escape_panics() {
    std::panic::set_hook(Box::new(print_panic));
}

fn print_panic(info: &PanicHookInfo<'_>) {
    let message = escape(dtq_runtime::handler::panics::message(info.payload()));
    let thread = std::thread::current();
    let location = info.location().map(|location| format!(" at {location}")).unwrap_or_default();
    let mut text = format!("thread '{}' panicked{location}: {message}\n", thread.name().unwrap_or("<unnamed>"));

    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text.push_str(&format!("stack backtrace:\n{backtrace}"));
    }
    // A panic in a panic hook would abort the process.
    let _ = io::stderr().write_all(text.as_bytes());
}
