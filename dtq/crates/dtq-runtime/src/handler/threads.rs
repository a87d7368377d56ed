//! Threads for plain functions. A running function cannot be stopped, so each slot of a worker has its own thread.

use std::io;

use dtq_core::internal::simulation;
use dtq_core::types::{ErrorKind, Failure};
use futures_util::FutureExt;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;
use tracing::Span;

use super::{HandlerFuture, panics};
use crate::client::Client;
use crate::context::current;
use crate::task::outcome::{AttemptOutcome, not_ready};

/// The threads of one worker. They do not belong to the program's runtime, so that hanging functions neither block its
/// threads nor delay its shutdown.
#[derive(Debug)]
pub(crate) struct Threads {
    /// `None` only while this value is dropped.
    pool: Option<Runtime>,
    handle: Handle,
}

/// A thread for one plain function.
#[derive(Debug)]
pub(crate) struct Thread {
    pool: Handle,
    /// Dropped when the function has returned, or when it will never start.
    running: Option<DropGuard>,
}

impl Threads {
    /// Creates a pool for `count` functions at once. Threads start on demand and end after ten idle seconds.
    pub(crate) fn new(count: usize) -> io::Result<Self> {
        let pool = Builder::new_current_thread().max_blocking_threads(count).thread_name("dtq-function").build()?;
        Ok(Self { handle: pool.handle().clone(), pool: Some(pool) })
    }

    /// Returns a thread for one function. `returned` is cancelled when the function has returned, or when it will never
    /// start.
    pub(crate) fn thread(&self, returned: Option<&CancellationToken>) -> Thread {
        Thread { pool: self.handle.clone(), running: returned.map(|token| token.clone().drop_guard()) }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // Does not wait for running functions, unlike the `drop` of a runtime.
        if let Some(pool) = self.pool.take() {
            pool.shutdown_background();
        }
    }
}

impl Thread {
    /// Returns a thread of the same pool, for a function whose end the worker does not track.
    #[cfg(feature = "test-util")]
    pub(crate) fn another(&self) -> Self {
        Self { pool: self.pool.clone(), running: None }
    }

    /// Runs the handler of a plain function within the current runtime and span, and with the current client. A panic
    /// in it becomes a failed attempt. If the returned future is dropped before the function starts, the function never
    /// runs.
    pub(crate) fn run(self, handler: HandlerFuture) -> HandlerFuture {
        Box::pin(async move {
            let program = Handle::current();
            self.run_outside(move || {
                let _program = program.enter();
                // The handler of a plain function finishes in its first poll. `block_on` is avoided, because the
                // function may start its own runtime, which is not possible inside it.
                handler.now_or_never().unwrap_or_else(not_ready)
            })
            .await
        })
    }

    /// Runs a function outside of the program's runtime. Timers and sockets panic there, and new tokio tasks never run.
    ///
    /// A simulation has only one thread, so it calls the function at once.
    pub(crate) async fn run_outside(
        self,
        function: impl FnOnce() -> AttemptOutcome + Send + 'static,
    ) -> AttemptOutcome {
        let span = Span::current();
        let running = self.running;
        #[cfg(feature = "test-util")]
        let function = crate::hooks::awaits::propagate(crate::hooks::log::propagate(function));
        let function = current::propagate(function);
        let is_silent = panics::is_silent();
        let function = Client::propagate_scope(move || panics::silent_if(is_silent, || panics::catch_sync(function)));
        let work = move || {
            let ended = span.in_scope(function);
            drop(running);
            ended
        };
        if simulation::is_active() {
            return work();
        }
        AbortOnDropHandle::new(self.pool.spawn_blocking(work)).await.unwrap_or_else(|error| AttemptOutcome::Retry {
            after: None,
            failure: Failure::new(ErrorKind::WorkerLost, format!("the function's thread ended early: {error}")),
        })
    }
}
