//! `Context::once`: skips a part of a handler if its result is stored under a key. Until then, that part can repeat.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{backoff, codec, lock};
use dtq_core::store::{BeginOnceRequest, EndOnceRequest, OnceState, Result as StoreResult, Store, StoreError};
use dtq_core::types::task_error::{ClassifiedError, IntoTaskError, TaskError};
use dtq_core::types::{Lease, MAX_KEY_LEN, QueueName};
use futures_util::TryFutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use super::failing_since::FailingSince;
use super::progress::Reporting;
use crate::secret::decoding::decode_in_handler;

/// The operation that a worker reports if these calls keep failing.
const OPERATION: &str = "use `ctx.once`";

/// How long a result waits for the attempt's reports. A crash during that time repeats the work.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(2);

/// The future of [`Context::once`](crate::Context::once).
pub type OnceFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ClassifiedError>> + Send + 'a>>;

/// A result that [`Context::once`](crate::Context::once) can store.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the result of `ctx.once`: it must be `Serialize` and `Deserialize`",
    label = "the result is stored for the next attempt, so this type and all its fields must be serializable and \
         deserializable",
    note = "derive it where the type is defined: `#[derive(serde::Serialize, serde::Deserialize)]`",
    note = "return `()` if the result is not needed"
)]
pub trait OnceValue: Sized {
    /// Encodes the result.
    ///
    /// # Errors
    /// Returns the error of the type's `Serialize`, or a description of what JSON cannot represent.
    fn to_stored(&self) -> Result<Bytes, String>;

    /// Decodes a stored result.
    ///
    /// # Errors
    /// Returns an error if the stored result has another type.
    fn from_stored(stored: &[u8]) -> Result<Self, String>;
}

// Serde's traits are not supertraits, because the compiler would then report an error for each of them
// instead.
#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned> OnceValue for T {
    fn to_stored(&self) -> Result<Bytes, String> {
        codec::encode(self)
    }

    fn from_stored(stored: &[u8]) -> Result<T, String> {
        codec::decode(stored)
    }
}

/// The shortest and the longest pause between two requests while another attempt runs the work, or the store
/// is unreachable.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The start of each stored key, which its scope and a slash follow. Task names contain no slash.
const KEY_PREFIX: &str = "dtq-once:";

tokio::task_local! {
    /// The stored keys of the calls whose work is being polled.
    static OPEN_KEYS: Vec<String>;
}

/// The tasks that share the keys of `once`.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// Those of one function, under its name and its aliases.
    Function(&'static str, &'static [&'static str]),
    /// All of a queue.
    Queue,
}

impl Scope {
    fn request(self, lease: &Lease, key: &str) -> BeginOnceRequest {
        let (name, aliases) = match self {
            Self::Function(name, aliases) => (name, aliases),
            Self::Queue => ("", &[][..]),
        };
        let stored = |name: &str| format!("{KEY_PREFIX}{name}/{key}");
        let aliases = aliases.iter().copied().map(stored).collect();
        BeginOnceRequest { lease: lease.clone(), key: stored(name), aliases, run: fastrand::u64(..) }
    }
}

/// What `once` needs from a worker.
pub(crate) struct OnceStore {
    pub(crate) store: Arc<dyn Store>,
    /// See `WorkerState::key_waiters`.
    pub(crate) key_waiters: TaskTracker,
    /// Weak, because a context can outlive its worker.
    pub(crate) worker: Weak<dyn GivesWay>,
}

/// A worker that gives way to others if its calls keep failing.
pub(crate) trait GivesWay: Send + Sync {
    /// Records a failed call on a queue, and returns true if the worker must give way.
    fn must_give_way(
        &self,
        operation: &'static str,
        queue: &QueueName,
        since: &FailingSince,
        error: &StoreError,
    ) -> bool;

    fn record_success(&self, operation: &'static str);
}

/// The results of `once`, as one attempt sees them.
pub(crate) struct OnceResults {
    /// `None` for a context without a worker, which has its results in `keys`.
    pub(crate) store: Option<OnceStore>,
    /// One lock per key. Two futures of one attempt share a lease, so the store cannot distinguish them.
    pub(crate) keys: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Option<Bytes>>>>>,
}

impl OnceResults {
    pub(crate) async fn once<T, E, F>(
        &self,
        lease: &Lease,
        reporting: &Reporting,
        scope: Scope,
        key: String,
        ttl: Duration,
        work: impl FnOnce() -> F,
    ) -> Result<T, ClassifiedError>
    where
        T: OnceValue,
        E: IntoTaskError,
        F: Future<Output = Result<T, E>>,
    {
        if key.is_empty() || key.len() > MAX_KEY_LEN {
            let length = key.len();
            return Err(permanent(format!(
                "the ctx.once key is {length} bytes long, but must be 1 to {MAX_KEY_LEN} bytes"
            )));
        }

        let request = scope.request(lease, &key);
        let mut open_keys = OPEN_KEYS.try_get().unwrap_or_default();
        if open_keys.contains(&request.key) {
            return Err(permanent(format!("ctx.once({key:?}) would wait for itself: give the inner call another key")));
        }
        open_keys.push(request.key.clone());
        let key_lock = lock(&self.keys).entry(request.key.clone()).or_default().clone();
        let mut local_result = key_lock.lock().await;
        let found = match &self.store {
            Some(store) => begin_in(scope, store, &request, &key).await?,
            None => local_result.clone(),
        };
        if let Some(result) = found {
            let describe = |error| format!("the stored result of {key:?} has a different type: {error}");
            return decode_in_handler(|| T::from_stored(&result), describe);
        }

        let release = EndOnceRequest { lease: request.lease, key: request.key, run: request.run, done: None };
        let mut guard = ReleaseOnDrop(self.store.as_ref().map(|own| (own.store.clone(), release.clone())));
        let work = work().map_err(IntoTaskError::into_task_error);
        let work = async {
            let value = OPEN_KEYS.scope(open_keys, work).await?;
            // Once the result is stored, no attempt repeats the work's reports. The result is stored even if they fail.
            let _ = tokio::time::timeout(REPORTS_TIMEOUT, reporting.written()).await;
            Ok::<_, TaskError>(value)
        };
        #[cfg(feature = "test-util")]
        let work = crate::hooks::awaits::inside_once(work);
        let (done, returned) = match work.await {
            Err(error) => (None, Err(error.into())),
            Ok(value) => match value.to_stored() {
                Ok(result) => (Some((result, ttl)), Ok(value)),
                Err(error) => (None, Err(permanent(format!("the result of {key:?} cannot be encoded: {error}")))),
            },
        };

        guard.0 = None;

        let Some(once_store) = &self.store else {
            *local_result = done.map(|(result, _)| result);
            return returned;
        };
        let end = EndOnceRequest { done, ..release };
        let ended = once_store.until_answered(OPERATION, &end.lease, || once_store.store.end_once(end.clone())).await;
        // The error of the work is returned even if the lease is lost.
        let value = returned?;
        let is_stored = ended.map_err(TaskError::new)?;
        if is_stored { Ok(value) } else { Err(lost(&key)) }
    }
}

/// Releases a key if its work is dropped. The lease may last much longer, as that of an inline step does.
struct ReleaseOnDrop(Option<(Arc<dyn Store>, EndOnceRequest)>);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        if let Some(((store, release), runtime)) = self.0.take().zip(Handle::try_current().ok()) {
            // If this fails, the end of the lease releases the key.
            runtime.spawn(in_process(async move { drop(store.end_once(release).await) }));
        }
    }
}

/// Like [`begin`], but also looks for a result from before keys had a scope. Nobody knows which function has stored it.
async fn begin_in(
    scope: Scope,
    once_store: &OnceStore,
    request: &BeginOnceRequest,
    key: &str,
) -> Result<Option<Bytes>, ClassifiedError> {
    let mut wider = request.clone();
    wider.aliases.extend((!key.starts_with(KEY_PREFIX)).then(|| key.to_owned()));
    let found = begin(once_store, &wider, key).await?;
    if found.is_none() || matches!(scope, Scope::Queue) {
        return Ok(found);
    }
    if let Some(own) = begin(once_store, request, key).await? {
        return Ok(Some(own));
    }
    // The end of the attempt releases the key.
    Err(permanent(format!(
        "ctx.once({key:?}) has a result from a version in which all functions of a queue shared their keys: if it is \
         this function's, call `ctx.once_shared`, and otherwise use another key; then requeue the task"
    )))
}

/// Returns the stored result, or `None` if this attempt must run the work.
async fn begin(
    once_store: &OnceStore,
    request: &BeginOnceRequest,
    key: &str,
) -> Result<Option<Bytes>, ClassifiedError> {
    let OnceStore { store, key_waiters, .. } = once_store;
    let mut tries = 0;
    loop {
        let state = once_store.until_answered(OPERATION, &request.lease, || store.begin_once(request.clone())).await;
        match state.map_err(TaskError::new)? {
            OnceState::Begun => return Ok(None),
            OnceState::Done(result) => return Ok(Some(result)),
            OnceState::Lost => return Err(lost(key)),
            // Another attempt runs the work. Wait until it ends or loses its lease.
            OnceState::Busy => key_waiters.track_future(pause(&mut tries)).await,
        }
    }
}

impl OnceStore {
    /// Repeats a store call until the store applies or rejects it, or the worker gives way. A finished result must not
    /// be lost because the store is unreachable or needs an operator. The attempt's timeout and cancellation also end
    /// the retries.
    pub(super) async fn until_answered<T, F>(
        &self,
        operation: &'static str,
        lease: &Lease,
        mut call: impl FnMut() -> F,
    ) -> StoreResult<T>
    where
        F: Future<Output = StoreResult<T>>,
    {
        let (mut tries, failing_since) = (0, FailingSince::default());
        loop {
            let error = match call().await {
                Err(error) if !error.is_call_specific() => error,
                reply => {
                    if let Some(worker) = self.worker.upgrade().filter(|_| reply.is_ok()) {
                        worker.record_success(operation);
                    }
                    return reply;
                }
            };
            if self
                .worker
                .upgrade()
                .is_some_and(|worker| worker.must_give_way(operation, lease.task_id.queue(), &failing_since, &error))
            {
                return Err(error);
            }
            tracing::debug!(%error, "running task could not reach the store; retrying");
            pause(&mut tries).await;
        }
    }
}

/// Pauses before the next request. The pause grows with the number of tries.
async fn pause(tries: &mut u32) {
    let pause = backoff::exponential_pause(FIRST_PAUSE, MAX_PAUSE, *tries, fastrand::f64());
    *tries = tries.saturating_add(1);
    tokio::time::sleep(pause).await;
}

fn permanent(message: String) -> ClassifiedError {
    TaskError::permanent(message).into()
}

fn lost(key: &str) -> ClassifiedError {
    TaskError::new(format!("this attempt lost its lease; another attempt may repeat the work for {key:?}")).into()
}
