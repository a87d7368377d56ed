//! The workloads.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::contenders::Library;
use crate::stores::StoreKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Scenario {
    /// Eight task names in one queue, with delays, keys, groups, results and failures. Each handler takes 5 ms
    Mixed,
    /// Plain tasks, alone in their queue
    Drain,
    /// Plain tasks, in a queue that also has tasks with groups and rates. The next scenarios use that queue, too
    Shared,
    /// One large group
    Tenant,
    /// 10,000 groups
    Groups,
    /// Empty tasks, one at a time, for an idle worker
    Single,
    /// As many producers as workers enqueue single tasks on a timetable. Each handler takes 20 ms
    Fleet,
    /// The same with 20% unique tasks, and 20% in 100 groups with a concurrency limit
    MixedFleet,
    /// The same on Postgres, with each enqueue in a transaction of the application
    Transactions,
    /// Workflows of five empty inline steps, on a timetable. Each workflow counts as a task
    Workflows,
    /// The same with queued steps
    QueuedWorkflows,
    /// Like `fleet`, but the tasks are spread over all of `--queues`
    Spread,
    /// One task in each of many queues, each after the previous one has run
    Queues,
    /// No tasks
    Idle,
    /// The tasks of `mixed` for a long time. Prints the rate and the size of the store as they change
    Soak,
}

/// The kind of a task on a timetable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    Unique,
    InGroup(usize),
}

impl Scenario {
    /// Returns the libraries that can run it besides dtq.
    pub(crate) fn peers(self, store: StoreKind) -> &'static [Library] {
        match (store, self) {
            (StoreKind::Redis, Self::Drain) => &[Library::Apalis],
            (StoreKind::Redis, Self::Mixed) => &[Library::Bullmq],
            (StoreKind::Postgres, Self::Drain | Self::Single | Self::Fleet | Self::Idle) => {
                &[Library::River, Library::Awa, Library::Table, Library::Graphile, Library::Apalis]
            }
            (StoreKind::Postgres, Self::MixedFleet | Self::Transactions) => &[Library::River, Library::Awa],
            (StoreKind::Postgres, _) if self.runs_workflows() => &[Library::Dbos],
            _ => &[],
        }
    }

    pub(crate) fn kind_of(self, number: usize) -> Kind {
        match (self, number % 5) {
            (Self::MixedFleet | Self::Transactions, 1) => Kind::Unique,
            (Self::MixedFleet | Self::Transactions, 3) => Kind::InGroup(number / 5 % 100),
            _ => Kind::Plain,
        }
    }

    /// Returns true if the worker has all tasks of this program.
    pub(crate) fn shares_queue(self) -> bool {
        !matches!(self, Self::Drain | Self::Single | Self::Fleet | Self::Spread | Self::Queues | Self::Idle)
            && !self.runs_workflows()
    }

    pub(crate) fn has_timetable(self) -> bool {
        matches!(self, Self::Single | Self::Fleet | Self::MixedFleet | Self::Transactions | Self::Spread)
            || self.runs_workflows()
    }

    /// Returns true if it times workflows until all their steps are stored.
    pub(crate) fn runs_workflows(self) -> bool {
        matches!(self, Self::Workflows | Self::QueuedWorkflows)
    }

    /// Returns true if all tasks are enqueued before the workers start.
    pub(crate) fn has_backlog(self) -> bool {
        !self.has_timetable() && !matches!(self, Self::Queues | Self::Idle | Self::Soak)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
