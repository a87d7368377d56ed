//! Handles to enqueued tasks.

use std::future::Future;
use std::marker::PhantomData;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::codec;
use dtq_core::store::{ActionOutcome, PRUNED_RESULT, StoreError};
use dtq_core::types::{Progress, Record, Status, TaskId};
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{ActionCall, Client, ResultError, Watch, deadlock};
use crate::task::definition::TaskDef;

/// A handle to an enqueued task whose result type is `T`.
///
/// Awaiting a [`Call`](crate::Call) returns a handle. Use it to wait for the result, read the task's status and
/// progress, or cancel the task. Dropping a handle has no effect on the task. To use the task in another process, pass
/// on its [`id`](Handle::id) and call [`Client::handle`] there.
///
/// A handle is not a future, because every wait needs a timeout: call [`Handle::result`].
///
/// # Examples
/// ```
/// use dtq::ResultError;
/// use dtq::prelude::*;
/// use std::time::Duration;
///
/// #[dtq::task]
/// async fn export(account: u64) -> String {
///     format!("exports/{account}.csv")
/// }
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let handle: Handle<String> = export::enqueue(7).await?;
/// match handle.result(Duration::from_secs(30)).await {
///     Ok(path) => println!("exported to {path}"),
///     Err(ResultError::Timeout { .. }) => {
///         handle.cancel("took too long").await?;
///     }
///     Err(error) => return Err(error.into()),
/// }
/// # Ok(()) }
/// ```
pub struct Handle<T> {
    client: Client,
    id: TaskId,
    created: bool,
    other_arguments: bool,
    in_progress: bool,
    /// Whether the task is a workflow, if its call has shown that.
    pub(crate) is_workflow: Option<bool>,
    result: PhantomData<fn() -> T>,
}

impl<T> Handle<T> {
    pub(super) fn new(client: Client, id: TaskId) -> Self {
        Self {
            client,
            id,
            created: false,
            other_arguments: false,
            in_progress: false,
            is_workflow: None,
            result: PhantomData,
        }
    }

    /// Returns a handle to the task that a call has created.
    pub(crate) fn created(client: Client, id: TaskId) -> Self {
        Self { created: true, ..Self::new(client, id) }
    }

    /// Returns a handle to the existing task that has a key of the call.
    pub(crate) fn existing(client: Client, id: TaskId, other_arguments: bool, in_progress: bool) -> Self {
        if other_arguments {
            tracing::warn!(task = %id, "enqueue returned an existing task with different arguments");
        }
        Self { other_arguments, in_progress, ..Self::new(client, id) }
    }

    /// Returns true if the call has found an unfinished task with its idempotency key.
    #[doc(hidden)]
    pub const fn was_in_progress(&self) -> bool {
        self.in_progress
    }

    /// Changes the result type.
    pub(crate) fn of<U>(self) -> Handle<U> {
        let Self { client, id, created, other_arguments, in_progress, is_workflow, .. } = self;
        Handle { client, id, created, other_arguments, in_progress, is_workflow, result: PhantomData }
    }

    pub(crate) fn of_call(self, def: &TaskDef) -> Self {
        Self { is_workflow: (!def.is_declaration).then_some(def.workflow), ..self }
    }

    /// Returns the task's id.
    pub fn id(&self) -> &TaskId {
        &self.id
    }

    /// Returns true if the call found an existing task with the same key instead of creating one.
    ///
    /// That task may have finished. This is also true for a handle from [`Client::handle`] or a `by_key` lookup. A call
    /// in a transaction finds that task only at its commit, so use [`Handle::merged_into`] for it.
    pub fn is_duplicate(&self) -> bool {
        !self.created
    }

    /// Returns true if the call was [skipped](dtq_core::types::UniqueMode), and the task with its unique key has
    /// different arguments. The client has then logged a warning.
    ///
    /// A call in a transaction does not know this. The process that applies it after the commit logs the difference.
    pub fn payload_differs(&self) -> bool {
        self.other_arguments
    }

    /// Returns the task's record, or `None` if the task has finished and its retention has ended.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn record(&self) -> Result<Option<Record>, StoreError> {
        self.client.get(&self.id).await
    }

    /// Returns the id of the task that has absorbed a [call in a transaction](crate::Call::in_transaction), because it
    /// had the same key. All other methods then apply to that task. Returns `None` if the call has created a task, or
    /// has not committed.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn merged_into(&self) -> Result<Option<TaskId>, StoreError> {
        Ok(self.record().await?.map(|record| record.id).filter(|id| *id != self.id))
    }

    /// Returns the task's status, or `None` if the task has finished and its retention has ended.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn status(&self) -> Result<Option<Status>, StoreError> {
        Ok(self.record().await?.map(|record| record.status))
    }

    /// Returns the latest progress that the task reported with [`Context::progress`](crate::Context::progress), if any.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn progress(&self) -> Result<Option<Progress>, StoreError> {
        Ok(self.record().await?.and_then(|record| record.progress))
    }

    /// Cancels the task, or requests its cancellation if it is running. See [`Client::cancel`].
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub fn cancel(&self, reason: impl Into<String>) -> ActionCall<Result<ActionOutcome, StoreError>> {
        self.client.cancel(&self.id, reason)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }
}

impl<T: DeserializeOwned> Handle<T> {
    /// Waits up to `timeout` for the task to finish, and returns its result.
    ///
    /// The wait covers all retries, and continues through an outage of the store. All waiters of a client on one
    /// Tokio runtime share a reader of the store's event log, so waiting for many tasks at once is cheap.
    ///
    /// If the task is [superseded](Record::superseded_by), this waits for its successor and returns that result.
    ///
    /// # Errors
    /// - [`ResultError::NotSucceeded`] if the task failed permanently, was cancelled or expired.
    /// - [`ResultError::Timeout`] if the task has not finished in time. The task is not cancelled.
    /// - [`ResultError::Deadlock`] if the caller is a task that must finish first.
    /// - [`ResultError::NotFound`] or [`ResultError::ResultExpired`] if the store no longer has the result.
    /// - [`ResultError::Undecodable`] if the stored result is not a `T`.
    /// - [`ResultError::Store`] if the store returns a permanent error, or is still failing at the timeout.
    ///
    /// # Panics
    /// Panics if it is polled outside a Tokio runtime with timers enabled.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future does not affect the task, and you can wait again for as long as
    /// the result is retained.
    pub async fn result(&self, timeout: Duration) -> Result<T, ResultError> {
        self.decode(wait_for_success(&self.client, self.id.clone(), timeout).await?)
    }

    /// Follows the task live: returns a stream of its status, its progress and its log, which ends with its outcome.
    ///
    /// The stream begins with the log so far, and continues through retries and through an outage of the store. It
    /// yields each line once and in order. If the store [no longer has](dtq_core::types::LogLine::KEPT_BYTES) some
    /// lines, it yields [`Update::Skipped`](crate::Update::Skipped) in their place. It has no timeout.
    ///
    /// A stream follows one task. If that is [superseded](Record::superseded_by), it ends with
    /// [`ResultError::NotSucceeded`].
    ///
    /// All watchers of a client on one Tokio runtime share five calls a second for each queue with a running task, and
    /// one read of a task's record for each change of its status. Lines arrive within about half a second, and a task
    /// that nobody watches costs nothing extra.
    ///
    /// # Examples
    /// ```
    /// use dtq::{Handle, Update};
    ///
    /// async fn follow(handle: Handle<u64>) {
    ///     let mut updates = handle.watch();
    ///     while let Some(update) = updates.next().await {
    ///         match update {
    ///             Update::Log(line) => println!("{}", line.text),
    ///             Update::Finished(outcome) => println!("{outcome:?}"),
    ///             _ => {}
    ///         }
    ///     }
    /// }
    /// ```
    pub fn watch(&self) -> Watch<T>
    where
        T: 'static,
    {
        self.watch_after(0)
    }

    /// Like [`Handle::watch`], but continues after the line with this [`position`](dtq_core::types::LogLine::position).
    pub fn watch_after(&self, position: u64) -> Watch<T>
    where
        T: 'static,
    {
        let handle = self.clone();
        let updates = self.client.watch_record(self.id.clone(), position);
        updates.finish_with(move |record| handle.result_in(record))
    }

    fn result_in(&self, record: Arc<Record>) -> Result<T, ResultError> {
        self.decode(match record.finished_at {
            Some(_) => success_of(Arc::unwrap_or_clone(record))?,
            // The task was deleted as it ended. Apart from its status, this is an earlier record.
            None => success_without_record(record.id.clone(), Some(record.status))?,
        })
    }

    fn decode(&self, success: Success) -> Result<T, ResultError> {
        match success {
            Success::Recorded { id, result } => {
                let decoded = self.client.with_secrets(|| codec::decode_result(result.as_ref()));
                decoded.map_err(|detail| ResultError::Undecodable { id, detail })
            }
            // A result type without data, such as `()`, needs no record.
            Success::Deleted { id } => codec::decode_result(None).map_err(|_| ResultError::ResultExpired { id }),
        }
    }
}

/// A task that has succeeded.
enum Success {
    Recorded {
        id: TaskId,
        result: Option<Bytes>,
    },
    /// With a retention of zero, only the event shows how the task ended.
    Deleted {
        id: TaskId,
    },
}

fn success_of(record: Record) -> Result<Success, ResultError> {
    let id = record.id.clone();
    match record.status {
        Status::Succeeded if record.result.as_deref() == Some(PRUNED_RESULT) => Err(ResultError::ResultExpired { id }),
        Status::Succeeded => Ok(Success::Recorded { id, result: record.result }),
        status => Err(ResultError::NotSucceeded { id, status, failure: record.last_failure().cloned() }),
    }
}

/// Waits for a task or its last successor. The future is boxed, so that its code is not compiled in the user's crate.
fn wait_for_success(client: &Client, mut id: TaskId, timeout: Duration) -> BoxFuture<'_, Result<Success, ResultError>> {
    let deadline = Instant::now().checked_add(timeout);
    Box::pin(async move {
        loop {
            match Handle::new(client.clone(), id).success_or_successor(timeout, deadline).await? {
                ControlFlow::Break(success) => return Ok(success),
                ControlFlow::Continue(successor) => id = successor,
            }
        }
    })
}

/// Returns the reply to a read, or `None` at the deadline. Even a read that starts after the deadline gets a moment to
/// finish.
async fn read_by<T>(deadline: Option<Instant>, read: impl Future<Output = T>) -> Option<T> {
    const MIN_READ_TIME: Duration = Duration::from_millis(250);
    let Some(deadline) = deadline else { return Some(read.await) };
    tokio::time::timeout_at(deadline.max(Instant::now() + MIN_READ_TIME), read).await.ok()
}

impl Handle<()> {
    /// Waits for this task to end. `Continue` has the id of a task to wait for instead. `timeout` is only for the error
    /// message.
    async fn success_or_successor(
        &self,
        timeout: Duration,
        deadline: Option<Instant>,
    ) -> Result<ControlFlow<Success, TaskId>, ResultError> {
        // Subscribes before the first read of the record, so that no end is missed in between.
        let mut waiter = self.client.inner.watch.subscribe(&self.id);
        let mut has_awaited_event = false;
        let mut status = None;
        loop {
            let seen = waiter.status();
            let is_past_deadline = deadline.is_some_and(|deadline| Instant::now() >= deadline);
            let Some(reply) = read_by(deadline, self.record()).await else { break };
            match reply {
                Ok(Some(record)) => {
                    // The call was merged into another task, whose id the events will have.
                    if record.id != self.id {
                        return Ok(ControlFlow::Continue(record.id));
                    }
                    if record.status.is_terminal() {
                        return match record.superseded_by() {
                            Some(successor) => Ok(ControlFlow::Continue(successor)),
                            None => success_of(record).map(ControlFlow::Break),
                        };
                    }
                    if let Some(error) = read_by(deadline, deadlock::detect(&self.client, &record)).await.flatten() {
                        return Err(error);
                    }
                    status = Some(record.status);
                }
                Ok(None) => {
                    if seen.is_some() || is_past_deadline || has_awaited_event {
                        return success_without_record(self.id.clone(), seen).map(ControlFlow::Break);
                    }
                    // With a retention of zero, the record is deleted when the task ends. The event of the end may
                    // still be in flight.
                    has_awaited_event = true;
                    waiter.changed_soon(deadline).await;
                    continue;
                }
                Err(error) => {
                    // A transient error may pass before the deadline.
                    if is_past_deadline || !error.is_transient() {
                        return Err(error.into());
                    }
                }
            }
            if is_past_deadline {
                break;
            }
            waiter.changed(deadline).await;
        }
        Err(ResultError::Timeout { id: self.id.clone(), after: timeout, status })
    }
}

/// `seen` is the status in the task's last event.
fn success_without_record(id: TaskId, seen: Option<Status>) -> Result<Success, ResultError> {
    match seen {
        Some(Status::Succeeded) => Ok(Success::Deleted { id }),
        Some(status) => Err(ResultError::NotSucceeded { id, status, failure: None }),
        None => Err(ResultError::NotFound { id }),
    }
}

/// No type implements this trait. Its message is the compiler's error where a program awaits a handle.
// The bound is on `T`: for a bound on the handle, the compiler reports the standard library's message.
#[diagnostic::on_unimplemented(
    message = "a `Handle` is not a future: wait for the result with `handle.result(timeout).await`",
    label = "write `.result(timeout).await`"
)]
pub trait AwaitedHandle {}

#[doc(hidden)]
impl<T: AwaitedHandle> Future for Handle<T> {
    type Output = Result<T, ResultError>;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Pending
    }
}

impl<T> Clone for Handle<T> {
    fn clone(&self) -> Self {
        let Self { client, id, created, other_arguments, in_progress, .. } = self;
        Self {
            client: client.clone(),
            id: id.clone(),
            created: *created,
            is_workflow: self.is_workflow,
            other_arguments: *other_arguments,
            in_progress: *in_progress,
            result: PhantomData,
        }
    }
}

dtq_core::impl_debug!(Handle<T>(self.id));
