//! Dead letters: entries, filters and groups.

use std::fmt;
use std::time::Duration;

use super::id::TaskId;
use super::record::{ErrorKind, Failure, cut};
use super::timestamp::Timestamp;

/// One entry of a queue's list of dead letters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The position in the list. Pass it as `after` to read the next page.
    pub position: String,
    /// The task's id.
    pub id: TaskId,
    /// The task's name.
    pub task: String,
    /// When it was dead-lettered.
    pub at: Timestamp,
    /// The number of the attempt that failed last.
    pub attempt: u32,
    /// The last error.
    pub failure: Failure,
}

/// A filter for dead letters. A dead letter matches when it meets every condition that is set. The default matches all.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeadLetterFilter {
    /// The name of the task.
    pub task: Option<String>,
    /// The kind of the last failure.
    pub kind: Option<ErrorKind>,
    /// A text that the message of the last failure contains; case matters.
    pub text: Option<String>,
    /// The [common part](ErrorGroup::shared) of the message of the last failure, as in [`ErrorGroup::message`].
    pub pattern: Option<String>,
    /// Failed longer ago than this, by the store's clock.
    pub older_than: Option<Duration>,
    /// Failed at most this long ago, by the store's clock.
    pub newer_than: Option<Duration>,
}

impl DeadLetterFilter {
    /// Returns true when a dead letter matches. `now` is the time of the store's clock.
    pub fn fits(&self, letter: &DeadLetter, now: Timestamp) -> bool {
        let age = now.since(letter.at);
        self.task.as_ref().is_none_or(|task| *task == letter.task)
            && self.kind.is_none_or(|kind| kind == letter.failure.kind)
            && self.text.as_ref().is_none_or(|text| letter.failure.message.contains(text))
            && self.pattern.as_ref().is_none_or(|pattern| *pattern == ErrorGroup::shared(&letter.failure.message))
            && self.older_than.is_none_or(|limit| age > limit)
            && self.newer_than.is_none_or(|limit| age <= limit)
    }
}

/// Formats the filter as text, for the audit log.
impl fmt::Display for DeadLetterFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("dead letters")?;
        let mut words = Words { f, first: true };
        words.add("of task", self.task.as_ref())?;
        words.add("of kind", self.kind.map(ErrorKind::as_str).as_ref())?;
        words.add("saying", self.text.as_ref().map(|text| format!("{text:?}")).as_ref())?;
        words.add("with the error", self.pattern.as_ref().map(|text| format!("{text:?}")).as_ref())?;
        words.add("older than", self.older_than.map(humantime::format_duration).as_ref())?;
        words.add("not older than", self.newer_than.map(humantime::format_duration).as_ref())
    }
}

/// Writes conditions, separated by commas.
pub(super) struct Words<'a, 'f> {
    pub(super) f: &'a mut fmt::Formatter<'f>,
    pub(super) first: bool,
}

impl Words<'_, '_> {
    pub(super) fn add(&mut self, what: &str, value: Option<&impl fmt::Display>) -> fmt::Result {
        let Some(value) = value else { return Ok(()) };
        let comma = if std::mem::take(&mut self.first) { "" } else { "," };
        write!(self.f, "{comma} {what} {value}")
    }
}

/// Dead letters with the same error: the same task, the same kind, and messages that differ only in numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErrorGroup {
    /// The task's name.
    pub task: String,
    /// The kind of the last failure.
    pub kind: ErrorKind,
    /// The common part of the messages: see [`ErrorGroup::shared`].
    pub message: String,
    /// The number of dead letters.
    pub count: u64,
    /// When the first of them was dead-lettered.
    pub first_at: Timestamp,
    /// When the latest of them was dead-lettered.
    pub last_at: Timestamp,
    /// The latest task of the group, as an example.
    pub example: TaskId,
}

impl ErrorGroup {
    /// The maximum length of the common message in bytes.
    pub const MAX_MESSAGE: usize = 200;

    /// Returns the first line of a message with `#` in place of each number and each word of hexadecimal digits, such
    /// as ids, hashes and addresses. The text is truncated to [`ErrorGroup::MAX_MESSAGE`] bytes.
    pub fn shared(message: &str) -> String {
        let mut out = String::new();
        let mut rest = message.lines().next().unwrap_or_default();
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|it: char| !it.is_ascii_alphanumeric()).unwrap_or(rest.len());
            if word == 0 {
                out.push(first);
                rest = &rest[first.len_utf8()..];
                continue;
            }
            without_numbers(&rest[..word], &mut out);
            rest = &rest[word..];
        }
        cut(out, Self::MAX_MESSAGE)
    }
}

fn without_numbers(word: &str, out: &mut String) {
    let digits = word.strip_prefix("0x").unwrap_or(word);
    let hexadecimal = digits.bytes().all(|it| it.is_ascii_hexdigit()) && digits.bytes().any(|it| it.is_ascii_digit());
    if hexadecimal && !digits.is_empty() {
        out.push('#');
        return;
    }
    let mut in_number = false;
    for letter in word.chars() {
        if !letter.is_ascii_digit() {
            out.push(letter);
        } else if !in_number {
            out.push('#');
        }
        in_number = letter.is_ascii_digit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_differ_in_numbers_are_alike() {
        let shared = ErrorGroup::shared;
        assert_eq!(shared("order 17 of 3 failed after 2.5s"), "order # of # failed after #.#s");
        assert_eq!(shared("id 0192e4a0-7b1c-7c3e-9d52-3f1a2b4c5d6e gone"), "id #-#-#-#-# gone");
        assert_eq!(shared("at 0xdeadbeef1: a bad fee"), "at #: a bad fee");
        assert_eq!(shared("one\ntwo"), "one");
        assert_eq!(shared("é 1 \u{2028}2"), "é # \u{2028}#");
        assert_eq!(shared(""), "");
        assert!(shared(&"é".repeat(5000)).len() <= ErrorGroup::MAX_MESSAGE);
    }

    #[test]
    fn a_filter_says_what_it_means() {
        assert_eq!(DeadLetterFilter::default().to_string(), "dead letters");
        let filter = DeadLetterFilter {
            task: Some("charge".into()),
            kind: Some(ErrorKind::Panic),
            text: Some("a \"b\"".into()),
            older_than: Some(Duration::from_secs(3600)),
            ..DeadLetterFilter::default()
        };
        let words = "dead letters of task charge, of kind panic, saying \"a \\\"b\\\"\", older than 1h";
        assert_eq!(filter.to_string(), words);
    }
}
