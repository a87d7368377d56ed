//! The workloads.

use std::fmt;

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Enqueue in batches, then drain with one worker
    Drain,
    /// The same, with two task names, results, and a permanent failure in every 50th task
    Mixed,
    /// The same as drain, with an idempotency key for each task
    Keys,
    /// The same as drain, in ten groups
    Groups,
    /// 200 tasks a second, one at a time, for an idle worker
    Single,
    /// One task in each of many queues, each after the previous one has run
    Queues,
}

impl Scenario {
    pub(crate) fn default_tasks(self) -> usize {
        match self {
            Self::Drain | Self::Mixed | Self::Keys | Self::Groups => 100_000,
            Self::Single => 2_000,
            Self::Queues => 200,
        }
    }

    /// Returns true if all tasks are enqueued before the worker starts.
    pub(crate) fn has_backlog(self) -> bool {
        !matches!(self, Self::Single | Self::Queues)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}
