//! Finds a task by its key.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use dtq_core::internal::poll_or_keep;
use dtq_core::store::{Selection, StoreError};

use super::action_call::{Place, Targets};
use super::{Client, Handle};
use crate::task::definition::{Task, TaskDef};

/// A lookup in flight. It is not generic over the task, so that it is compiled once.
type Lookup = Pin<Box<dyn Future<Output = Result<Vec<Handle<()>>, StoreError>> + Send>>;

/// A lookup of a task by its idempotency key or unique key, returned by the task's `by_key` and `by_arguments`
/// functions.
///
/// Awaiting it returns a [`Handle`] to the task, or `None` if there is none. An idempotency key also finds a finished
/// task, until the key expires. A unique key finds the task that waits, or else the one that runs, or whose `period`
/// has not ended. But it finds a workflow that has started before its successor, because that is the one that waits for
/// signals, unless it is being cancelled.
///
/// ```
/// #[dtq::task(idempotency_key = "order-{order}")]
/// async fn charge(order: u64) {}
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// if let Some(task) = charge::by_key("order-17").await? {
///     task.cancel("the order was withdrawn").await?;
/// }
/// # Ok(()) }
/// ```
///
/// # Errors
/// Awaiting it returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
#[must_use = "a lookup does nothing until it is awaited"]
pub struct KeyLookup<T: Task> {
    query: KeyQuery,
    lookup: Option<Lookup>,
    task: PhantomData<fn() -> T>,
}

/// A lookup without the type of its task.
#[derive(Debug, Clone)]
pub(crate) struct KeyQuery {
    pub(crate) def: &'static TaskDef,
    pub(crate) key: String,
    pub(crate) place: Place,
    /// True to look up only the unique key, and ignore an idempotency key with the same text.
    is_unique: bool,
}

impl<T: Task> KeyLookup<T> {
    /// Creates a lookup in the task's own queue.
    pub fn new(key: impl Into<String>) -> Self {
        let query = KeyQuery {
            def: const { &T::DEF },
            key: key.into(),
            place: Place::in_queue(T::DEF.queue),
            is_unique: false,
        };
        Self { query, lookup: None, task: PhantomData }
    }

    /// Searches this queue instead of the task's own.
    pub fn queue(mut self, name: impl Into<String>) -> Self {
        self.query.place.queue = name.into();
        self
    }

    /// Uses this client instead of the current one.
    pub fn on(mut self, client: &Client) -> Self {
        self.query.place.client = Some(client.clone());
        self
    }

    pub(crate) fn query(&self) -> &KeyQuery {
        &self.query
    }
}

/// Creates a lookup of the unique key of a call.
pub fn lookup_of_call<T: Task>(call: &T) -> KeyLookup<T> {
    let mut lookup = KeyLookup::new(call.unique().unwrap_or_default());
    lookup.query.is_unique = true;
    lookup
}

impl KeyQuery {
    /// Names the task and the key, for error messages.
    pub(crate) fn describe(&self) -> String {
        format!("`{}` with the key {:?}", self.def.name, self.key)
    }

    pub(crate) fn targets(&self) -> Targets {
        let names = self.def.names().map(str::to_owned).collect();
        Targets {
            place: self.place.clone(),
            selection: Some(Selection::Key { names, key: self.key.clone(), is_unique: self.is_unique }),
        }
    }

    /// Like [`Self::start`], but a workflow comes before its successor, unless it is being cancelled.
    /// `is_workflow` is true if the caller knows that the task is one.
    pub(crate) fn start_for_handle(self, is_workflow: bool) -> Lookup {
        Box::pin(async move {
            // A declaration does not say whether its task is a workflow, but the record does.
            let is_workflow = is_workflow || self.def.workflow;
            let may_be_workflow = is_workflow || self.def.is_declaration;
            let mut found = self.start().await?;
            if let [_, earlier] = &found[..]
                && may_be_workflow
                && let Some(task) = earlier.record().await?
                && (is_workflow || task.policy.workflow)
                && !task.cancel_requested
            {
                found.reverse();
            }
            Ok(found)
        })
    }

    /// Returns the tasks with the key, newest first. A unique key can have two: a running task and its successor.
    pub(crate) fn start(self) -> Lookup {
        Box::pin(async move {
            let (client, queue) = self.place.resolve()?;
            let mut found = client.store().find_by_key(&queue, &self.key).await?;
            let idempotent = self.def.names().find_map(|name| found.idempotent.remove(name));
            let unique = self.def.names().find_map(|name| found.unique.remove(name));
            let ids = match idempotent {
                Some(id) if !self.is_unique => vec![id],
                _ => unique.unwrap_or_default(),
            };
            Ok(ids.into_iter().map(|id| client.handle(id)).collect())
        })
    }
}

impl<T: Task> Future for KeyLookup<T> {
    type Output = Result<Option<Handle<T::Output>>, StoreError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let lookup = self.lookup.take().unwrap_or_else(|| self.query.clone().start_for_handle(false));
        poll_or_keep(lookup, &mut self.lookup, cx).map_ok(|found| found.into_iter().next().map(Handle::of))
    }
}

impl<T: Task> fmt::Debug for KeyLookup<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyLookup").field("task", &T::DEF.name).field("key", &self.query.key).finish_non_exhaustive()
    }
}
