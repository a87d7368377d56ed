//! What a worker keeps for workflows: threads for their functions, and a cache of suspended executions.

use std::collections::HashMap;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dtq_core::internal::clock::Clock;
use dtq_core::internal::lock;
use dtq_core::types::TaskId;
use hashlink::LinkedHashMap;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::errors::Stop;
use super::execution::Execution;
use super::function::Program;
use crate::handler::panics;
use crate::handler::threads::Threads;
use crate::task::outcome::AttemptOutcome;

/// The maximum number of threads. They start on demand, and a function needs one only for microseconds.
const MAX_THREADS: usize = 256;

/// How long a function may run without reaching an `.await`.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The estimated size of an execution without its arguments and results, in bytes.
const EXECUTION_SIZE: usize = 8 << 10;

/// The threads and the cache of one worker.
pub struct Runtime {
    threads: Threads,
    cache: Mutex<Cache>,
    /// The workflows whose functions block their threads. Each token fires when its function has returned.
    hanging: Mutex<HashMap<TaskId, CancellationToken>>,
    host: Host,
    pub(super) max_result: usize,
}

/// What runs the workflows.
pub enum Host {
    /// A worker.
    Worker,
    /// A test, or a trial replay for the CLI. It is stricter about determinism, and does not wait for
    /// other versions. A test has the clock of its store.
    Check(Clock),
}

/// Suspended executions with their sizes, the least recently used first.
struct Cache {
    executions: LinkedHashMap<TaskId, (Box<Execution>, usize)>,
    size: usize,
    capacity: usize,
}

impl Runtime {
    /// Creates a runtime whose cache contains about `cache_size` bytes.
    pub fn new(cache_size: usize, host: Host) -> io::Result<Self> {
        let cache = Cache { executions: LinkedHashMap::new(), size: 0, capacity: cache_size };
        Ok(Self {
            threads: Threads::new(MAX_THREADS)?,
            cache: Mutex::new(cache),
            hanging: Mutex::default(),
            host,
            max_result: usize::MAX,
        })
    }

    /// Limits the size of a workflow's result, in bytes.
    pub(crate) fn with_max_result(mut self, limit: usize) -> Self {
        self.max_result = limit;
        self
    }

    pub(super) fn is_check(&self) -> bool {
        matches!(self.host, Host::Check(_))
    }

    /// Returns what measures the time between two reads of a history.
    pub(super) fn clock(&self) -> &Clock {
        match &self.host {
            Host::Worker => &Clock::System,
            Host::Check(clock) => clock,
        }
    }

    /// Takes an execution out of the cache.
    pub(super) fn take(&self, id: &TaskId) -> Option<Box<Execution>> {
        let mut cache = lock(&self.cache);
        let (execution, size) = cache.executions.remove(id)?;
        cache.size -= size;
        Some(execution)
    }

    /// Caches the execution of a workflow that is being suspended. An eviction has no effect on the workflow: its next
    /// attempt replays it.
    pub(super) fn put(&self, execution: Box<Execution>) {
        let id = execution.program().id.clone();
        let mut evicted = Vec::from_iter(self.take(&id));
        let mut cache = lock(&self.cache);
        // A large execution is the most expensive to replay, so it counts as at most half of the cache.
        let size = (EXECUTION_SIZE + execution.data_size()).min(cache.capacity / 2).max(EXECUTION_SIZE);
        cache.executions.insert(id, (execution, size));
        cache.size += size;
        while cache.size > cache.capacity
            && let Some((_, (oldest, size))) = cache.executions.pop_front()
        {
            cache.size -= size;
            evicted.push(oldest);
        }
        drop(cache);

        // This runs the destructors of the functions' variables. Their panics must not fail the current attempt.
        // `catch_sync` requires an outcome, which is not used.
        panics::catch_sync(|| {
            drop(evicted);
            AttemptOutcome::Succeeded(None)
        });
    }

    /// Runs code that polls a workflow function. It gets a thread outside of the program's runtime, so that the
    /// function can neither use Tokio nor stall other tasks. If the function panics or hangs, the workflow becomes
    /// blocked.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        program: &Program,
        work: impl FnOnce() -> Result<T, Stop> + Send + 'static,
    ) -> Result<T, Stop> {
        if self.is_hanging(&program.id) {
            return Err(blocks_thread());
        }

        let returned = CancellationToken::new();
        // The result comes through this channel. The thread's outcome is a placeholder, unless `work` panics.
        let (sender, mut receiver) = oneshot::channel();
        let mut running = std::pin::pin!(self.threads.thread(Some(&returned)).run_outside(move || {
            drop(sender.send(work()));
            AttemptOutcome::Succeeded(None)
        }));
        let outcome = loop {
            let activation_count = program.activation_count.load(Relaxed);
            if let Ok(outcome) = tokio::time::timeout(ACTIVATION_TIMEOUT, &mut running).await {
                break outcome;
            }
            // A long replay keeps starting activations, but a function that blocks its thread does not.
            if program.activation_count.load(Relaxed) == activation_count {
                lock(&self.hanging).insert(program.id.clone(), returned);
                return Err(blocks_thread());
            }
        };
        receiver.try_recv().unwrap_or_else(|_| Err(panicked(&outcome)))
    }

    /// Returns true if an earlier attempt of a workflow still blocks a thread. Each retry would otherwise block another
    /// one.
    fn is_hanging(&self, id: &TaskId) -> bool {
        let mut hanging = lock(&self.hanging);
        hanging.retain(|_, returned| !returned.is_cancelled());
        hanging.contains_key(id)
    }
}

fn blocks_thread() -> Stop {
    Stop::Blocked(format!(
        "its function has blocked its thread for {} s, or other workflow functions are blocking all threads: move \
         blocking work into a task, and call it with `flow.run(..)`",
        ACTIVATION_TIMEOUT.as_secs()
    ))
}

fn panicked(outcome: &AttemptOutcome) -> Stop {
    let message = outcome.failure().map(|failure| failure.message.as_str()).unwrap_or_default();
    // Outside of its runtime, Tokio panics with a message that names its version. `handler/panics.rs` has put "panicked
    // at FILE:LINE:COLUMN: " before that.
    Stop::Blocked(if message.contains("Tokio 1.x") {
        let location = message.split(": ").next().unwrap_or_default();
        format!(
            "it used Tokio and {location}: wait with `flow.sleep(..)`, and move I/O into a task that you call with \
             `flow.run(..)`"
        )
    } else {
        message.to_owned()
    })
}
