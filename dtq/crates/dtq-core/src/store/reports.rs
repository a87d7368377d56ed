//! The progress and the log of a task, as stores keep them.
//!
//! A log is append-only. The lines of each report are stored together as a [`LogChunk`], which the store does not
//! parse. Positions are byte offsets from the start of the log, and do not change when old lines are deleted.

use bytes::Bytes;
use serde::Deserialize;

use crate::types::{Fraction, Lease, LogLine, Progress, TaskId, Timestamp};

/// Progress, log lines and a checkpoint of a running attempt.
#[derive(Debug, Clone)]
pub struct Report {
    /// The lease of the attempt.
    pub lease: Lease,
    /// The progress; replaces the previous one.
    pub progress: Option<(Fraction, String)>,
    /// Lines for the task's log.
    pub lines: Vec<String>,
    /// The [size](LogLine::size_of) of all earlier lines of this lease, including those that the worker has dropped.
    pub offset: u64,
    /// True if the function continues where it stopped, as a workflow does, so that it repeats no lines.
    pub continues_log: bool,
    /// The state for the next attempt; replaces the previous checkpoint.
    pub checkpoint: Option<Bytes>,
}

impl Report {
    /// Returns the content of the chunk for its lines, if it has any.
    pub fn chunk(&self) -> Option<String> {
        let is_first = self.offset == 0 && !self.continues_log;
        if self.lines.is_empty() { None } else { Some(serde_json::json!([is_first, self.lines]).to_string()) }
    }

    /// Returns the total size of the lines written under this lease. The store advances the log by the difference from
    /// the previous report, so sending a report twice adds nothing.
    pub fn written(&self) -> u64 {
        self.offset.saturating_add(self.lines.iter().map(|text| LogLine::size_of(text)).sum())
    }

    /// Returns the size of its lines and its checkpoint in bytes.
    pub fn size(&self) -> usize {
        self.lines.iter().map(String::len).chain(self.checkpoint.as_ref().map(Bytes::len)).sum()
    }
}

/// A request for the progress of a task, and for the chunks of its log that end after a position.
#[derive(Debug, Clone, PartialEq, Eq, Hash, serde::Serialize)]
pub struct ReportQuery {
    /// The task.
    pub id: TaskId,
    /// The position.
    pub after: u64,
}

/// The reply to a [`ReportQuery`]. It is empty for an unknown task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reported {
    /// The latest progress.
    pub progress: Option<Progress>,
    /// The lines of the chunks, oldest first.
    pub log: Vec<LogLine>,
}

/// The stored form of a [`Progress`].
#[derive(Debug, Deserialize)]
pub struct StoredProgress {
    /// The part that is done.
    pub millionths: u32,
    /// The task's message.
    pub message: String,
    /// The attempt that reported it.
    pub attempt: u32,
    /// When the store received it, in milliseconds.
    pub at: i64,
}

impl StoredProgress {
    /// Converts it to the public form.
    pub fn into_progress(self) -> Progress {
        let Self { millionths, message, attempt, at } = self;
        Progress { done: Fraction::from_millionths(millionths), message, attempt, at: Timestamp::from_millis(at) }
    }
}

/// The lines of one report in a log.
#[derive(Debug, Deserialize)]
pub struct LogChunk {
    /// The position after its last line.
    pub position: u64,
    /// When the store received it, in milliseconds.
    pub at: i64,
    /// The attempt that wrote it.
    pub attempt: u32,
    /// See [`Report::chunk`].
    pub content: String,
}

impl LogChunk {
    /// Returns the lines of some chunks. A damaged chunk has none, so a watcher sees that lines are missing.
    pub fn lines(chunks: impl IntoIterator<Item = Self>) -> Vec<LogLine> {
        let mut lines = Vec::new();
        for Self { position: end, at, attempt, content } in chunks {
            let (mut is_first, texts): (bool, Vec<String>) = serde_json::from_str(&content).unwrap_or_default();
            let mut position = end.saturating_sub(texts.iter().map(|text| LogLine::size_of(text)).sum());
            is_first |= position == 0;
            for text in texts {
                position += LogLine::size_of(&text);
                lines.push(LogLine { at: Timestamp::from_millis(at), attempt, text, is_first, position });
                is_first = false;
            }
        }
        lines
    }

    /// Returns the lines for a record. The store passes its latest [`LogLine::IN_RECORD`] chunks, oldest first.
    pub fn latest_lines(chunks: impl IntoIterator<Item = Self>) -> Vec<LogLine> {
        let mut lines = Self::lines(chunks);
        lines.split_off(lines.len().saturating_sub(LogLine::IN_RECORD))
    }
}
