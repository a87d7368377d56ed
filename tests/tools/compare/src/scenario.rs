//! The workloads.

use std::fmt;

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Eight task names in one queue, with delays, keys, groups, results and failures. Each handler takes 5 ms
    Mixed,
    /// Plain tasks, alone in their queue
    Drain,
    /// Plain tasks, in a queue that also has tasks with groups and rates. The next scenarios use that queue, too
    Shared,
    /// An idempotency key for each task
    Keys,
    /// A unique key for each task
    Unique,
    /// One large group
    Tenant,
    /// 10,000 groups
    Groups,
    /// 1,000 ordered groups
    Ordered,
    /// Delayed tasks that are all due when the worker starts
    Delayed,
    /// Tasks that succeed in their third attempt
    Failing,
    /// Workflows that run ten steps, one after another. Each step counts as a task
    Chains,
    /// 200 tasks a second, one at a time, for an idle worker
    Single,
    /// One task in each of many queues, each after the previous one has run
    Queues,
}

impl Scenario {
    pub(crate) fn default_tasks(self) -> usize {
        match self {
            Self::Single => 2_000,
            Self::Queues => 200,
            _ => 100_000,
        }
    }

    /// Returns true if the worker has all tasks of this program.
    pub(crate) fn shares_queue(self) -> bool {
        self.has_backlog() && self != Self::Drain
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
