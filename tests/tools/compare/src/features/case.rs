//! One measurement of the feature benchmark, and its figures.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::feature::{Family, Feature, Interface};
use crate::contenders::Library;
use crate::stores::StoreKind;

/// What one process does, on a new store.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Case {
    pub(crate) store: StoreKind,
    pub(crate) feature: Feature,
    pub(crate) interface: Interface,
    pub(crate) library: Library,
    /// True if dtq is that of another commit.
    pub(crate) is_baseline: bool,
    /// The multiple of the usual size.
    pub(crate) scale: f64,
    pub(crate) items: usize,
    pub(crate) workers: usize,
    pub(crate) concurrency: usize,
}

/// A timed part of a case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The application's calls, until they have taken effect.
    Call,
    /// From the start of the workers until all items have run.
    Run,
    /// Both.
    Total,
}

/// A figure of a phase. Times are in microseconds, and sizes in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Measure {
    Time,
    ServerCpu,
    /// That of the producer, the workers, the HTTP server, the commands and SQLite.
    ProcessCpu,
    /// How far the peak memory of the process has exceeded its memory before the phase.
    Memory,
    /// How much the store has grown.
    StoreSize,
    /// The number of steps that had run when the first workflow ended.
    RunsAtFirstEnd,
}

impl Case {
    /// Returns the number of tasks, workflows or schedules that the producer creates.
    pub(crate) fn calls(&self) -> usize {
        self.items / self.items_per_call()
    }

    pub(crate) fn items_per_call(&self) -> usize {
        self.feature.items_per_call(self.items)
    }

    /// Returns the interface that creates the tasks. Rust does so if the tasks are only there to be called upon.
    pub(crate) fn enqueue_interface(&self) -> Interface {
        match self.feature.family() {
            Family::Tasks | Family::Schedules | Family::Workflows => self.interface,
            Family::Signals | Family::Actions | Family::Listings => Interface::Rust,
        }
    }

    /// Returns the delay of each task. A transaction's tasks must not be due before the store has applied it.
    pub(crate) fn delay(&self) -> Option<Duration> {
        match (self.feature, self.interface) {
            (Feature::Delayed, Interface::Rust) => Some(Duration::from_millis(1)),
            (Feature::Delayed | Feature::RunNow, _) => Some(Duration::from_secs(3600)),
            _ => None,
        }
    }

    pub(crate) fn contender(&self) -> &'static str {
        if self.is_baseline { "baseline" } else { self.library.name() }
    }
}

/// Shows the store, the feature, the interface and the size in columns.
impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (store, feature, interface) = (name(&self.store), name(&self.feature), name(&self.interface));
        write!(f, "{store:9}{feature:15}{interface:12}{:>7}", self.items)
    }
}

impl Phase {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Call => "call",
            Self::Run => "run",
            Self::Total => "total",
        }
    }
}

impl Measure {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Time => "time",
            Self::ServerCpu => "server CPU",
            Self::ProcessCpu => "process CPU",
            Self::Memory => "memory",
            Self::StoreSize => "store size",
            Self::RunsAtFirstEnd => "steps",
        }
    }
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
