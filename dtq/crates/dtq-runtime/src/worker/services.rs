//! Futures of the program, such as a web server, that run and drain with the worker.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use dtq_core::internal::boxed;
use dtq_core::internal::simulation::in_process;
use dtq_core::types::task_error::TaskError;
use futures_util::future::BoxFuture;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::state::WorkerState;
use crate::handler::panics;

/// A future that completes when the worker begins to shut down. See [`App::service`](crate::App::service).
#[derive(Debug)]
pub struct Shutdown(Pin<Box<WaitForCancellationFutureOwned>>);

impl Future for Shutdown {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(cx)
    }
}

type Start = Box<dyn FnOnce(Shutdown) -> BoxFuture<'static, Result<(), TaskError>> + Send>;

pub(crate) struct Service {
    name: &'static str,
    /// The mutex only makes it `Sync`.
    start: Mutex<Start>,
}

impl Service {
    pub(super) fn new(name: &'static str, start: Start) -> Self {
        Self { name, start: Mutex::new(start) }
    }

    /// Runs the service until it returns or the drain timeout ends. Cancels `failed` if it fails.
    pub(super) fn start(self, worker: &Arc<WorkerState>, failed: CancellationToken) {
        let start = self.start.into_inner().unwrap_or_else(PoisonError::into_inner);
        let shutdown = Shutdown(Box::pin(worker.stopping.clone().cancelled_owned()));
        let abort = worker.abort.clone();
        worker.tracker.spawn(in_process(boxed(async move {
            let Some(ended) = abort.run_until_cancelled(panics::catch(async { start(shutdown).await })).await else {
                tracing::warn!(service = self.name, "service dropped at the end of the drain timeout");
                return;
            };
            let error = match ended {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(panicked) => panicked.failures().map(ToString::to_string).collect(),
            };
            tracing::error!(service = self.name, error, "service failed");
            failed.cancel();
        })));
    }
}

dtq_core::impl_debug!(Service(self.name));
