//! Completes the metadata of new tasks.

use std::sync::Arc;

use super::{Client, current};
use crate::internal::traces;
use crate::types::{Metadata, NewTask};

/// Changes the metadata of a task with this name.
pub(super) type EnqueueHook = Arc<dyn Fn(&str, &mut Metadata) + Send + Sync>;

impl Client {
    /// Returns the same client with a pair of [`Metadata`] for all tasks that it enqueues.
    ///
    /// Inside a [`Client::scope`] of the returned client, every enqueue gets the pair. This suits a web framework's middleware:
    ///
    /// ```
    /// # use dtq::prelude::*;
    /// # #[dtq::task] async fn welcome(user: u64) {}
    /// # async fn example(client: &Client, request_id: String) -> Result<(), EnqueueError> {
    /// let handle_request = async { welcome::enqueue(7).await };
    /// client.with_meta("request", request_id).scope(handle_request).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_meta(&self, key: impl Into<String>, value: impl Into<String>) -> Self {
        let mut client = self.clone();
        client.metadata.insert(key, value);
        client
    }

    /// Returns the same client with a function that changes the [`Metadata`] of each task that it enqueues. On a worker's client,
    /// this includes the steps of workflows.
    ///
    /// The function gets the name of the task and its inherited metadata. It runs where the call is awaited, so it can read task-local
    /// variables. Pairs from [`Call::meta`](crate::Call::meta) are added afterwards. Several hooks run in the order in which they
    /// were added.
    ///
    /// ```
    /// # use dtq::prelude::*;
    /// tokio::task_local! { static REQUEST_ID: String; }
    ///
    /// # fn example(client: &Client) {
    /// let client = client.with_enqueue_hook(|_task, metadata| {
    ///     if let Ok(id) = REQUEST_ID.try_get() {
    ///         metadata.insert("request", id);
    ///     }
    /// });
    /// # }
    /// ```
    #[must_use]
    pub fn with_enqueue_hook(&self, hook: impl Fn(&str, &mut Metadata) + Send + Sync + 'static) -> Self {
        let earlier = self.enqueue_hook.clone();
        let both = move |task: &str, metadata: &mut Metadata| {
            earlier.iter().for_each(|earlier| earlier(task, metadata));
            hook(task, metadata);
        };
        Self { enqueue_hook: Some(Arc::new(both)), ..self.clone() }
    }

    /// Returns the client for an attempt of a task with this metadata.
    pub(crate) fn inheriting(&self, metadata: &Metadata) -> Self {
        let mut client = self.clone();
        client.metadata.merge(metadata);
        client
    }

    /// Gives tasks the metadata of the surrounding scope, this client, the current span and the hook. Each of these takes precedence
    /// over those before it, and the task's own pairs over all of them.
    pub(crate) fn complete_metadata(&self, tasks: &mut [NewTask]) {
        let mut inherited = current::scoped_metadata();
        inherited.merge(&self.metadata);
        traces::add_current_span(&mut inherited);

        for task in tasks {
            let mut metadata = inherited.clone();
            if let Some(hook) = &self.enqueue_hook {
                hook(&task.task, &mut metadata);
            }
            metadata.merge(&task.metadata);
            task.metadata = metadata;
        }
    }
}
