//! The request of a call. This code is not generic over the task: it is compiled once, and an error in a task's result
//! type is not reported for its calls as well.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;

use dtq_core::internal::boxed;
use dtq_core::store::StoreError;
use dtq_core::types::NewTask;
use serde_json::Value;

use super::overrides::ONLY_FOR_STEPS;
use super::{Client, EnqueueError, Handle};

/// The handle or the error of each task.
type Results = Vec<Result<Handle<Value>, EnqueueError>>;

/// The result of a request. Its error concerns all tasks.
pub(super) type Reply = Result<Results, EnqueueError>;

/// The request of a call in flight.
pub(super) type Request = Pin<Box<dyn Future<Output = Reply> + Send>>;

thread_local! {
    /// The callback of this thread's [`CallGuard`].
    static ON_CALL: RefCell<Option<Box<dyn Fn()>>> = const { RefCell::new(None) };
}

/// Forbids calls on this thread until it is dropped. A call that is awaited meanwhile enqueues nothing and never
/// completes.
///
/// A workflow's function runs under this guard, because each replay would enqueue the task again.
pub(crate) struct CallGuard(());

impl CallGuard {
    /// Creates the guard. `on_call` runs for each forbidden call.
    pub(crate) fn new(on_call: impl Fn() + 'static) -> Self {
        ON_CALL.set(Some(Box::new(on_call)));
        Self(())
    }

    /// Reports a call to the guard of this thread. Returns false if there is none.
    pub(crate) fn intercept() -> bool {
        ON_CALL.with_borrow(|on_call| {
            let Some(on_call) = on_call else { return false };
            on_call();
            true
        })
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        ON_CALL.take();
    }
}

/// Enqueues the tasks of a call, unless the call is invalid. `unchecked` is an option of the call that a workflow
/// cannot have, if the caller does not know whether the task is one.
pub(super) fn enqueue(call: Result<(Vec<NewTask>, Client), EnqueueError>, unchecked: Option<&'static str>) -> Request {
    Box::pin(async move {
        if CallGuard::intercept() {
            return std::future::pending().await;
        }
        let (tasks, client) = call?;
        if let Some((option, NewTask { task, .. })) = unchecked.zip(tasks.first()) {
            let is_workflow = boxed(client.is_stored_as_workflow(task)).await;
            if is_workflow.map_err(|cause| EnqueueError::Store { tasks: tasks.len(), cause })? {
                return Err(EnqueueError::Invalid { task: task.clone(), option, rule: ONLY_FOR_STEPS });
            }
        }
        client.enqueue_raw(tasks).await
    })
}

pub(super) fn into_handle<T>(reply: Reply) -> Result<Handle<T>, EnqueueError> {
    only_handle(&mut reply?.into_iter())
}

pub(super) fn into_handles<T>(reply: Reply) -> Result<Vec<Handle<T>>, EnqueueError> {
    handles(reply?).collect()
}

/// Takes the handle of the next task.
pub(super) fn only_handle<T>(
    results: &mut impl Iterator<Item = Result<Handle<Value>, EnqueueError>>,
) -> Result<Handle<T>, EnqueueError> {
    Ok(results.next().ok_or_else(missing_reply)??.of())
}

pub(super) fn handles<T>(
    results: impl IntoIterator<Item = Result<Handle<Value>, EnqueueError>>,
) -> impl Iterator<Item = Result<Handle<T>, EnqueueError>> {
    results.into_iter().map(|result| result.map(Handle::of))
}

/// The error for a store that returned too few replies.
fn missing_reply() -> EnqueueError {
    let detail = "the store returned no reply for a task".into();
    let cause = StoreError::corrupt("enqueue", "-".into(), detail);
    EnqueueError::Store { tasks: 1, cause }
}
