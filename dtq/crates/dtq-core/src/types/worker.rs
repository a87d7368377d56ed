//! The types of `dtq::types::worker`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::buildable;
use super::id::TaskId;
use super::name::QueueName;
use super::timestamp::Timestamp;

/// The id of a worker, such as `web-3-5f2c9a1b7d3e4a60`: the host name, if the system reports it, and a random number,
/// so that each start has an id of its own.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WorkerId(String);

impl WorkerId {
    /// Creates an id with the given text, for tools and tests. It must be unique among live workers.
    pub fn named(name: impl Into<String>) -> Self {
        Self(name.into())
    }

    /// Returns the id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the host name with the first four digits of the number, or the whole id if it has another form.
    #[doc(hidden)]
    pub fn short(&self) -> &str {
        let Some((host, number)) = self.0.rsplit_once('-') else { return &self.0 };
        if number.len() != 16 {
            return &self.0;
        }
        self.0.get(..host.len() + "-5f2c".len()).unwrap_or(&self.0)
    }
}

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

buildable!(
    /// A worker's heartbeat record.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct WorkerInfo {
        /// The worker's id.
        pub id: WorkerId,
        /// The queues that it claims tasks from, in order.
        pub queues: Vec<QueueName>,
        /// The names and aliases of its tasks, [`WorkerInfo::MAX_TASKS`] at most; empty when the worker does not report
        /// them.
        pub tasks: Vec<String>,
        /// Its capacity: the maximum number of tasks that it runs at once.
        pub concurrency: u32,
        /// The number of slots in use, by handlers of tasks and messages.
        pub running: u32,
        /// The maximum number of plain functions that it runs at once.
        pub threads: u32,
        /// The number of plain functions that it is running, excluding those in [`Self::hanging`].
        pub busy_threads: u32,
        /// The number of used slots whose plain function still runs although its attempt has ended, by a timeout or a
        /// cancellation. Such a function keeps its slot until it returns.
        pub hanging: u32,
        /// What the worker cannot do: because it is [stalled][`Liveness::stalled`], or because its store calls keep
        /// failing although its heartbeats arrive.
        ///
        /// [`Liveness::stalled`]: https://docs.rs/dtq/latest/dtq/struct.Liveness.html#method.stalled
        pub stalled: Option<String>,
        /// The version of its program; empty if it is unknown. See [`WorkerConfig::version`].
        ///
        /// [`WorkerConfig::version`]: https://docs.rs/dtq/latest/dtq/struct.WorkerConfig.html#method.version
        pub version: String,
        /// The tasks that it has been running for the longest time, the longest first; [`WorkerInfo::MAX_LONGEST`] at
        /// most.
        pub longest_running: Vec<RunningTask>,
        /// The time of its first heartbeat, by the store's clock. The store ignores the value that a worker sends.
        pub started_at: Timestamp,
        /// The time of its latest heartbeat, by the store's clock. The store ignores the value that a worker sends.
        pub last_heartbeat_at: Timestamp,
        /// A hash of its tasks, limits, schedules and queues. It is equal for workers with the same code and queues.
        #[doc(hidden)]
        pub manifest: String,
    }
);

impl WorkerInfo {
    /// The maximum number of task names in a heartbeat.
    pub const MAX_TASKS: usize = 1000;

    /// The maximum number of running tasks in a heartbeat.
    pub const MAX_LONGEST: usize = 5;

    /// Returns the record of an idle worker with one slot, and without queues and tasks.
    #[doc(hidden)]
    pub fn new(id: WorkerId) -> Self {
        Self {
            id,
            queues: Vec::new(),
            tasks: Vec::new(),
            concurrency: 1,
            running: 0,
            threads: 1,
            busy_threads: 0,
            hanging: 0,
            stalled: None,
            version: String::new(),
            longest_running: Vec::new(),
            manifest: String::new(),
            started_at: Timestamp::default(),
            last_heartbeat_at: Timestamp::default(),
        }
    }

    /// Returns true if it has a free slot, but no thread for another plain function.
    #[doc(hidden)]
    pub fn lacks_threads(&self) -> bool {
        // `threads` is 0 if the stored heartbeat lacks the field. An idle worker must not count as busy then.
        self.busy_threads >= self.threads.max(1) && self.running < self.concurrency
    }

    /// Returns true when the worker has a task with this name, or does not report all its names.
    #[doc(hidden)]
    pub fn may_have_task(&self, task: &str) -> bool {
        self.tasks.is_empty() || self.tasks.len() >= Self::MAX_TASKS || self.tasks.iter().any(|name| name == task)
    }
}

buildable!(
    /// A task that a worker is running.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    #[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
    #[non_exhaustive]
    pub struct RunningTask {
        /// The task's id.
        pub id: TaskId,
        /// The task's name.
        pub task: String,
        /// When the attempt began.
        pub since: Timestamp,
    }
);

buildable!(
    /// A deployment of a program's version: see [`Client::versions`].
    ///
    /// [`Client::versions`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.versions
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct ProgramVersion {
        /// The version, as in [`WorkerInfo::version`].
        pub name: String,
        /// When its first worker started.
        pub since: Timestamp,
    }
);

impl ProgramVersion {
    /// How many deployments a store keeps.
    pub const MAX_KEPT: usize = 100;
}
