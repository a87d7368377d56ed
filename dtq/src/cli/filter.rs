//! Options that select tasks or dead letters.

use std::time::Duration;

use clap::Args;

use crate::admin::{DeadLetters, Tasks};
use crate::client::Client;
use crate::internal::times::{When, duration, when};
use crate::types::{ErrorKind, QueueName, Status, Timestamp};

/// Options that select tasks.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct TaskArgs {
    /// Only this queue; can be repeated
    #[arg(long, value_name = "QUEUE")]
    pub(super) queue: Vec<QueueName>,

    /// Only this status: delayed, queued, running, retrying, waiting, succeeded, failed, dead_lettered, cancelled, expired; can
    /// be repeated
    #[arg(long, value_name = "STATUS", value_parser = status)]
    pub(super) status: Vec<Status>,

    /// Only tasks with this name
    #[arg(long, value_name = "NAME")]
    pub(super) task: Option<String>,

    /// Only tasks that were enqueued at this time or later: an instant, or a duration before now
    #[arg(long, value_name = "TIME", value_parser = when)]
    enqueued_from: Option<When>,

    /// Only tasks that were enqueued before this time
    #[arg(long, value_name = "TIME", value_parser = when)]
    enqueued_before: Option<When>,

    /// Only tasks that finished at this time or later
    #[arg(long, value_name = "TIME", value_parser = when)]
    finished_from: Option<When>,

    /// Only tasks that finished before this time
    #[arg(long, value_name = "TIME", value_parser = when)]
    finished_before: Option<When>,
}

/// Parses a status. Dashes are allowed in place of underscores.
fn status(text: &str) -> Result<Status, String> {
    text.replace('-', "_").parse()
}

impl TaskArgs {
    /// Returns the selected tasks of one queue.
    pub(super) fn tasks(&self, client: &Client, queue: &QueueName, now: Timestamp) -> Tasks {
        let mut tasks = self.status.iter().fold(client.queue(queue).tasks(), |tasks, &status| tasks.status(status));
        if let Some(name) = &self.task {
            tasks = tasks.task(name);
        }
        if let Some(when) = self.enqueued_from {
            tasks = tasks.enqueued_from(when.by(now));
        }
        if let Some(when) = self.enqueued_before {
            tasks = tasks.enqueued_before(when.by(now));
        }
        if let Some(when) = self.finished_from {
            tasks = tasks.finished_from(when.by(now));
        }
        if let Some(when) = self.finished_before {
            tasks = tasks.finished_before(when.by(now));
        }
        tasks
    }
}

/// Options that select dead letters.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct LetterArgs {
    /// Only this queue; can be repeated
    #[arg(long, value_name = "QUEUE")]
    pub(super) queue: Vec<QueueName>,

    /// Only tasks with this name
    #[arg(long, value_name = "NAME")]
    pub(super) task: Option<String>,

    /// Only this kind of error, such as error, panic, timeout, worker_lost
    #[arg(long, value_name = "KIND", value_parser = error_kind)]
    kind: Option<ErrorKind>,

    /// Only dead letters whose error message contains this text
    #[arg(long, value_name = "TEXT")]
    saying: Option<String>,

    /// Only dead letters that failed longer ago than this, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    older_than: Option<Duration>,

    /// Only dead letters that failed at most this long ago
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    newer_than: Option<Duration>,
}

/// Parses a kind of error. Dashes are allowed in place of underscores.
fn error_kind(text: &str) -> Result<ErrorKind, String> {
    text.replace('-', "_").parse()
}

impl LetterArgs {
    /// Returns the selected dead letters of one queue.
    pub(super) fn letters(&self, client: &Client, queue: &QueueName) -> DeadLetters {
        let mut letters = client.queue(queue).dead_letters();
        if let Some(name) = &self.task {
            letters = letters.task(name);
        }
        if let Some(kind) = self.kind {
            letters = letters.kind(kind);
        }
        if let Some(text) = &self.saying {
            letters = letters.saying(text);
        }
        if let Some(age) = self.older_than {
            letters = letters.older_than(age);
        }
        if let Some(age) = self.newer_than {
            letters = letters.newer_than(age);
        }
        letters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_may_have_dashes() {
        assert_eq!(status("dead-lettered"), Ok(Status::DeadLettered));
        assert_eq!(error_kind("worker-lost"), Ok(ErrorKind::WorkerLost));
        assert!(status("done").unwrap_err().contains("succeeded") && error_kind("bad").unwrap_err().contains("panic"));
    }
}
