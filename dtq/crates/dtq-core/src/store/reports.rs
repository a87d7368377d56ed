//! The progress and the log of a task, as stores keep them.
//!
//! A log is append-only. The lines of each report are stored together as a [`LogChunk`], which the store does not
//! parse. Positions are byte offsets from the start of the log, and do not change when old lines are deleted.

use std::mem::take;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::{Fraction, Lease, LogLine, Progress, StepRef, TaskId, Timestamp};

/// Progress, log lines and a checkpoint of a running attempt.
#[derive(Debug, Clone)]
pub struct Report {
    /// The lease of the attempt.
    pub lease: Lease,
    /// The progress; replaces the previous one.
    pub progress: Option<(Fraction, String)>,
    /// Lines for the task's log.
    pub lines: Vec<NewLine>,
    /// The [size](LogLine::size_of) of all earlier lines of this lease, including those that the worker has dropped.
    pub offset: u64,
    /// True if the function continues where it stopped, as a workflow does, so that it repeats no lines.
    pub continues_log: bool,
    /// The state for the next attempt; replaces the previous checkpoint.
    pub checkpoint: Option<Bytes>,
}

/// A line in a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewLine {
    /// The text.
    pub text: String,
    /// Set if an inline step has written it.
    pub author: Option<LineAuthor>,
}

impl<T: Into<String>> From<T> for NewLine {
    fn from(text: T) -> Self {
        Self { text: text.into(), author: None }
    }
}

/// What a [`LogLine`] says about the inline step that wrote it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineAuthor {
    /// The step.
    pub step: StepRef,
    /// Its attempt.
    pub attempt: u32,
    /// See [`LogLine::is_first`].
    pub is_first: bool,
}

/// The content of a chunk: whether it begins with the task's first line, and the runs of lines with the same author.
type Content<Author, Text> = (bool, Vec<(Option<Author>, Vec<Text>)>);

/// In the oldest format of each store, a chunk has its lines without authors. Such chunks are not rewritten.
fn parse_content(text: &str) -> serde_json::Result<Content<LineAuthor, String>> {
    let without_authors = |(is_first, lines)| (is_first, vec![(None, lines)]);
    serde_json::from_str(text).or_else(|_| serde_json::from_str(text).map(without_authors))
}

impl Report {
    /// Returns the content of the chunk for its lines, if it has any.
    pub fn chunk(&self) -> Option<String> {
        let runs = self.lines.chunk_by(|one, next| one.author == next.author);
        let runs = runs.map(|run| (run[0].author.as_ref(), run.iter().map(|line| &line.text).collect()));
        let content: Content<_, _> = (self.offset == 0 && !self.continues_log, runs.collect());
        if self.lines.is_empty() { None } else { Some(serde_json::json!(content).to_string()) }
    }

    /// Returns the total size of the lines written under this lease. The store advances the log by the difference from
    /// the previous report, so sending a report twice adds nothing.
    pub fn written(&self) -> u64 {
        self.offset.saturating_add(self.lines.iter().map(|line| LogLine::size_of(&line.text)).sum())
    }

    /// Returns the size of its lines and its checkpoint in bytes.
    pub fn size(&self) -> usize {
        self.lines.iter().map(|line| line.text.len()).chain(self.checkpoint.as_ref().map(Bytes::len)).sum()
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
            let (mut is_first, runs) = parse_content(&content).unwrap_or_default();
            let size = runs.iter().flat_map(|(_, texts)| texts).map(|text| LogLine::size_of(text)).sum();
            let (at, mut position) = (Timestamp::from_millis(at), end.saturating_sub(size));
            is_first |= position == 0;
            for (author, texts) in runs {
                for text in texts {
                    position += LogLine::size_of(&text);
                    let line = LogLine { at, step: None, attempt, text, is_first: take(&mut is_first), position };
                    lines.push(match author.clone() {
                        Some(LineAuthor { step, attempt, is_first }) => {
                            LogLine { step: Some(step), attempt, is_first, ..line }
                        }
                        None => line,
                    });
                }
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
