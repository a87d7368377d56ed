//! The metadata that a client gives to its tasks.

use std::sync::Arc;

use dtq_core::types::{Metadata, NewTask};

use super::Client;

impl Client {
    /// Returns a clone of this client that adds a [`Metadata`] pair to every task that it enqueues.
    ///
    /// Inside a [`Client::scope`] of the returned client, every enqueue gets the pair. This is useful in the middleware
    /// of a web framework:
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
        client.encoder.metadata.insert(key, value);
        client
    }

    /// Returns a clone of this client that calls `hook` to edit the [`Metadata`] of every task that it enqueues. On a
    /// worker's client, this includes workflow steps.
    ///
    /// The function gets the name of the task and its inherited metadata. It runs where the call is awaited, so it can
    /// read task-local variables. Pairs from [`Call::meta`](crate::Call::meta) are added afterwards. Several hooks run
    /// in the order in which they were added.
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
        let earlier = self.encoder.enqueue_hook.clone();
        let both = move |task: &str, metadata: &mut Metadata| {
            if let Some(earlier) = &earlier {
                earlier(task, metadata);
            }
            hook(task, metadata);
        };
        let mut client = self.clone();
        client.encoder.enqueue_hook = Some(Arc::new(both));
        client
    }

    /// Returns the client for an attempt of a task with this name, aliases and metadata.
    pub(crate) fn for_attempt(
        &self,
        name: &'static str,
        aliases: &'static [&'static str],
        metadata: &Metadata,
    ) -> Self {
        let mut client = self.clone();
        client.handler = Some((name, aliases));
        client.encoder.metadata.merge(metadata);
        client
    }

    /// Adds the inherited pairs and those of the hook to the metadata of tasks.
    #[doc(hidden)]
    pub fn complete_metadata(&self, tasks: &mut [NewTask]) {
        self.encoder.complete_metadata(tasks);
    }
}
