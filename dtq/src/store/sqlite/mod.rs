//! The embedded store: one SQLite file and no server. Several processes may share the file.
//!
//! One thread of each process writes and commits in groups. Another thread reads over its own connection. A claim, an
//! enqueue or a settle is one transaction, as the contract requires.

mod actions;
mod audit;
mod cancellations;
mod claim;
mod cleanup;
mod clock_steps;
mod connection;
mod dead_letters;
mod definitions;
mod deliveries;
mod enqueue;
mod errors;
mod event_log;
mod events;
mod inspect;
mod lease_token;
mod listing;
mod locks;
mod may_start;
mod notifications;
mod once;
mod opening;
mod options;
mod other_processes;
mod probe;
mod pruning;
mod queue_row;
mod queues;
mod reader;
mod reclaim;
mod redelivery;
mod renew;
mod reports;
mod schedule_changes;
mod schedule_runs;
mod schedules;
mod schema;
mod series;
mod settle;
mod suspects;
mod task_format;
mod task_keys;
mod task_limits;
mod transaction;
mod transitions;
mod turns;
mod wait;
mod waiters;
mod workers;
mod workflows;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use tokio::sync::oneshot;

pub use options::{SqliteOptions, Synchronous};

use connection::Location;
use errors::{Fault, Outcome, unusable};
use opening::Opening;
use other_processes::Watch;
use reader::{Reader, Reading, View};
use transaction::Txn;
use waiters::{Waiters, Watcher};
use writer::{Call, Message, Writer};

use super::call_counts::counted;
use super::{
    ActionOutcome, ActionRequest, Advance, AuditQuery, BATCH, CancellationQuery, Cancellations, Claim, Claimed,
    DeadLetterPage, DeadLetterQuery, Declaration, Declared, Description, Enqueued, EventQuery, Heartbeat, History,
    LimitsDeclaration, LimitsRequest, Measurement, OnceEnd, OnceRequest, OnceState, PauseRequest, PruneRequest, Pruned,
    Renewal, Renewed, Report, Result, RunOutcome, ScheduleOutcome, ScheduleRequest, ScheduleRun, Schedules,
    SeriesQuery, Settled, Settlement, Signal, Store, StoreError, StoredPoints, TaskPage, TaskQuery, Wait, Warning,
};
use crate::types::{
    AuditEntry, Delivery, EventPage, NewTask, QueueLimits, QueueName, QueueStats, Record, TaskId, Timestamp, Version,
    WorkerId, WorkerInfo,
};

/// A store that keeps tasks in a SQLite database. Clones share the same store; its threads end with the last clone.
#[derive(Clone)]
pub struct SqliteStore {
    inner: Arc<Inner>,
}

struct Inner {
    /// The path, for error messages.
    name: Arc<str>,
    options: SqliteOptions,
    signals: Arc<Waiters>,
    writer: Sender<Message>,
    /// `None` for an in-memory database, which only the writer's connection can read.
    reader: Option<Sender<Reading>>,
}

impl SqliteStore {
    /// Opens the database at `path`, and creates the file if it is missing. Its directory must exist.
    ///
    /// # Errors
    /// Returns [`StoreError::Unusable`] if the file cannot be created, read or written, or is not a database. The same
    /// applies to a database of another program or another version of dtq.
    ///
    /// A locked file or a full disk is not an error here. Store calls then open the file as soon as possible, and each
    /// waits for the busy timeout.
    pub fn open(path: impl AsRef<Path>, options: SqliteOptions) -> Result<Self> {
        let path = path.as_ref();
        let name: Arc<str> = path.to_string_lossy().into();
        if path.as_os_str() == ":memory:" {
            return Self::in_memory(options);
        }
        // An absolute path does not depend on the current directory, and SQLite gives no file name in it a special
        // meaning.
        let path = std::path::absolute(path).map_err(|error| unusable(&name, error.to_string()))?;
        Self::start(Location::File(path), name, options)
    }

    /// Creates a database in this process's memory. Only this handle and its clones can use it, and it is deleted with
    /// the last of them.
    ///
    /// # Errors
    /// Returns [`StoreError::Unusable`] if there is not enough memory, or no thread can be started.
    pub fn in_memory(options: SqliteOptions) -> Result<Self> {
        Self::start(Location::Memory, ":memory:".into(), options)
    }

    fn start(place: Location, name: Arc<str>, options: SqliteOptions) -> Result<Self> {
        let (limit, event_log) = (options.busy_timeout, options.event_log);
        let clock = options.clock.clone();
        let signals = Arc::new(Waiters::default());
        let shared = matches!(place, Location::File(_));
        let (at, with) = (place.clone(), options.clone());
        let open = Box::new(move |limit| connection::writer(&at, &with, limit));
        let writing = Opening::begin(&name, limit, open)?;
        let reader = if shared {
            let with = options.clone();
            let open = Box::new(move |limit| connection::reader(&place, &with, limit));
            let reader = Reader::spawn(Opening::begin(&name, limit, open)?, clock.clone());
            Some(reader.map_err(|error| no_thread(&name, &error))?)
        } else {
            None
        };
        let watch = Watch { signals: Arc::clone(&signals), shared, seen: None };
        let writer = Writer::spawn(writing, move |database| Writer::new(database, clock, watch, event_log));
        let writer = writer.map_err(|error| no_thread(&name, &error))?;
        Ok(Self { inner: Arc::new(Inner { name, options, signals, writer, reader }) })
    }

    /// Sends `work` to the writer thread. It runs even if the returned receiver is dropped.
    fn send_job<T, F>(&self, operation: &'static str, work: F) -> Result<Answer<T>>
    where
        T: Send + 'static,
        F: Fn(&mut Txn<'_>) -> Outcome<T> + Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        let store = Arc::clone(&self.inner.name);
        let job = Box::new(Call { operation, store, work, value: None, reply });
        self.inner.writer.send(Message::Job(job)).map_err(|_| self.ended(operation))?;
        Ok(answer)
    }

    /// Registers a waiting call until the guard is dropped. While calls are waiting, the writer checks for commits of
    /// other processes.
    fn watch(&self) -> Watcher<'_> {
        let watcher = self.inner.signals.watch();
        if self.inner.reader.is_some() && !self.inner.signals.is_checking() {
            // If the writer has ended, the next call returns the error.
            let _ = self.inner.writer.send(Message::Check);
        }
        watcher
    }

    async fn write<T, F>(&self, operation: &'static str, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: Fn(&mut Txn<'_>) -> Outcome<T> + Send + 'static,
    {
        let answer = self.send_job(operation, work)?;
        self.await_answer(operation, answer).await
    }

    /// Writes a long list in transitions of [`BATCH`] items. All are sent to the writer at once, so they can share a
    /// commit.
    async fn write_batches<I, T, F>(&self, operation: &'static str, items: Vec<I>, work: F) -> Result<Vec<T>>
    where
        I: Send + 'static,
        T: Send + 'static,
        F: Fn(&mut Txn<'_>, &[I]) -> Outcome<Vec<T>> + Clone + Send + 'static,
    {
        let mut answers = Vec::with_capacity(items.len().div_ceil(BATCH));
        for batch in batches(items) {
            let work = work.clone();
            answers.push(self.send_job(operation, move |txn| work(txn, &batch))?);
        }
        let mut all = Vec::new();
        for answer in answers {
            all.extend(self.await_answer(operation, answer).await?);
        }
        Ok(all)
    }

    async fn read<T, F>(&self, operation: &'static str, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: Fn(&View<'_>) -> Outcome<T> + Send + 'static,
    {
        let Some(reader) = &self.inner.reader else {
            return self.write(operation, move |txn| work(&txn.view()?)).await;
        };
        let (reply, answer) = oneshot::channel();
        let name = Arc::clone(&self.inner.name);
        let job = Box::new(move |reader: Result<&Reader, &Fault>| {
            // The caller may have dropped the receiver.
            let value = reader
                .map_err(|fault| fault.to_error(operation, &name))
                .and_then(|reader| reader.view(work).map_err(|fault| fault.to_error(operation, &name)));
            let _ = reply.send(value);
        });
        reader.send(job).map_err(|_| self.ended(operation))?;
        self.await_answer(operation, answer).await
    }

    async fn await_answer<T>(&self, operation: &'static str, answer: Answer<T>) -> Result<T> {
        let began = Instant::now();
        counted(operation, began, answer.await.unwrap_or_else(|_| Err(self.ended(operation))))
    }

    /// The error of a store whose thread has ended. Only a panic ends a thread before its last handle is dropped.
    fn ended(&self, operation: &'static str) -> StoreError {
        unusable(&self.inner.name, format!("{operation}: the store's thread has ended; open the store again"))
    }
}

type Answer<T> = oneshot::Receiver<Result<T>>;

fn no_thread(name: &str, error: &std::io::Error) -> StoreError {
    unusable(name, format!("no thread can be started: {error}"))
}

fn batches<I>(items: Vec<I>) -> Vec<Vec<I>> {
    if items.len() <= BATCH {
        return if items.is_empty() { Vec::new() } else { vec![items] };
    }
    let mut items = items.into_iter();
    std::iter::from_fn(|| Some(items.by_ref().take(BATCH).collect::<Vec<_>>()).filter(|batch| !batch.is_empty()))
        .collect()
}

impl std::fmt::Debug for SqliteStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SqliteStore").field("path", &self.inner.name).finish_non_exhaustive()
    }
}

#[async_trait]
impl Store for SqliteStore {
    fn address(&self) -> &str {
        &self.inner.name
    }

    async fn probe(&self) -> Result<Vec<Warning>> {
        self.check_settings().await
    }

    async fn describe(&self) -> Result<Description> {
        self.describe_settings().await
    }

    async fn dedicated(&self) -> Result<Arc<dyn Store>> {
        // All I/O already runs on the store's own threads.
        Ok(Arc::new(self.clone()))
    }

    async fn enqueue(&self, tasks: Vec<NewTask>) -> Result<Vec<Enqueued>> {
        self.write_batches("enqueue", tasks, enqueue::run).await
    }

    async fn claim(&self, claim: Claim) -> Result<Claimed> {
        self.write("claim", move |txn| claim::run(txn, &claim)).await
    }

    async fn may_start(&self, deliveries: Vec<Delivery>) -> Result<Vec<bool>> {
        self.write_batches("may_start", deliveries, may_start::run).await
    }

    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<Settled>> {
        self.write_batches("settle", settlements, settle::run).await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Vec<Renewed>> {
        let Renewal { worker, leases, lease } = renewal;
        self.write_batches("renew", leases, move |txn, leases| renew::run(txn, &worker, leases, lease)).await
    }

    async fn wait(&self, wait: Wait) -> Result<()> {
        self.wait_for_work(wait).await
    }

    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        self.await_cancellations(query).await
    }

    async fn report(&self, reports: Vec<Report>) -> Result<Vec<bool>> {
        self.write_batches("report", reports, reports::run).await
    }

    async fn begin_once(&self, request: OnceRequest) -> Result<OnceState> {
        self.write("begin_once", move |txn| once::begin(txn, &request)).await
    }

    async fn end_once(&self, end: OnceEnd) -> Result<bool> {
        self.write("end_once", move |txn| once::end(txn, &end)).await
    }

    async fn history(&self, workflow: &TaskId) -> Result<History> {
        let workflow = workflow.clone();
        self.read("history", move |view| workflows::history(view, &workflow)).await
    }

    async fn advance(&self, advance: Advance) -> Result<bool> {
        self.write("advance", move |txn| workflows::advance(txn, &advance)).await
    }

    async fn unfinished_steps(&self, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>> {
        let workflow = workflow.clone();
        self.read("unfinished_steps", move |view| workflows::unfinished_steps(view, &workflow)).await
    }

    async fn signal(&self, signal: Signal) -> Result<bool> {
        self.write("signal", move |txn| workflows::signal(txn, &signal)).await
    }

    async fn find_by_key(&self, queue: &QueueName, key: &str) -> Result<BTreeMap<String, TaskId>> {
        let (queue, key) = (queue.clone(), key.to_owned());
        self.read("find_by_key", move |view| task_keys::find(view, &queue, &key)).await
    }

    async fn declare_schedules(&self, declaration: Declaration) -> Result<Declared> {
        self.write("declare_schedules", move |txn| schedule_changes::declare(txn, &declaration)).await
    }

    async fn change_schedule(&self, request: ScheduleRequest) -> Result<ScheduleOutcome> {
        self.write("change_schedule", move |txn| schedule_changes::change(txn, &request)).await
    }

    async fn run_schedule(&self, run: ScheduleRun) -> Result<RunOutcome> {
        self.write("run_schedule", move |txn| schedule_runs::run_schedule(txn, &run)).await
    }

    async fn schedules(&self, queue: &QueueName) -> Result<Schedules> {
        let queue = queue.clone();
        self.read("schedules", move |view| schedules::list(view, &queue)).await
    }

    async fn get(&self, id: &TaskId) -> Result<Option<Record>> {
        let id = id.clone();
        self.read("get", move |view| inspect::get(view, &id)).await
    }

    async fn dead_letters(&self, query: DeadLetterQuery) -> Result<DeadLetterPage> {
        self.read("dead_letters", move |view| dead_letters::list(view, &query)).await
    }

    async fn act(&self, mut request: ActionRequest) -> Result<Vec<ActionOutcome>> {
        let (operation, targets) = (request.action.audited_as().as_str(), std::mem::take(&mut request.targets));
        self.write_batches(operation, targets, move |txn, targets| actions::act(txn, &request, targets)).await
    }

    async fn prune(&self, request: PruneRequest) -> Result<Pruned> {
        self.write("prune", move |txn| pruning::run(txn, &request)).await
    }

    async fn list(&self, query: TaskQuery) -> Result<TaskPage> {
        self.read("list", move |view| listing::list(view, &query)).await
    }

    async fn stats(&self, queue: &QueueName) -> Result<QueueStats> {
        let queue = queue.clone();
        self.read("stats", move |view| inspect::stats(view, &queue)).await
    }

    async fn oldest_ready(&self, queue: &QueueName) -> Result<Option<Timestamp>> {
        let queue = queue.clone();
        self.read("oldest_ready", move |view| inspect::oldest_ready(view, &queue)).await
    }

    async fn next_due(&self, queue: &QueueName) -> Result<Option<Duration>> {
        let queue = queue.clone();
        self.read("next_due", move |view| inspect::next_due(view, &queue)).await
    }

    async fn add_to_series(&self, queue: &QueueName, measurement: Measurement) -> Result<()> {
        let queue = queue.clone();
        self.write("add_to_series", move |txn| series::add(txn, &queue, &measurement)).await
    }

    async fn series(&self, query: SeriesQuery) -> Result<StoredPoints> {
        self.read("series", move |view| series::read(view, &query)).await
    }

    async fn take_sampling_turn(&self) -> Result<Option<Timestamp>> {
        self.write("take_sampling_turn", series::take_sampling_turn).await
    }

    async fn pause(&self, request: PauseRequest) -> Result<bool> {
        self.write("pause", move |txn| queues::pause(txn, &request)).await
    }

    async fn set_limits(&self, request: LimitsRequest) -> Result<()> {
        self.write("set_limits", move |txn| queues::set(txn, &request)).await
    }

    async fn declare_limits(&self, declaration: LimitsDeclaration) -> Result<()> {
        self.write("declare_limits", move |txn| queues::declare(txn, &declaration)).await
    }

    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits> {
        let queue = queue.clone();
        self.read("limits", move |view| queues::limits(view, &queue)).await
    }

    async fn queues(&self) -> Result<Vec<QueueName>> {
        self.read("queues", inspect::queues).await
    }

    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>> {
        self.read("audit", move |view| audit::list(view, &query)).await
    }

    async fn events(&self, query: EventQuery) -> Result<EventPage> {
        self.read_events(query).await
    }

    async fn has_event_gap(&self, query: &EventQuery) -> Result<bool> {
        let after = query.after.clone();
        self.read("events", move |view| events::has_gap(view, &after)).await
    }

    async fn define(&self, definitions: BTreeMap<String, String>) -> Result<()> {
        self.write("define", move |txn| definitions::define(txn, &definitions)).await
    }

    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>> {
        let name = name.map(str::to_owned);
        self.read("definitions", move |view| definitions::read(view, name.as_deref())).await
    }

    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<Timestamp> {
        self.write("heartbeat", move |txn| workers::heartbeat(txn, &heartbeat)).await
    }

    async fn farewell(&self, worker: &WorkerId) -> Result<()> {
        let worker = worker.clone();
        self.write("farewell", move |txn| workers::farewell(txn, &worker)).await
    }

    async fn versions(&self) -> Result<Vec<Version>> {
        self.read("versions", workers::versions).await
    }

    async fn workers(&self) -> Result<Vec<WorkerInfo>> {
        self.read("workers", workers::workers).await
    }
}
