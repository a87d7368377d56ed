//! The client: enqueues tasks, reads and cancels them, and manages queues. It uses the store only through the [`Store`]
//! trait.

mod actor;
mod batching;
mod by_key;
mod call;
mod completion;
mod current;
mod encoder;
mod enqueue_all;
#[cfg(feature = "web")]
pub(crate) mod enqueue_counts;
mod errors;
mod handle;
mod metadata;
mod payloads;
mod queue;
mod replies;
mod request;
mod schedules;
pub(crate) mod validation;

use std::fmt;
#[cfg(feature = "sqlite")]
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use by_key::KeyLookup;
pub(crate) use by_key::KeyQuery;
pub(crate) use call::new_task;
pub use call::{Call, CallMany};
pub use current::ClientScope;
pub(crate) use encoder::Encoder;
pub use enqueue_all::Calls;
pub use errors::{EnqueueError, ResultError};
pub use handle::Handle;
pub use queue::Queue;
pub(crate) use request::CallGuard;
pub use schedules::{NewSchedule, ScheduleError, ScheduleInfo, Schedules};
pub use validation::ClientLimits;

use crate::internal::failpoint;
use crate::secret::KeyRing;
#[cfg(feature = "redis")]
use crate::store::connect::RedisOptions;
#[cfg(feature = "sqlite")]
use crate::store::connect::SqliteOptions;
use crate::store::{
    CancelOutcome, CancelRequest, EnqueueOutcome, EventQuery, Store, StoreError, StoreWarning, connect,
};
use crate::types::{Actor, EventPage, NewTask, ProgramVersion, QueueName, Record, RelayInfo, TaskId, WorkerInfo};

use batching::Batcher;
use completion::CompletionWatcher;

/// A client of a store. It is cheap to clone, and clones share the connection.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// The name of the client's user in the audit log.
    actor: Arc<str>,
    encoder: Encoder,
}

struct Inner {
    store: Arc<dyn Store>,
    batcher: Arc<Batcher>,
    watch: CompletionWatcher,
    /// Callback for the store's reply to each enqueued task.
    recorder: Option<Recorder>,
}

/// Callback invoked for each enqueued task with the store's reply.
pub(crate) type Recorder = Arc<dyn Fn(NewTask, &EnqueueOutcome) + Send + Sync>;

impl Client {
    /// Opens the store at a URL: `sqlite:FILE`, `sqlite::memory:`, `redis://HOST:PORT/DB` or `unix:PATH`. The client
    /// connects to Redis at the first call, not here.
    ///
    /// Every new client reads its [`KeyRing`] from the `DTQ_ENCRYPTION_KEYS` environment variable, if that is set.
    ///
    /// # Errors
    /// Returns an error when the URL or the key ring is invalid, or the file cannot be opened.
    pub fn connect(url: &str) -> Result<Self, StoreError> {
        Self::with_configured_keys(connect::open(url)?)
    }

    /// Opens a SQLite file, or `:memory:`, with other options than the default ones.
    ///
    /// # Errors
    /// Returns an error when the file cannot be opened.
    #[cfg(feature = "sqlite")]
    pub fn sqlite(file: impl AsRef<Path>, options: SqliteOptions) -> Result<Self, StoreError> {
        Self::with_configured_keys(connect::sqlite(file.as_ref(), options)?)
    }

    /// Creates a client of the Redis or Valkey server at a URL, with other options than the default ones.
    ///
    /// # Errors
    /// Returns an error when the URL or an option is invalid.
    #[cfg(feature = "redis")]
    pub fn redis(url: &str, options: RedisOptions) -> Result<Self, StoreError> {
        Self::with_configured_keys(connect::redis(url, options)?)
    }

    fn with_configured_keys(store: Arc<dyn Store>) -> Result<Self, StoreError> {
        let unusable = |detail| StoreError::Unusable { store: store.address().to_owned(), detail };
        let key_ring = KeyRing::from_env().map_err(unusable)?;
        Ok(Self::with_store(store).with_key_ring(key_ring))
    }

    #[doc(hidden)]
    pub fn with_store(store: Arc<dyn Store>) -> Self {
        Self::new(store, None)
    }

    /// Returns the same client with other limits than the default ones.
    #[must_use]
    pub fn with_limits(&self, limits: ClientLimits) -> Self {
        let mut client = self.clone();
        client.encoder.limits = limits;
        client
    }

    /// Returns the same client with another connection to its store.
    #[cfg(all(feature = "cli", feature = "web"))]
    pub(crate) async fn dedicated(&self) -> Result<Self, StoreError> {
        let Inner { store, recorder, .. } = &*self.inner;
        Ok(Self { inner: Self::new(store.dedicated().await?, recorder.clone()).inner, ..self.clone() })
    }

    /// Returns the same client with these keys for [secrets](crate::Secret), instead of those in `DTQ_ENCRYPTION_KEYS`. A worker
    /// uses the keys of its client. Without the `encryption` feature, a client with keys cannot store secrets.
    #[must_use]
    pub fn with_key_ring(&self, key_ring: KeyRing) -> Self {
        let mut client = self.clone();
        client.encoder.key_ring = key_ring;
        client
    }

    pub(crate) fn key_ring(&self) -> &KeyRing {
        &self.encoder.key_ring
    }

    /// Runs a function that encodes or decodes values, whose secrets use the keys of this client.
    pub(crate) fn with_secrets<R>(&self, function: impl FnOnce() -> R) -> R {
        self.encoder.with_secrets(function)
    }

    /// Creates a client that invokes a callback for each enqueued task, and sets a flag for each call in a transaction.
    #[cfg(feature = "sqlite")]
    pub(crate) fn recorded(
        store: Arc<dyn Store>,
        recorder: Recorder,
        has_used_outbox: Arc<std::sync::atomic::AtomicBool>,
    ) -> Self {
        let mut client = Self::new(store, Some(recorder));
        client.encoder.has_used_outbox = Some(has_used_outbox);
        client
    }

    fn new(store: Arc<dyn Store>, recorder: Option<Recorder>) -> Self {
        let batcher = Batcher::new(store.clone());
        let watch = CompletionWatcher::new(store.clone());
        Self {
            inner: Arc::new(Inner { store, batcher, watch, recorder }),
            actor: actor::default(),
            encoder: Encoder::new(KeyRing::empty()),
        }
    }

    /// Returns the same client with another name in the audit log. The default is the value of `DTQ_ACTOR`, or the
    /// program's name.
    #[must_use]
    pub fn acting_as(&self, actor: impl Into<String>) -> Self {
        Self { actor: actor.into().into(), ..self.clone() }
    }

    pub(crate) fn actor(&self, reason: impl Into<String>) -> Actor {
        Actor::new(&*self.actor, reason)
    }

    /// Returns the current client: the one of the surrounding [`Client::scope`], or else the client of the process.
    /// That is created at first use from `DTQ_URL`, or from `url` in dtq.toml, or for the file `dtq.db` in the working
    /// directory.
    ///
    /// # Errors
    /// Returns an error when the client has to be created and that fails.
    pub fn current() -> Result<Self, StoreError> {
        current::get(false)
    }

    /// Makes this client the client of the process. Returns false when the process has one already.
    pub fn make_current(&self) -> bool {
        current::set(self.clone())
    }

    /// Runs a future in which [`Client::current`] is this client, also for every `enqueue` inside. Tasks that the
    /// future spawns are outside of the scope and use the client of the process.
    pub fn scope<F: Future>(&self, future: F) -> ClientScope<F> {
        self.clone().into_scope(future)
    }

    pub(crate) fn into_scope<F: Future>(self, future: F) -> ClientScope<F> {
        current::scope(self, future)
    }

    /// Sets the current client of this thread, outside of any scope, and returns the previous one.
    #[cfg(feature = "sqlite")]
    pub(crate) fn replace_thread_client(client: Option<Self>) -> Option<Self> {
        current::replace_thread_client(client)
    }

    pub(crate) fn propagate_scope<R>(function: impl FnOnce() -> R) -> impl FnOnce() -> R {
        current::propagate_scope(function)
    }

    #[doc(hidden)]
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.inner.store
    }

    pub(crate) fn limits(&self) -> &ClientLimits {
        &self.encoder.limits
    }

    /// Connects to the store and returns a warning for each setting that can lose tasks.
    ///
    /// # Errors
    /// Returns an error when the store cannot be reached or cannot be used.
    pub async fn check(&self) -> Result<Vec<StoreWarning>, StoreError> {
        self.inner.store.probe().await
    }

    /// Enqueues tasks by name, without their Rust types, and returns a result for each. A task that is refused because
    /// of its key or a full queue does not affect the others. Typed code calls `enqueue` of a task function instead.
    ///
    /// # Errors
    /// Returns an error when a task exceeds a limit (then nothing is sent), or when the store fails.
    pub async fn enqueue_raw(
        &self,
        mut tasks: Vec<NewTask>,
    ) -> Result<Vec<Result<Handle<serde_json::Value>, EnqueueError>>, EnqueueError> {
        self.encoder.prepare(&mut tasks)?;
        self.enqueue_checked(tasks).await
    }

    /// Enqueues tasks whose metadata is complete, and that the caller has checked against the client's limits.
    pub(crate) async fn enqueue_checked(
        &self,
        tasks: Vec<NewTask>,
    ) -> Result<Vec<Result<Handle<serde_json::Value>, EnqueueError>>, EnqueueError> {
        failpoint::reach("enqueue", "before");
        let count = tasks.len();
        let names = replies::Names::of(&tasks);
        #[cfg(feature = "web")]
        let counters = enqueue_counts::Counters::of(&tasks);
        let recorded = self.inner.recorder.as_ref().map(|recorder| (recorder, tasks.clone()));

        let store = &self.inner.store;
        let after = self.limits().time_for(count);
        let too_late = || Err(StoreError::Timeout { operation: "enqueue", store: store.address().to_owned(), after });
        let replies = within(after, self.inner.batcher.enqueue(tasks)).await.unwrap_or_else(too_late);
        let replies = replies.map_err(|cause| EnqueueError::Store { tasks: count, cause })?;

        #[cfg(feature = "web")]
        counters.count(&replies);
        if let Some((recorder, tasks)) = recorded {
            tasks.into_iter().zip(&replies).for_each(|(task, reply)| recorder(task, reply));
        }
        Ok(replies::into_results(self, replies, names.as_ref()))
    }

    /// Returns the record of a task; `None` when the task is unknown or its retention is over.
    pub async fn get(&self, id: &TaskId) -> Result<Option<Record>, StoreError> {
        self.inner.store.get(id).await
    }

    /// Returns the record of a task when it is finished, or after `wait`.
    #[cfg(any(feature = "cli", feature = "web"))]
    pub(crate) async fn get_after(&self, id: &TaskId, wait: Duration) -> Result<Option<Record>, StoreError> {
        if !wait.is_zero() {
            // The result is not used: the record shows how the task ended.
            let _ = self.handle::<serde_json::Value>(id.clone()).result(wait).await;
        }
        self.get(id).await
    }

    /// Cancels a task. The reason is kept in its record, and in the audit log with the name of the client's user.
    pub async fn cancel(&self, id: &TaskId, reason: impl Into<String>) -> Result<CancelOutcome, StoreError> {
        self.inner.store.cancel(CancelRequest { id: id.clone(), actor: self.actor(reason) }).await
    }

    /// Returns a handle to a task that was enqueued elsewhere. `T` is its result type.
    pub fn handle<T>(&self, id: TaskId) -> Handle<T> {
        Handle::new(self.clone(), id, false)
    }

    /// Returns all queues that ever held a task.
    pub async fn queues(&self) -> Result<Vec<QueueName>, StoreError> {
        self.inner.store.queues().await
    }

    /// Returns the live workers.
    pub async fn workers(&self) -> Result<Vec<WorkerInfo>, StoreError> {
        self.inner.store.workers().await
    }

    /// Returns the live relays of [outboxes](crate::outbox), with the backlog that each has last reported.
    pub async fn relays(&self) -> Result<Vec<RelayInfo>, StoreError> {
        self.inner.store.relays().await
    }

    /// Returns when each version of the workers began to run, oldest first. A version appears again after a rollback. The
    /// store keeps [`ProgramVersion::MAX_KEPT`] entries.
    pub async fn versions(&self) -> Result<Vec<ProgramVersion>, StoreError> {
        self.inner.store.versions().await
    }

    /// Returns the events after a cursor. With `wait` this is a live subscription: call it again with
    /// [`EventPage::next`].
    pub async fn events(&self, query: EventQuery) -> Result<EventPage, StoreError> {
        self.inner.store.events(query).await
    }
}

/// Returns the future's value, or `None` after `limit`. It measures real time: when a test pauses tokio's clock, a
/// tokio timer fires as soon as the runtime is idle.
async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    let began = Instant::now();
    let mut future = std::pin::pin!(future);
    loop {
        let left = limit.saturating_sub(began.elapsed());
        match tokio::time::timeout(left, &mut future).await {
            Ok(value) => return Some(value),
            Err(_) if began.elapsed() >= limit => return None,
            Err(_) => {}
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("limits", self.limits()).finish_non_exhaustive()
    }
}
