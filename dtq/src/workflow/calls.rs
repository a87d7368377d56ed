//! Calls, and how each execution finds the stored ones.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::task::definition::TaskDef;
use crate::types::{NewTask, Timestamp};

/// A call, as it is compared with the calls of later executions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Called {
    pub(super) task: String,
    /// Other names of the task, such as its former names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    /// A hash of each argument, for a call of many of its values in all tasks.
    args: BTreeMap<String, u64>,
    /// The number of tasks, for a call of many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) parts: Option<u32>,
    /// The program that made the call, and when its worker started, by the store's clock.
    build: u64,
    #[serde(default)]
    pub(super) since: i64,
    /// How many messages the function had received, and its time then.
    pub(super) after: usize,
    #[serde(default)]
    pub(super) at: i64,
    /// The steps whose failure the function had received.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) caught: Vec<u32>,
    /// How often the workflow had been requeued.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) requeues: u32,
    /// True if the workflow neither waits for the task nor cancels it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) detached: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde calls it")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Called {
    pub(super) fn new(def: &TaskDef, tasks: &[NewTask], parts: Option<u32>, detached: bool) -> Self {
        let mut args = BTreeMap::new();
        for task in tasks {
            let fields: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(&task.payload).unwrap_or_default();
            for (name, value) in fields {
                let values = args.entry(name).or_insert(NO_VALUES);
                *values = hash(*values, value.get().as_bytes());
            }
        }
        let aliases = def.aliases.iter().map(ToString::to_string).collect();
        Self { task: def.name.to_owned(), aliases, args, parts, build: *BUILD, detached, ..Self::default() }
    }

    /// Returns the name of the step, by default that of its task.
    pub(super) fn name(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.task)
    }

    /// Returns true if a new call continues this stored one.
    pub(super) fn is_same(&self, new: &Self) -> bool {
        match &new.name {
            Some(name) => self.name() == name,
            None => self.name.is_none() && self.is_same_task(new) && self.changed(new).is_empty(),
        }
    }

    /// Returns true if a new call has the same task. During a deployment, either program may be the newer one.
    pub(super) fn is_same_task(&self, new: &Self) -> bool {
        let is_same = self.task == new.task || new.aliases.contains(&self.task) || self.aliases.contains(&new.task);
        is_same && self.parts.is_some() == new.parts.is_some()
    }

    /// Returns the arguments that both calls have, with different values.
    fn changed(&self, new: &Self) -> Vec<&str> {
        let differs = |(name, value): &(&String, &u64)| new.args.get(*name).is_some_and(|new| new != *value);
        self.args.iter().filter(differs).map(|(name, _)| name.as_str()).collect()
    }

    /// Returns true if a program made this call that started later than the one that executes the workflow.
    pub(super) fn is_newer_than(&self, since: Timestamp) -> bool {
        self.build != *BUILD && self.since > since.as_millis()
    }

    /// Takes the arguments with which a failed step is repeated.
    pub(super) fn correct(&mut self, new: &Self) {
        self.args.clone_from(&new.args);
    }

    /// Returns an error if a new call may stand for this stored one, which the execution has not made.
    pub(super) fn check(&self, new: &Self, was_requeued: bool) -> Result<(), Stop> {
        let task = &self.task;
        let args = match &self.changed(new)[..] {
            [] => String::new(),
            args => format!(" (changed arguments: {})", args.join(", ")),
        };
        if self.build == new.build && was_requeued && task == &new.task {
            return Err(Stop::never(format!(
                "`{task}` was called with other arguments before{args}: requeue the workflow with those, or enqueue a new one"
            )));
        }
        if self.build == new.build {
            return Err(Stop::from(format!(
                "the same program called `{task}` before, and `{}` now{args}: take times and random values \
                 from `flow` or from a step, and replace HashMap by BTreeMap",
                new.task
            )));
        }
        if self.is_same_task(new) && new.name.is_none() {
            return Err(Stop::from(format!(
                "this version calls `{}` with other arguments than the one that began{args}: add `.named(\"{task}\")` to \
                 continue with the stored step, or another name for a new one",
                new.task
            )));
        }
        Ok(())
    }

    /// Returns the error for a new call that continues this one with another number of tasks.
    pub(super) fn resized(&self, new: &Self) -> Stop {
        let tasks = |call: &Self| call.parts.map_or("one task".to_owned(), |parts| format!("{parts} tasks"));
        Stop::from(format!(
            "the step `{}` was called with {}, and now with {}: give the new call another name with `.named(..)`",
            self.name(),
            tasks(self),
            tasks(new)
        ))
    }
}

/// Why an execution cannot continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stop {
    pub(super) reason: String,
    pub(super) next: Next,
}

/// When another execution may succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// After a correction of the program.
    Corrected,
    /// Soon, by a worker of a newer program.
    OtherWorker,
    Never,
}

impl Stop {
    pub(super) fn never(reason: String) -> Self {
        Self { reason, next: Next::Never }
    }
}

impl From<String> for Stop {
    fn from(reason: String) -> Self {
        Self { reason, next: Next::Corrected }
    }
}

/// Identifies the program: only a changed one may make other calls. Contains the beginning of the file, where linkers
/// write a build id, because some build systems set the same time for all files.
static BUILD: LazyLock<u64> = LazyLock::new(|| {
    let read = || {
        let mut file = File::open(std::env::current_exe()?)?;
        let metadata = file.metadata()?;
        let mut begin = [0; 4096];
        let size = metadata.len();
        let time = Timestamp::from(metadata.modified()?);
        file.read_exact(&mut begin)?;
        let parts = [&begin[..], &size.to_le_bytes(), &time.as_millis().to_le_bytes()];
        std::io::Result::Ok(parts.into_iter().fold(NO_VALUES, hash))
    };
    read().unwrap_or_default()
});

/// When the first worker of this process started.
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Called when a worker starts.
pub(crate) fn record_start() {
    LazyLock::force(&STARTED);
}

/// Returns for how long workers have run in this process.
pub(super) fn uptime() -> Duration {
    STARTED.elapsed()
}

const NO_VALUES: u64 = 0xcbf2_9ce4_8422_2325;

/// Adds a value to a hash: FNV-1a, because stored hashes must not change with the standard library.
fn hash(hash: u64, value: &[u8]) -> u64 {
    value.iter().chain(&[0]).fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
