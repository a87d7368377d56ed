//! The client that `enqueue` uses when the call names none.

use std::pin::Pin;
use std::task::{Context, Poll};

use dtq_core::store::StoreError;
use dtq_core::types::Metadata;
use tokio::task::futures::TaskLocalFuture;

use super::Client;
use super::defaults::{self, Purpose};
use crate::secret::{KEY_RING, KeyRing};

tokio::task_local! {
    static SCOPED: Client;
}

pin_project_lite::pin_project! {
    /// The future of [`Client::scope`].
    #[must_use = "a future does nothing until it is awaited"]
    pub struct ClientScope<F> {
        #[pin]
        inner: TaskLocalFuture<Client, TaskLocalFuture<KeyRing, F>>,
    }
}

impl<F: Future> Future for ClientScope<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.project().inner.poll(cx)
    }
}

dtq_core::impl_debug!(ClientScope<F> { .. });

/// Returns the client of the surrounding scope, or else the default.
pub(super) fn get(purpose: Purpose) -> Result<Client, StoreError> {
    SCOPED.try_with(Client::clone).or_else(|_| defaults::get(purpose))
}

/// Returns the current client for a signal or a call through an outbox, unless it would have to be created.
pub(super) fn for_encoding() -> Result<Option<Client>, StoreError> {
    SCOPED.try_with(|client| Some(client.clone())).or_else(|_| defaults::for_encoding())
}

/// Returns the metadata that tasks inherit from the surrounding scope, whichever client enqueues them.
pub(super) fn scoped_metadata() -> Metadata {
    SCOPED.try_with(|client| client.encoder.metadata.clone()).unwrap_or_default()
}

impl Client {
    pub(crate) fn into_scope<F: Future>(self, future: F) -> ClientScope<F> {
        let future = KEY_RING.scope(self.key_ring().clone(), future);
        ClientScope { inner: SCOPED.scope(self, future) }
    }

    /// Wraps a function so that it keeps the client of the surrounding scope, if any, on another thread.
    pub(crate) fn propagate_scope<R>(function: impl FnOnce() -> R) -> impl FnOnce() -> R {
        let scoped = SCOPED.try_with(Self::clone).ok();
        move || match scoped {
            Some(client) => client.with_secrets(|| SCOPED.sync_scope(client.clone(), function)),
            None => function(),
        }
    }

    /// Returns the name and the aliases of the task or subscriber that is running, if any.
    #[cfg_attr(not(feature = "outbox"), expect(dead_code, reason = "only the inbox asks"))]
    pub(crate) fn handler_names() -> impl Iterator<Item = &'static str> {
        let handler = SCOPED.try_with(|client| client.handler).ok().flatten();
        handler.into_iter().flat_map(|(name, aliases)| aliases.iter().copied().chain([name]))
    }
}
