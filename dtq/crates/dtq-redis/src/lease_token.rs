//! The fencing token of a lease, which identifies the attempt and its owner.

use std::fmt::Write;
use std::time::Duration;

use dtq_core::types::{Lease, TaskId, Timestamp, WorkerId};
use serde_json::{Value, json};

use super::task_format;

/// The usual length of the numbers and separators in a token.
const NUMBERS_LEN: usize = 24;

/// A parsed token. Each attempt has its own stream entry, and the lease is current as long as its worker holds that entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Token<'a> {
    /// The id of the stream entry.
    pub(crate) entry: &'a str,
    /// The id of the task within its queue, as written by [`task_format::place`].
    pub(crate) task: &'a str,
    pub(crate) attempt: u32,
    pub(crate) started: Timestamp,
    pub(crate) worker: &'a str,
    /// The options of the task as JSON, or empty. The worker needs them to encode the record of a success.
    pub(crate) options: &'a str,
}

impl<'a> Token<'a> {
    pub(crate) fn is_first_entry(&self) -> bool {
        self.task == task_format::first_id(self.entry)
    }

    pub(crate) fn write(&self) -> String {
        let Self { entry, task, attempt, started, worker, options } = self;
        // `=` means that the task's id is the id of its first entry.
        let task = if task == entry { "=" } else { task };
        let mut text = String::with_capacity(entry.len() + task.len() + worker.len() + options.len() + NUMBERS_LEN);
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{entry} {task} {attempt} {} {worker}", started.as_millis());
        // A worker's id may contain any character, so the last line break separates it from the options.
        text.extend(options.split('\n'));
        text
    }

    /// Returns the `lease` object of a request.
    pub(crate) fn to_json(&self) -> Value {
        let Self { entry, task, attempt, started, worker, options: _ } = self;
        json!({ "entry": entry, "id": task, "attempt": attempt, "started": started.as_millis(), "worker": worker })
    }

    /// Parses the token of a lease. Returns `None` if this store did not create it.
    pub(crate) fn of(lease: &'a Lease) -> Option<Self> {
        let (words, options) = lease.token.rsplit_once('\n')?;
        let mut parts = words.splitn(5, ' ');
        let mut next = || parts.next();
        let entry = next()?;
        let task = next()?;
        let task = if task == "=" { entry } else { task };
        let attempt = next()?.parse().ok()?;
        let started = Timestamp::from_millis(next()?.parse().ok()?);
        let token = Self { entry, task, attempt, started, worker: next()?, options };
        (attempt == lease.attempt && is_of(&lease.task_id, task)).then_some(token)
    }
}

fn is_of(id: &TaskId, place: &str) -> bool {
    task_format::task_id(id.queue(), place).is_some_and(|named| named == *id)
}

/// Returns a worker's consumer name. It contains the length of the lease, which other workers use to find expired
/// leases.
pub(crate) fn consumer(worker: &WorkerId, lease: Duration) -> String {
    // With zero, every running task would count as lost.
    format!("{worker}~{}", task_format::millis(lease).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_and_fits_its_lease_only() {
        let task: TaskId = "high:5-1796025140123-7".parse().unwrap();
        let later = Token {
            entry: "10-1796025140999-0",
            task: "5-1796025140123-7",
            attempt: 2,
            started: Timestamp::from_millis(12),
            worker: "w 1\n",
            options: "",
        };
        let first = Token { entry: later.task, attempt: 1, options: "{\"timeout\":1}", ..later.clone() };
        for token in [&later, &first] {
            let lease = Lease { task_id: task.clone(), attempt: token.attempt, token: token.write(), grant: 0 };
            assert_eq!(Token::of(&lease).as_ref(), Some(token));
            assert_eq!(Token::of(&Lease { attempt: 3, ..lease.clone() }), None);
            let other = "high:5-1796025140123-8".parse().unwrap();
            assert_eq!(Token::of(&Lease { task_id: other, ..lease }), None);
        }
        assert_eq!(Token::of(&Lease { task_id: task, attempt: 1, token: "forged".into(), grant: 0 }), None);
    }
}
