//! Shared by the tests of workers: a client, a worker, and a probe that records what handlers do.

use std::cell::Cell;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq::types::{ErrorKind, Record, Status};
use dtq::{App, Client, Handle, RunningWorker, Worker, WorkerConfig};
use tokio::sync::Semaphore;

use crate::{DEFAULT, World, drains, eventually, queue};

const HOUR: Duration = Duration::from_secs(3600);

/// The longest possible lease.
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The shared state of every task: what handlers did, and a gate that blocks them.
#[derive(Debug, Clone)]
pub struct Probe(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    notes: Mutex<Vec<String>>,
    gate: Semaphore,
    inside: AtomicUsize,
    most: AtomicUsize,
}

impl Default for Probe {
    fn default() -> Self {
        let (inside, most) = Default::default();
        Self(Arc::new(Inner { notes: Mutex::default(), gate: Semaphore::new(0), inside, most }))
    }
}

impl Probe {
    /// Records a line.
    pub fn note(&self, text: impl Into<String>) {
        self.0.notes.lock().unwrap().push(text.into());
    }

    /// All recorded lines, in order.
    pub fn notes(&self) -> Vec<String> {
        self.0.notes.lock().unwrap().clone()
    }

    /// How often this line was recorded.
    pub fn count(&self, text: &str) -> usize {
        self.notes().iter().filter(|note| *note == text).count()
    }

    /// Waits until this line was recorded `times` times. The time limit applies to each of them.
    pub async fn wait_for(&self, text: &str, times: usize) {
        let missing = async || times.saturating_sub(self.count(text)) as u64;
        drains(&format!("missing of {times} times {text:?}"), missing).await;
    }

    /// Waits until the test opens the gate.
    pub async fn gate(&self) {
        self.0.gate.acquire().await.unwrap().forget();
    }

    /// Lets this many handlers pass the gate.
    pub fn open(&self, tasks: usize) {
        self.0.gate.add_permits(tasks);
    }

    /// Counts a handler while its future runs.
    pub async fn inside<T>(&self, future: impl Future<Output = T>) -> T {
        let now = self.0.inside.fetch_add(1, Ordering::SeqCst) + 1;
        self.0.most.fetch_max(now, Ordering::SeqCst);
        let done = future.await;
        self.0.inside.fetch_sub(1, Ordering::SeqCst);
        done
    }

    /// The number of running handlers.
    pub fn now_inside(&self) -> usize {
        self.0.inside.load(Ordering::SeqCst)
    }

    /// The highest number of handlers that ran at once.
    pub fn most_inside(&self) -> usize {
        self.0.most.load(Ordering::SeqCst)
    }
}

/// A client and a probe for a store.
pub struct WorkerFixture<'w> {
    /// The store and its clock.
    pub w: &'w World,
    /// A client of the store.
    pub client: Client,
    /// The state that the workers give to their tasks.
    pub probe: Probe,
}

impl<'w> WorkerFixture<'w> {
    /// Creates a client for this store.
    pub fn new(w: &'w World) -> Self {
        Self { w, client: w.client(), probe: Probe::default() }
    }

    /// An app with the shared state of all tasks in this program.
    pub fn app(&self) -> App {
        let mut app = App::new();
        app.state(self.probe.clone());
        app
    }

    /// Settings for checks: a lease that is longer than the changes of the clock while a task runs, and short polling
    /// intervals.
    pub fn config() -> WorkerConfig {
        let mut config = WorkerConfig::new().queues([queue(DEFAULT)]).concurrency(8).lease(DAY);
        config.poll = Duration::from_millis(20);
        config.heartbeat = Duration::from_secs(1);
        config
    }

    /// Starts a worker of the default queue.
    pub async fn worker(&self) -> RunningWorker {
        self.worker_with(Self::config()).await
    }

    /// Starts a worker with these settings.
    pub async fn worker_with(&self, config: WorkerConfig) -> RunningWorker {
        Worker::new(self.client.clone(), self.app(), config).unwrap().start().await.unwrap()
    }

    /// Waits until a task has this status, and returns its record.
    pub async fn reaches<T>(&self, handle: &Handle<T>, status: Status) -> Record {
        eventually(&format!("{} is {status}", handle.id()), || async {
            self.w.get(handle.id()).await.filter(|record| record.status == status)
        })
        .await
    }

    /// Moves the clock once for each delay of a task, until it has ended. A delay may be up to an hour long.
    pub async fn runs_out<T>(&self, handle: &Handle<T>) -> Record {
        let waited = Cell::new(None);
        let status = Cell::new(None);
        eventually(&format!("{} ends", handle.id()), || async {
            let record = self.w.get(handle.id()).await?;
            if status.replace(Some(record.status)) != Some(record.status) {
                // Shown if the test fails.
                eprintln!(
                    "{} is {} in attempt {}, due at {:?}",
                    record.id, record.status, record.attempt, record.due_at
                );
            }
            let waits = matches!(record.status, Status::Retrying | Status::Delayed | Status::Waiting);
            if waits && waited.replace(record.due_at) != record.due_at {
                // After a short wait, the task may have ended since it was read. A whole hour, the default retention,
                // would then delete its record.
                let is_long_wait = record.due_at.is_some_and(|due| due.since(self.w.now()) > HOUR / 2);
                self.w.advance(if is_long_wait { HOUR } else { HOUR / 2 });
            }
            record.status.is_terminal().then_some(record)
        })
        .await
    }
}

/// The failed attempts of a record: number, kind and message.
pub fn failures(record: &Record) -> Vec<(u32, ErrorKind, &str)> {
    record.attempts.iter().map(|one| (one.number, one.failure.kind, one.failure.message.as_str())).collect()
}
