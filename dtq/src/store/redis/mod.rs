//! The store for Redis 6.2 or later, and Valkey.
//!
//! Each operation is one function of the Lua library in `lua/`, so it is atomic and takes one round trip. The Lua files
//! describe the keys and the format of a task. `key_names.rs` contains the key names that Rust uses, and
//! `task_format.rs` parses tasks.
//!
//! A command goes from `router.rs` to the `connections.rs` of one server. `cluster.rs` or `sentinels.rs` choose that server.
//!
//! How this store implements the contract:
//!
//! - A lease is the idle time of a stream entry in the consumer group's pending list. A renewal resets it to zero. The
//!   consumer name contains the length of the lease, and a claim of any worker reclaims entries that were idle for
//!   longer.
//! - A worker sends its heartbeat to each queue in which it owns tasks, so that each operation only needs the keys of
//!   one queue.
//! - The record of a task contains the entry of its latest settlement, which distinguishes a repeated settlement from a
//!   stale one. Without a record (retention zero), both return [`Settled::Stale`] without an event.
//! - If a cancellation was requested and the worker settles the task with anything but success, the task is cancelled
//!   immediately. The reply contains the status `cancelled`.
//! - A server that is out of memory rejects new tasks, but workers can still claim and settle.

mod actions;
mod address;
mod audit;
mod calls;
mod cancellations;
mod claim;
mod cluster;
mod connection;
mod connections;
mod credentials;
mod dead_letters;
mod definitions;
mod enqueue;
mod errors;
mod events;
mod exchange;
mod inspect;
mod key_names;
mod lease_token;
mod library;
mod listing;
mod may_start;
mod messages;
mod once;
mod probe;
mod pruning;
mod queues;
mod renew;
mod reply;
mod reports;
mod router;
mod schedules;
mod script;
mod sentinels;
mod series;
mod settle;
mod slots;
mod task_format;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
mod url;
mod wait;
mod workers;
mod workflows;

use std::collections::BTreeMap;
use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use tokio::runtime::Handle;

use self::connections::Settings;
pub use self::credentials::{Credentials, CredentialsProvider};
use self::key_names::Keys;
use self::router::Router;
use self::url::Url;
use super::{
    ActionOutcome, ActionRequest, Advance, AuditQuery, CancellationQuery, Cancellations, Claim, Claimed, ClusterStore,
    DeadLetterPage, DeadLetterQuery, Declaration, Declared, Description, Enqueued, EventQuery, Heartbeat, History,
    LimitsDeclaration, LimitsRequest, Measurement, OnceEnd, OnceRequest, OnceState, PauseRequest, PruneRequest, Pruned,
    Renewal, Renewed, Report, Result, RunOutcome, ScheduleOutcome, ScheduleRequest, ScheduleRun, Schedules,
    SeriesQuery, Settled, Settlement, Signal, Store, StoreError, StoredPoints, TaskPage, TaskQuery, Wait, Warning,
};
use crate::types::{
    AuditEntry, Delivery, EventPage, NewTask, QueueLimits, QueueName, QueueStats, Record, TaskId, Timestamp, Version,
    WorkerId, WorkerInfo,
};

const DEFAULT_PREFIX: &str = "dtq";

/// Options of a [`RedisStore`].
#[derive(Debug, Clone)]
pub struct RedisOptions {
    /// The prefix of all keys. Deployments with different prefixes are independent. Default: `dtq`. The `prefix` option of
    /// the URL also sets it.
    pub prefix: String,
    /// The maximum wait for a reply. For commands that block, it is added to their own time limit. Default: 5 s.
    pub response_timeout: Duration,
    /// The maximum wait for a connection. Default: 5 s.
    pub connect_timeout: Duration,
    /// The approximate maximum number of entries in each event log. An entry holds the events of one transition.
    /// Default: 4096.
    pub event_log: usize,
    /// Accepts a server that may evict unfinished tasks when its memory is full. Default: false.
    pub allow_eviction: bool,
    /// A callback for the login of each new connection, in place of a password in the URL. Sentinels do not get these
    /// credentials. Default: none.
    pub credentials: Option<CredentialsProvider>,
}

impl Default for RedisOptions {
    fn default() -> Self {
        Self {
            prefix: DEFAULT_PREFIX.to_owned(),
            response_timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(5),
            event_log: 4096,
            allow_eviction: false,
            credentials: None,
        }
    }
}

impl RedisOptions {
    /// Combines the options with those of the URL. The error describes the problem and its solution.
    fn merge(&mut self, url: &mut Url) -> Result<(), String> {
        if let Some(prefix) = url.prefix.take() {
            if ![DEFAULT_PREFIX, &prefix].contains(&self.prefix.as_str()) {
                return Err(format!(
                    "its URL has the prefix {prefix:?}, but RedisOptions has {:?}: set only one",
                    self.prefix
                ));
            }
            self.prefix = prefix;
        }
        if self.prefix.is_empty() || self.prefix.contains(['{', '}']) {
            return Err(format!(
                "the key prefix {:?} is empty or holds a brace; write one such as \"dtq\"",
                self.prefix
            ));
        }
        if let Some(credentials) = self.credentials.take() {
            if url.address.has_password() {
                return Err(
                    "it has a credentials callback: remove the password or the password_file from its URL".into()
                );
            }
            url.address = url.address.clone().with_credentials(Some(credentials));
        }
        Ok(())
    }
}

/// A store that keeps tasks in Redis or Valkey: one server, the primary that Sentinel names, or a cluster.
#[derive(Debug)]
pub struct RedisStore {
    router: Arc<Router>,
    /// The router for enqueues and signals. If they wait for replicas, they have their own connections, because WAIT
    /// delays all later commands of a connection.
    replicated: Arc<Router>,
    exchanges: Arc<exchange::Exchanges>,
    keys: Keys,
    waiting: wait::Waiting,
    /// The queues that this handle has added to the set of queues.
    listed: Mutex<HashSet<QueueName>>,
    senders: enqueue::Senders,
}

impl RedisStore {
    /// Creates a store at `redis://[user:password@]host[:port][/database]` or `unix:///path/to/socket`. This only
    /// parses the URL. The first call connects, and so does the next call after a failure.
    ///
    /// `redis+sentinel://[user:password@]host,host/name[/database]` connects to the primary that these sentinels name,
    /// and `redis+cluster://[user:password@]host,host` to the cluster of these nodes. With the option `replicas=N`, an
    /// enqueue succeeds only when N replicas have its tasks.
    ///
    /// The `prefix=NAME` option sets the prefix of all keys. With `password_file=FILE`, each new connection reads its
    /// password from that file.
    ///
    /// `rediss://` connects over TLS. It needs the feature `tls`. With the options `ca=FILE`, `cert=FILE` and
    /// `key=FILE`, this call also reads these files.
    ///
    /// # Errors
    /// Returns [`StoreError::Unusable`] if the URL, one of its files or the prefix is invalid. The error does not
    /// contain an invalid URL.
    pub fn connect(url: &str, mut options: RedisOptions) -> Result<Self, StoreError> {
        let mut url = Url::read(url)?;
        options.merge(&mut url).map_err(|detail| StoreError::Unusable { store: url.address.to_string(), detail })?;
        Ok(Self::on(url, options, None))
    }

    /// `home` is the runtime that runs the connections, or `None` for that of each caller.
    fn on(url: Url, options: RedisOptions, home: Option<Handle>) -> Self {
        let keys = Keys::new(&options.prefix);
        let settings = Settings { options, home, replicas: 0 };
        let router = Router::new(url.clone(), settings.clone());
        let replicated = match url.replicas {
            0 => router.clone(),
            replicas => Router::new(url, Settings { replicas, ..settings }),
        };
        let waiting = wait::Waiting::new(router.clone(), keys.clone());
        let exchanges = exchange::Exchanges::new(router.clone(), keys.clone());
        Self { router, replicated, exchanges, keys, waiting, listed: Mutex::default(), senders: Default::default() }
    }
}

#[async_trait]
impl ClusterStore for RedisStore {
    async fn queue_heartbeat(&self, queue: &QueueName, owner: Option<&WorkerId>, ttl: Duration) -> Result<Timestamp> {
        workers::queue_heartbeat(self, queue, owner, ttl).await
    }

    async fn reachable_queues(&self) -> Result<Vec<QueueName>> {
        inspect::reachable_queues(self).await
    }
}

#[async_trait]
impl Store for RedisStore {
    fn address(&self) -> &str {
        self.router.url().address.as_str()
    }

    async fn probe(&self) -> Result<Vec<Warning>> {
        probe::probe(self).await
    }

    async fn describe(&self) -> Result<Description> {
        probe::describe(self).await
    }

    fn broker(&self) -> Option<Arc<dyn super::messages::Broker>> {
        Some(Arc::new(messages::RedisBroker::on(self.router.only_server()?.clone())))
    }

    fn cluster(&self) -> Option<&dyn ClusterStore> {
        self.router.is_cluster().then_some(self)
    }

    async fn dedicated(&self) -> Result<Arc<dyn Store>> {
        Ok(Arc::new(Self::on(self.router.url().clone(), self.router.options().clone(), Some(Handle::current()))))
    }

    async fn enqueue(&self, tasks: Vec<NewTask>) -> Result<Vec<Enqueued>> {
        enqueue::enqueue(self, tasks).await
    }

    async fn claim(&self, claim: Claim) -> Result<Claimed> {
        claim::claim(self, &claim).await
    }

    async fn may_start(&self, deliveries: Vec<Delivery>) -> Result<Vec<bool>> {
        may_start::may_start(self, &deliveries).await
    }

    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<Settled>> {
        settle::settle(self, settlements).await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Vec<Renewed>> {
        renew::renew(self, &renewal).await
    }

    async fn wait(&self, wait: Wait) -> Result<()> {
        self.waiting.wait(wait).await
    }

    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        cancellations::cancellations(self, &query).await
    }

    async fn report(&self, reports: Vec<Report>) -> Result<Vec<bool>> {
        reports::report(self, &reports).await
    }

    async fn begin_once(&self, request: OnceRequest) -> Result<OnceState> {
        once::begin(self, &request).await
    }

    async fn end_once(&self, end: OnceEnd) -> Result<bool> {
        once::end(self, &end).await
    }

    async fn history(&self, workflow: &TaskId) -> Result<History> {
        workflows::history(self, workflow).await
    }

    async fn advance(&self, advance: Advance) -> Result<bool> {
        workflows::advance(self, &advance).await
    }

    async fn unfinished_steps(&self, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>> {
        workflows::unfinished_steps(self, workflow).await
    }

    async fn signal(&self, signal: Signal) -> Result<bool> {
        workflows::signal(self, &signal).await
    }

    async fn find_by_key(&self, queue: &QueueName, key: &str) -> Result<BTreeMap<String, TaskId>> {
        inspect::find_by_key(self, queue, key).await
    }

    async fn declare_schedules(&self, declaration: Declaration) -> Result<Declared> {
        schedules::declare(self, &declaration).await
    }

    async fn change_schedule(&self, request: ScheduleRequest) -> Result<ScheduleOutcome> {
        schedules::change(self, &request).await
    }

    async fn run_schedule(&self, run: ScheduleRun) -> Result<RunOutcome> {
        schedules::run_schedule(self, &run).await
    }

    async fn schedules(&self, queue: &QueueName) -> Result<Schedules> {
        schedules::list(self, queue).await
    }

    async fn get(&self, id: &TaskId) -> Result<Option<Record>> {
        inspect::get(self, id).await
    }

    async fn dead_letters(&self, query: DeadLetterQuery) -> Result<DeadLetterPage> {
        dead_letters::dead_letters(self, &query).await
    }

    async fn act(&self, request: ActionRequest) -> Result<Vec<ActionOutcome>> {
        actions::act(self, &request).await
    }

    async fn prune(&self, request: PruneRequest) -> Result<Pruned> {
        pruning::prune(self, &request).await
    }

    async fn default_retention_size(&self, queue: &QueueName) -> Result<u64> {
        pruning::default_retention_size(self, queue).await
    }

    async fn list(&self, query: TaskQuery) -> Result<TaskPage> {
        listing::list(self, &query).await
    }

    async fn stats(&self, queue: &QueueName) -> Result<QueueStats> {
        inspect::stats(self, queue).await
    }

    async fn oldest_ready(&self, queue: &QueueName) -> Result<Option<Timestamp>> {
        inspect::oldest_ready(self, queue).await
    }

    async fn next_due(&self, queue: &QueueName) -> Result<Option<Duration>> {
        inspect::next_due(self, queue).await
    }

    async fn add_to_series(&self, queue: &QueueName, measurement: Measurement) -> Result<()> {
        series::add(self, queue, &measurement).await
    }

    async fn series(&self, query: SeriesQuery) -> Result<StoredPoints> {
        series::read(self, &query).await
    }

    async fn take_sampling_turn(&self) -> Result<Option<Timestamp>> {
        series::take_sampling_turn(self).await
    }

    async fn pause(&self, request: PauseRequest) -> Result<bool> {
        queues::pause(self, &request).await
    }

    async fn set_limits(&self, request: LimitsRequest) -> Result<()> {
        queues::set_limits(self, &request).await
    }

    async fn declare_limits(&self, declaration: LimitsDeclaration) -> Result<()> {
        queues::declare_limits(self, &declaration).await
    }

    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits> {
        queues::limits(self, queue).await
    }

    async fn queues(&self) -> Result<Vec<QueueName>> {
        inspect::queues(self).await
    }

    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>> {
        audit::audit(self, &query).await
    }

    async fn events(&self, query: EventQuery) -> Result<EventPage> {
        events::events(self, &query).await
    }

    async fn has_event_gap(&self, query: &EventQuery) -> Result<bool> {
        events::has_gap(self, query).await
    }

    async fn define(&self, definitions: BTreeMap<String, String>) -> Result<()> {
        definitions::define(self, &definitions).await
    }

    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>> {
        definitions::read(self, name).await
    }

    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<Timestamp> {
        workers::heartbeat(self, &heartbeat).await
    }

    async fn farewell(&self, worker: &WorkerId) -> Result<()> {
        workers::farewell(self, worker).await
    }

    async fn versions(&self) -> Result<Vec<Version>> {
        workers::versions(self).await
    }

    async fn workers(&self) -> Result<Vec<WorkerInfo>> {
        workers::workers(self).await
    }
}
