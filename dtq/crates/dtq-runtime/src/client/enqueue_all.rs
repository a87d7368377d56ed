//! Enqueues calls of different tasks together.

use std::vec::IntoIter;

use dtq_core::store::{BATCH, BATCH_BYTES};
use dtq_core::types::NewTask;
use serde_json::Value;

use super::call::{Call, CallMany};
use super::request::{handles, only_handle};
use super::{Client, EnqueueError, Handle};
use crate::task::definition::Task;

/// The result of each task of a call.
type Results = IntoIter<Result<Handle<Value>, EnqueueError>>;

impl Client {
    /// Enqueues calls of different tasks together, and returns their handles.
    ///
    /// The tasks are stored atomically: a crash or a broken connection stores all of them or none.
    ///
    /// ```
    /// use dtq::prelude::*;
    ///
    /// #[dtq::task]
    /// async fn charge(order: u64) -> Result<String, TaskError> { Ok(format!("receipt {order}")) }
    ///
    /// #[dtq::task]
    /// async fn notify(user: String) {}
    ///
    /// # async fn example(client: &Client) -> Result<(), EnqueueError> {
    /// let users = ["ada", "bob"].map(String::from);
    /// let (receipt, letters) = client.enqueue_all((charge::enqueue(17), notify::enqueue_many(users))).await?;
    /// # let (_, _): (Handle<String>, Vec<Handle<()>>) = (receipt, letters);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same errors as awaiting a [`Call`]. If one call is invalid, nothing is sent. If a key or a full
    /// queue rejects a task, the others are still stored. More than 128 tasks, 512 KiB of arguments or one queue are
    /// [invalid](EnqueueError::Invalid).
    pub async fn enqueue_all<C: Calls>(&self, calls: C) -> Result<C::Handles, EnqueueError> {
        let mut tasks = Vec::new();
        self.with_secrets(|| calls.add_to(&mut tasks, self.limits().max_payload))?;
        check_atomic(&tasks)?;
        // Calls are not `Sync`, so a reference to them must not live across this await.
        let results = self.enqueue_raw(tasks).await?;
        calls.handles(&mut results.into_iter())
    }
}

/// Rejects tasks that a store would split into several transitions.
fn check_atomic(tasks: &[NewTask]) -> Result<(), EnqueueError> {
    let bytes: usize = tasks.iter().map(|task| task.payload.len()).sum();
    if let Some([_, other]) = tasks.array_windows().find(|[one, other]| one.queue != other.queue) {
        let rule = "only the tasks of one queue can be stored atomically: enqueue them in a database transaction or \
                    from a workflow, or await each call with an idempotency key";
        return Err(EnqueueError::Invalid { task: other.task.clone(), option: "enqueue_all", rule });
    }
    match tasks {
        // A single task is stored atomically whatever its size.
        [_, .., last] if tasks.len() > BATCH || bytes > BATCH_BYTES => Err(EnqueueError::Invalid {
            task: last.task.clone(),
            option: "enqueue_all",
            rule: "at most 128 tasks and 512 KiB of arguments can be stored atomically: enqueue them in a database \
                   transaction, or from a workflow",
        }),
        _ => Ok(()),
    }
}

/// Calls that can be enqueued together: a [`Call`], a [`CallMany`], or a tuple of up to eight of them. See
/// [`Client::enqueue_all`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be enqueued",
    label = "not a task call",
    note = "pass a tuple of calls that have not been awaited: `(charge::enqueue(17), notify::enqueue_many(users))`"
)]
pub trait Calls {
    /// The handles of the calls.
    type Handles;

    #[doc(hidden)]
    fn add_to(&self, tasks: &mut Vec<NewTask>, max_payload: usize) -> Result<(), EnqueueError>;

    #[doc(hidden)]
    fn handles(&self, results: &mut Results) -> Result<Self::Handles, EnqueueError>;
}

impl<T: Task> Calls for Call<T> {
    type Handles = Handle<T::Output>;

    fn add_to(&self, tasks: &mut Vec<NewTask>, max_payload: usize) -> Result<(), EnqueueError> {
        tasks.push(self.new_task(max_payload)?);
        Ok(())
    }

    fn handles(&self, results: &mut Results) -> Result<Self::Handles, EnqueueError> {
        only_handle(results)
    }
}

impl<T: Task> Calls for CallMany<T> {
    type Handles = Vec<Handle<T::Output>>;

    fn add_to(&self, tasks: &mut Vec<NewTask>, max_payload: usize) -> Result<(), EnqueueError> {
        tasks.extend(self.new_tasks(max_payload)?);
        Ok(())
    }

    fn handles(&self, results: &mut Results) -> Result<Self::Handles, EnqueueError> {
        handles(results.take(self.len())).collect()
    }
}

macro_rules! tuples {
    ($(($($name:ident)*))*) => { $(
        impl<$($name: Calls),*> Calls for ($($name,)*) {
            type Handles = ($($name::Handles,)*);

            #[allow(non_snake_case, reason = "the variables have the names of the types")]
            fn add_to(&self, tasks: &mut Vec<NewTask>, max_payload: usize) -> Result<(), EnqueueError> {
                let ($($name,)*) = self;
                $($name.add_to(tasks, max_payload)?;)*
                Ok(())
            }

            #[allow(non_snake_case, reason = "the variables have the names of the types")]
            fn handles(&self, results: &mut Results) -> Result<Self::Handles, EnqueueError> {
                let ($($name,)*) = self;
                Ok(($($name.handles(results)?,)*))
            }
        }
    )* };
}

tuples! { (A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F) (A B C D E F G) (A B C D E F G H) }
