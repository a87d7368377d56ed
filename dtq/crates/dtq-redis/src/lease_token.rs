//! The fencing token of a lease, which identifies the attempt and its owner.
//!
//! Each attempt has its own stream entry, and a lease is current as long as that entry is pending for its worker. A
//! claim writes the entry's name into the token, together with the other facts that a renewal or a settlement needs.
//!
//! A token has two lines. This one is for a second attempt:
//!
//! ```text
//! <entry>            <task>            <attempt> <started, in ms> <worker>
//! <options>
//!
//! 10-1796025140999-0 5-1796025140123-7 2         1796025141005    worker-1
//! {"id":"5-1796025140123-7","attempt":2,"reclaimed":true}
//! ```
//!
//! Single spaces separate the fields. A worker's id may contain spaces and line breaks, so it is the last field of its
//! line, and the options begin after the token's *last* line break.

use std::fmt::Write;
use std::time::Duration;

use dtq_core::types::{Lease, Timestamp, WorkerId};
use serde_json::{Value, json};

use super::task_format;

/// The usual length of the numbers and separators in a token.
const NUMBERS_LEN: usize = 24;

/// Replaces the task's id in a token if it equals the entry's name. That is usual in a first attempt, because a task is
/// named after its first entry.
const SAME_AS_ENTRY: &str = "=";

/// A parsed token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Token<'a> {
    /// The name of the attempt's stream entry: the number of the stream, then the entry's id in it. See
    /// `lua/ready.lua`.
    pub(crate) entry: &'a str,
    /// The id of the task within its queue, as written by [`task_format::local_id`].
    pub(crate) task: &'a str,
    pub(crate) attempt: u32,
    pub(crate) started: Timestamp,
    pub(crate) worker: &'a str,
    /// The options of the task as JSON, or empty. The worker needs them to encode the record of a success.
    pub(crate) options: &'a str,
}

impl<'a> Token<'a> {
    /// Returns true if the attempt uses the entry that the task is named after. The task's id then follows from the
    /// entry.
    pub(crate) fn is_first_entry(&self) -> bool {
        self.task == task_format::first_id(self.entry)
    }

    pub(crate) fn write(&self) -> String {
        let Self { entry, task, attempt, started, worker, options } = self;
        let task = if task == entry { SAME_AS_ENTRY } else { task };
        let mut text = String::with_capacity(entry.len() + task.len() + worker.len() + options.len() + NUMBERS_LEN);
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{entry} {task} {attempt} {} {worker}", started.as_millis());
        // Removes line breaks from the options, so that the one above stays the last. In JSON, they are only
        // whitespace.
        text.extend(options.split('\n'));
        text
    }

    /// Returns the `lease` object of a request.
    pub(crate) fn to_json(&self) -> Value {
        let Self { entry, task, attempt, started, worker, options: _ } = self;
        json!({ "entry": entry, "id": task, "attempt": attempt, "started": started.as_millis(), "worker": worker })
    }

    /// Parses the token of a lease. Returns `None` if the token has another format, or belongs to another task or
    /// attempt than the lease.
    pub(crate) fn of(lease: &'a Lease) -> Option<Self> {
        let (fields, options) = lease.token.rsplit_once('\n')?;
        let (entry, fields) = fields.split_once(' ')?;
        let (task, fields) = fields.split_once(' ')?;
        let (attempt, fields) = fields.split_once(' ')?;
        let (started, worker) = fields.split_once(' ')?;

        let task = if task == SAME_AS_ENTRY { entry } else { task };
        let attempt: u32 = attempt.parse().ok()?;
        let started = Timestamp::from_millis(started.parse().ok()?);

        if attempt != lease.attempt {
            return None;
        }
        let task_id = task_format::task_id(lease.task_id.queue(), task)?;
        if task_id != lease.task_id {
            return None;
        }
        Some(Self { entry, task, attempt, started, worker, options })
    }
}

/// Returns a worker's name in the consumer groups, such as `worker-1~30000`. The number is the length of its leases in
/// milliseconds. Other workers compare it with an entry's idle time to find expired leases.
pub(crate) fn consumer(worker: &WorkerId, lease: Duration) -> String {
    // With zero, every running task would count as lost.
    format!("{worker}~{}", task_format::millis(lease).max(1))
}

#[cfg(test)]
mod tests {
    use dtq_core::types::TaskId;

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
