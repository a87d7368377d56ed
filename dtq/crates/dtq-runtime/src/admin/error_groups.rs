//! Groups tasks by their last error.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use dtq_core::types::{ErrorKind, QueueName, TaskId, TaskSummary, Timestamp, cut};

/// Tasks grouped by their last error: see [`Tasks::error_groups`](super::Tasks::error_groups).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErrorGroups {
    /// The groups, largest first. There are at most [`ErrorGroups::MAX_GROUPS`].
    pub groups: Vec<ErrorGroup>,
    /// The number of tasks that are in no group because there were too many groups.
    pub others: u64,
}

impl ErrorGroups {
    /// The maximum number of groups.
    pub const MAX_GROUPS: usize = 1000;
}

/// Tasks with the same queue and name, whose last errors are of the same kind and differ only in numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErrorGroup {
    /// The queue.
    pub queue: QueueName,
    /// The task name.
    pub task: String,
    /// The kind of the errors.
    pub error_kind: ErrorKind,
    /// What the error messages have in common, such as `order # not found`.
    pub error_pattern: String,
    /// The number of tasks.
    pub count: u64,
    /// When the first of them got its status. For a dead letter, that is the time of its failure.
    pub first_at: Timestamp,
    /// When the latest of them got its status.
    pub last_at: Timestamp,
    /// The latest task, as an example.
    pub example: TaskId,
}

/// What the tasks of an [`ErrorGroup`] have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
struct GroupKey {
    queue: QueueName,
    name: String,
    kind: ErrorKind,
    pattern: String,
}

/// Builds [`ErrorGroups`] from one task at a time.
#[derive(Default)]
pub(super) struct Grouper {
    groups: HashMap<GroupKey, ErrorGroup>,
    others: u64,
}

impl Grouper {
    /// Adds a task to its group, if it has an error.
    pub(super) fn add(&mut self, task: TaskSummary) {
        let Some(failure) = task.last_failure else { return };
        let at = task.status_since.unwrap_or(task.enqueued_at);
        let is_full = self.groups.len() >= ErrorGroups::MAX_GROUPS;
        let key = GroupKey {
            queue: task.id.queue().clone(),
            name: task.task,
            kind: failure.kind,
            pattern: ErrorGroup::pattern_of(&failure.message),
        };
        match self.groups.entry(key) {
            Entry::Occupied(entry) => {
                let group = entry.into_mut();
                group.count += 1;
                group.first_at = group.first_at.min(at);
                if at >= group.last_at {
                    group.last_at = at;
                    group.example = task.id;
                }
            }
            Entry::Vacant(_) if is_full => self.others += 1,
            Entry::Vacant(entry) => {
                let GroupKey { queue, name, kind, pattern } = entry.key().clone();
                let example = task.id;
                entry.insert(ErrorGroup {
                    queue,
                    task: name,
                    error_kind: kind,
                    error_pattern: pattern,
                    count: 1,
                    first_at: at,
                    last_at: at,
                    example,
                });
            }
        }
    }

    pub(super) fn finish(self) -> ErrorGroups {
        let mut groups: Vec<_> = self.groups.into_values().collect();
        groups.sort_by_cached_key(|group| {
            (
                Reverse(group.count),
                group.queue.clone(),
                group.task.clone(),
                group.error_pattern.clone(),
                group.error_kind.as_str(),
            )
        });
        ErrorGroups { groups, others: self.others }
    }
}

impl ErrorGroup {
    /// The maximum length of a pattern in bytes.
    pub const MAX_PATTERN: usize = 200;

    /// Returns true if `other` is the pattern of `message`, or another message with that pattern.
    pub(super) fn is_alike(message: &str, other: &str) -> bool {
        let pattern = Self::pattern_of(message);
        pattern == other || pattern == Self::pattern_of(other)
    }

    /// Returns the first line of a message with `#` in place of each number and each word of hexadecimal digits, such
    /// as UUIDs, hashes and addresses. HTTP status codes stay, as in `status 503` or `404 Not Found`.
    ///
    /// The text is truncated to [`ErrorGroup::MAX_PATTERN`] bytes.
    #[doc(hidden)]
    pub fn pattern_of(message: &str) -> String {
        let mut out = String::new();
        let mut rest = message.lines().next().unwrap_or_default();
        while let Some(first) = rest.chars().next() {
            if let Some(after) = strip_uuid(rest) {
                out.push_str("#-#-#-#-#");
                rest = after;
                continue;
            }
            let word_len = rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
            if word_len == 0 {
                // A command line cannot contain a NUL, so no filter could name such a pattern.
                out.push(if first == '\0' { ' ' } else { first });
                rest = &rest[first.len_utf8()..];
                continue;
            }
            let (word, after) = rest.split_at(word_len);
            if is_http_status(&out, word, after) {
                out.push_str(word);
            } else {
                without_numbers(word, &mut out);
            }
            rest = after;
        }
        cut(out, Self::MAX_PATTERN)
    }
}

/// Returns the text after a leading UUID. On its own, a part without digits, such as `abcd`, would count as a word.
fn strip_uuid(text: &str) -> Option<&str> {
    const SHAPE: &str = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
    let (start, after) = text.split_at_checked(SHAPE.len())?;
    let fits = |(byte, expected): (u8, u8)| if expected == b'-' { byte == b'-' } else { byte.is_ascii_hexdigit() };
    if start.bytes().zip(SHAPE.bytes()).all(fits) { Some(after) } else { None }
}

/// Returns true for a number from 100 to 599 that follows a word such as `status`, or precedes its reason phrase.
fn is_http_status(before: &str, word: &str, after: &str) -> bool {
    let Some(status) = http::StatusCode::from_bytes(word.as_bytes()).ok().filter(|status| status.as_u16() < 600) else {
        return false;
    };
    // Skips separators, and then a version: `HTTP/1.1` has already become `HTTP/#.#`.
    let mut words = before
        .trim_end_matches([' ', ':', '=', '(', '"'])
        .trim_end_matches(['/', '#', '.'])
        .rsplit(|c: char| !c.is_ascii_alphabetic());
    let previous = words.next().unwrap_or_default().to_ascii_lowercase();
    // A process has a status too, as in `exit status: 127` or `exited with code 137`.
    let earlier = words.find(|word| *word != "with").unwrap_or_default().to_ascii_lowercase();
    if ["exit", "exited"].contains(&&*earlier) && ["status", "code"].contains(&&*previous) {
        return false;
    }
    // After a slash, the number is part of a path, such as `/status/200`.
    let is_announced = ["http", "status", "statuscode", "code", "returned", "responded"].contains(&&*previous)
        && !before.ends_with('/');
    is_announced
        || status.canonical_reason().is_some_and(|reason| after.trim_start_matches([' ', ':', '(']).starts_with(reason))
}

/// Appends `#` for a hexadecimal word, or else the word with `#` for each run of digits.
fn without_numbers(word: &str, out: &mut String) {
    let digits = word.strip_prefix("0x").unwrap_or(word);
    let hexadecimal =
        digits.bytes().all(|byte| byte.is_ascii_hexdigit()) && digits.bytes().any(|byte| byte.is_ascii_digit());
    if hexadecimal {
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
    fn http_status_codes_stay() {
        for kept in ["HTTP 503", "server error (502 Bad Gateway)", "status_code=429", "upstream returned 500"] {
            assert_eq!(ErrorGroup::pattern_of(kept), kept);
        }
        assert_eq!(ErrorGroup::pattern_of("HTTP/1.1 401 for order 404"), "HTTP/#.# 401 for order #");
        assert_eq!(ErrorGroup::pattern_of("order 404 not found at /status/200"), "order # not found at /status/#");
    }

    #[test]
    fn an_exit_status_is_an_ordinary_number() {
        for text in ["script failed: exit status: ", "Exit code ", "exit_code=", "sh exited with status "] {
            assert_eq!(ErrorGroup::pattern_of(&format!("{text}127")), format!("{text}#"));
        }
        assert_eq!(ErrorGroup::pattern_of("curl exited with HTTP 503"), "curl exited with HTTP 503");
    }

    #[test]
    fn messages_that_differ_in_numbers_are_alike() {
        let pattern = ErrorGroup::pattern_of;
        assert_eq!(pattern("order 17 of 3 failed after 2.5s"), "order # of # failed after #.#s");
        assert_eq!(pattern("id 0192e4a0-7b1c-7c3e-9d52-3f1a2b4c5d6e gone"), "id #-#-#-#-# gone");
        assert_eq!(pattern("id deadbeef-abcd-7c3e-BEEF-3f1a2b4c5d6e gone"), "id #-#-#-#-# gone");
        assert_eq!(pattern("at 0xdeadbeef1: a bad fee"), "at #: a bad fee");
        assert_eq!(pattern("one\ntwo"), "one");
        assert_eq!(pattern("é 1 \u{2028}2"), "é # \u{2028}#");
        assert_eq!(pattern(""), "");
        assert_eq!(pattern("x\0y"), "x y");
        assert!(pattern(&"é".repeat(5000)).len() <= ErrorGroup::MAX_PATTERN);
    }
}
