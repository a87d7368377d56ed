//! Cancellations and changes as values, so that they can also be part of a database transaction.

use std::pin::Pin;
use std::task::{Context, Poll};

use dtq_core::store::{Selection, StoreError};
use dtq_core::types::{QueueName, TaskId};
use futures_util::future::BoxFuture;

use super::Client;
use super::changes::TaskChanges;

/// A cancellation or a change that has not been sent yet.
///
/// Await it to apply it and get its result `R`, or use [`ActionCall::in_transaction`] to apply it when a database
/// transaction commits.
#[must_use = "an action does nothing until it is awaited"]
pub struct ActionCall<R> {
    direct: BoxFuture<'static, R>,
    pub(crate) deferred: DeferredAction,
}

/// The action as data, from which `database/calls.rs` builds the statement for a transaction.
#[derive(Debug)]
pub(crate) struct DeferredAction {
    pub(crate) targets: Targets,
    /// `None` for a cancellation.
    pub(crate) changes: Option<TaskChanges>,
    pub(crate) reason: String,
}

/// The tasks of an action or a signal in a transaction.
#[derive(Debug)]
pub(crate) struct Targets {
    pub(crate) place: Place,
    /// `None` if a transaction cannot select these tasks.
    pub(crate) selection: Option<Selection>,
}

impl Targets {
    pub(crate) fn of_id(client: &Client, id: &TaskId) -> Self {
        Self {
            place: Place { client: Some(client.clone()), queue: id.queue().to_string() },
            selection: Some(Selection::Id(id.clone())),
        }
    }
}

/// Where to look for tasks, as a caller has given it.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    /// `None` for the current client.
    pub(crate) client: Option<Client>,
    pub(crate) queue: String,
}

impl Place {
    pub(crate) fn in_queue(queue: &str) -> Self {
        Self { client: None, queue: queue.to_owned() }
    }

    pub(crate) fn resolve(&self) -> Result<(Client, QueueName), StoreError> {
        let client = match &self.client {
            Some(client) => client.clone(),
            None => Client::current()?,
        };
        Ok((client, QueueName::new(&self.queue)?))
    }
}

impl<R> ActionCall<R> {
    /// Creates a cancellation. `direct` takes the reason, and cancels the tasks without a transaction.
    pub(crate) fn cancellation<F: Future<Output = R> + Send + 'static>(
        targets: Targets,
        reason: String,
        direct: impl FnOnce(String) -> F,
    ) -> Self {
        Self { direct: Box::pin(direct(reason.clone())), deferred: DeferredAction { targets, changes: None, reason } }
    }

    /// Creates a change. `direct` takes the reason, and changes the tasks without a transaction.
    pub(crate) fn change<F: Future<Output = R> + Send + 'static>(
        targets: Targets,
        changes: TaskChanges,
        reason: String,
        direct: impl FnOnce(String) -> F,
    ) -> Self {
        let changes = Some(changes);
        Self { direct: Box::pin(direct(reason.clone())), deferred: DeferredAction { targets, changes, reason } }
    }
}

impl<R> Future for ActionCall<R> {
    type Output = R;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<R> {
        self.direct.as_mut().poll(cx)
    }
}

dtq_core::impl_debug!(ActionCall<R>(self.deferred));
