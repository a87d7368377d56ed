//! Acts on the task with a key, without its id.

use std::time::Duration;

use dtq_core::store::{ActionOutcome, StoreError};
use dtq_core::types::Record;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::signals::{Recipient, Signal, SignalCall};
use crate::client::{ActionCall, KeyLookup, ResultError};
use crate::task::definition::{Task, WorkflowTask};

impl<T: Task> KeyLookup<T> {
    /// Sends a signal to the workflow with this key. See [`Client::signal`](crate::Client::signal). If a unique
    /// workflow has a successor, the running one gets the signal, unless it is being cancelled.
    ///
    /// # Errors
    /// Awaiting the call returns [`SignalError::NotFound`](crate::SignalError::NotFound) if no task has the key, and
    /// otherwise the errors of [`Client::signal`](crate::Client::signal).
    pub fn signal<V: Serialize>(self, signal: Signal<V>, value: V) -> SignalCall<V>
    where
        T: WorkflowTask,
    {
        let mut call = SignalCall::new(Recipient::Key(self.query().clone()), signal, value);
        call.is_workflow = T::DEF.workflow.then_some(true);
        call
    }

    /// Cancels the task with this key. For a unique key, it cancels both the unstarted and the running task, and
    /// returns the outcome of the latter. Returns [`ActionOutcome::NotFound`] if there is none.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub fn cancel(self, reason: impl Into<String>) -> ActionCall<Result<ActionOutcome, StoreError>> {
        let query = self.query().clone();
        ActionCall::cancellation(query.targets(), reason.into(), |reason| async move {
            let mut outcome = ActionOutcome::NotFound;
            for task in query.start().await? {
                outcome = task.cancel(reason.as_str()).await?;
            }
            Ok(outcome)
        })
    }

    /// Returns the record of the task with this key, or `None` if there is none.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn record(self) -> Result<Option<Record>, StoreError> {
        match self.await? {
            Some(handle) => handle.record().await,
            None => Ok(None),
        }
    }

    /// Waits for the result of the task with this key. See [`Handle::result`](crate::Handle::result).
    ///
    /// # Errors
    /// Returns [`ResultError::KeyNotFound`] if no task has the key, and otherwise the errors of
    /// [`Handle::result`](crate::Handle::result).
    pub async fn result(self, timeout: Duration) -> Result<T::Output, ResultError>
    where
        T::Output: DeserializeOwned,
    {
        let task = self.query().describe();
        self.await?.ok_or(ResultError::KeyNotFound { task })?.result(timeout).await
    }
}
