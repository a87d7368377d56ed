//! The features, with their sizes, their interfaces and the other libraries that have them.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::contenders::{Library, WORKFLOW_STEPS};
use crate::stores::StoreKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Feature {
    /// Tasks without options
    Plain,
    /// Delayed tasks that are all due when the workers start
    Delayed,
    /// Tasks that fail once
    Retried,
    /// A unique key for each task
    Unique,
    /// An idempotency key for each task
    Idempotent,
    /// A group for each task
    Grouped,
    /// 1,000 ordered groups
    Ordered,
    /// 100 groups with a concurrency limit of 4
    Limited,
    /// A rate limit that is too high to delay a task
    Rated,
    /// Tasks that run in batches of 50
    Batched,
    /// Tasks that call `once`
    Once,
    /// Tasks that report progress and write a log line
    Progress,
    /// Tasks with an encrypted argument
    Secrets,
    /// Schedules that are all due when the workers start
    Scheduled,
    /// Workflows of five inline steps, one after another
    InlineSteps,
    /// Workflows of five queued steps, one after another
    QueuedSteps,
    /// Workflows of five queued steps that run at once
    FanOut,
    /// One workflow with all steps, one after another
    LongChain,
    /// One workflow that runs all steps at once
    LargeFanOut,
    /// The same with inline steps
    InlineFanOut,
    /// One agent's loop. Each turn passes the whole conversation to a model, calls a tool, and adds 2 kB
    Agent,
    /// A signal for each of many waiting workflows, until all have ended
    Signals,
    /// Cancels the queued tasks of one group
    Cancel,
    /// Changes the priority of the queued tasks of one group
    Change,
    /// Requeues cancelled tasks
    Requeue,
    /// Queues delayed tasks before they are due
    RunNow,
    /// Lists all tasks
    List,
    /// Lists the tasks with a name that none has
    SearchTask,
    /// Lists the tasks of a group that has none
    SearchGroup,
}

/// The features of a family are measured in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Tasks,
    Schedules,
    Workflows,
    Signals,
    Actions,
    Listings,
}

/// How an application calls the library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Interface {
    Rust,
    /// Rust, in the application's transaction on Postgres
    Transaction,
    /// The functions and the view on Postgres
    Sql,
    Http,
    /// The command line
    Cli,
}

impl Feature {
    pub(crate) fn family(self) -> Family {
        use Feature::*;
        match self {
            Plain | Delayed | Retried | Unique | Idempotent | Grouped | Ordered | Limited | Rated | Batched | Once
            | Progress | Secrets => Family::Tasks,
            Scheduled => Family::Schedules,
            InlineSteps | QueuedSteps | FanOut | LongChain | LargeFanOut | InlineFanOut | Agent => Family::Workflows,
            Signals => Family::Signals,
            Cancel | Change | Requeue | RunNow => Family::Actions,
            List | SearchTask | SearchGroup => Family::Listings,
        }
    }

    /// Returns the usual number of items: tasks, schedules, steps, turns or signals.
    pub(crate) fn usual_items(self) -> usize {
        match (self, self.family()) {
            (Self::Agent, _) => 100,
            (Self::LongChain, _) => 200,
            (Self::InlineSteps, _) => 5_000,
            (Self::LargeFanOut | Self::InlineFanOut, _) | (_, Family::Actions) => 2_000,
            (_, Family::Schedules | Family::Workflows | Family::Signals) => 1_000,
            (_, Family::Tasks) => 10_000,
            (_, Family::Listings) => 20_000,
        }
    }

    /// Returns how many of so many items each enqueued task or workflow has.
    pub(crate) fn items_per_call(self, items: usize) -> usize {
        match self {
            Self::InlineSteps | Self::QueuedSteps | Self::FanOut => WORKFLOW_STEPS,
            Self::LongChain | Self::LargeFanOut | Self::InlineFanOut | Self::Agent => items,
            _ => 1,
        }
    }

    /// Returns the number of attempts for each item.
    pub(crate) fn attempts(self) -> f64 {
        if matches!(self, Self::Retried | Self::Agent) { 2.0 } else { 1.0 }
    }

    /// Returns true if dtq offers the feature through this interface. Only Rust offers what happens in a handler.
    pub(crate) fn is_offered(self, store: StoreKind, interface: Interface) -> bool {
        use Interface::*;
        let interfaces: &[Interface] = match (self, self.family()) {
            (Self::Retried | Self::Once | Self::Progress, _) | (_, Family::Workflows) => &[Rust],
            (Self::Scheduled | Self::Requeue | Self::RunNow, _) => &[Rust, Http, Cli],
            (Self::Secrets | Self::Change, _) => &[Rust, Transaction, Http, Cli],
            (_, Family::Listings) => &[Rust, Sql, Http, Cli],
            _ => &[Rust, Transaction, Sql, Http, Cli],
        };
        interfaces.contains(&interface) && (store == StoreKind::Postgres || !matches!(interface, Transaction | Sql))
    }

    /// Returns true if each item needs its own process.
    pub(crate) fn needs_command_per_item(self, interface: Interface) -> bool {
        interface == Interface::Cli && !matches!(self.family(), Family::Actions | Family::Listings)
    }

    /// Returns the other libraries that have the feature on this store and through this interface.
    pub(crate) fn peers(self, store: StoreKind, interface: Interface) -> &'static [Library] {
        use Library::*;
        match (store, interface, self) {
            // On Redis, apalis cannot fetch once about 8,000 delayed or retried tasks are due.
            (StoreKind::Redis, Interface::Rust, Self::Plain | Self::Idempotent) => &[Apalis],
            (StoreKind::Postgres, Interface::Rust, _) => match self {
                Self::Plain | Self::Delayed => &[River, Graphile, Apalis],
                // graphile_worker has a fixed backoff of several seconds.
                Self::Retried | Self::Idempotent => &[River, Apalis],
                Self::Unique => &[River, Graphile],
                Self::Ordered => &[Graphile, Dbos],
                Self::Limited | Self::Rated | Self::Signals => &[Dbos],
                Self::Scheduled | Self::List | Self::SearchTask => &[River],
                _ if self.family() == Family::Workflows => &[Dbos],
                _ if self.family() == Family::Actions => &[Graphile],
                _ => &[],
            },
            (_, Interface::Transaction, Self::Plain | Self::Delayed | Self::Unique) => &[River, Graphile],
            (_, Interface::Transaction, Self::Idempotent) => &[River],
            (_, Interface::Transaction, Self::Ordered | Self::Cancel | Self::Change) => &[Graphile],
            (_, Interface::Sql, Self::Plain | Self::Delayed | Self::Unique | Self::Ordered) => &[Graphile],
            _ => &[],
        }
    }
}
