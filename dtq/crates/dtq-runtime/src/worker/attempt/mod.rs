//! Runs an attempt: calls the handler within its limits, decides the next status of the task, and settles it.

mod batch_permits;
pub(crate) mod batches;
pub(crate) mod blocking;
mod exclusivity;
pub(crate) mod executor;
mod finish;
mod inline;
pub(crate) mod policy;
mod run;
mod run_batch;
pub(crate) mod settle;
mod start;

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use dtq_core::types::ErrorKind;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::blocking::Handler;
use super::state::WorkerState;
use crate::handler::panics;
use crate::task::outcome::AttemptOutcome;

/// Runs the handler of a task or message with timeout, cancellation, shutdown and panic handling. `token`
/// requests the handler to stop. `grace` is the time that middleware gets after the timeout. `may_be_dropped` is
/// awaited after `cancel_grace`, and extends it.
///
/// Returns how the handler ended. A panic or a timeout counts as a failure. Returns `None` if the handler was
/// dropped: it did not stop within `cancel_grace`, or the drain timeout was over.
pub(crate) async fn run_handler<F: Future<Output = AttemptOutcome>>(
    worker: &WorkerState,
    identity: Handler<'_>,
    token: &CancellationToken,
    timeout: Option<Duration>,
    grace: Duration,
    may_be_dropped: impl Future<Output = ()>,
    handler: impl FnOnce() -> F,
) -> Option<AttemptOutcome> {
    let stopped = async {
        token.cancelled().await;
        tokio::time::sleep(worker.config.cancel_grace).await;
        may_be_dropped.await;
    };
    let timed_out = async {
        match timeout {
            Some(timeout) => tokio::time::sleep(timeout.saturating_add(grace)).await,
            None => std::future::pending().await,
        }
    };

    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout)).map(Instant::into_std);
    let redaction = worker.registry.redaction();
    let mut running = pin!(
        worker
            .client
            .for_attempt(identity.function, identity.aliases, identity.metadata)
            .into_scope(panics::catch_handler(handler))
    );
    let running = poll_fn(|cx| {
        identity.watch(deadline, || panics::silent_if(redaction.is_enabled(), || running.as_mut().poll(cx)))
    });
    tokio::select! {
        biased;
        mut ended = running => {
            // With middleware, `Next::run` applies the timeout before `timed_out` does. A plain function may still be
            // running.
            if ended.failure().is_some_and(|failure| failure.kind == ErrorKind::Timeout) {
                token.cancel();
            }
            ended.drop_originals();
            redaction.apply(&mut ended);
            Some(ended)
        }
        () = timed_out => {
            // A plain function cannot be stopped, but it can check the token.
            token.cancel();
            Some(AttemptOutcome::timed_out(identity.function, timeout.unwrap_or_default()))
        }
        () = stopped => None,
        () = worker.abort.cancelled() => {
            token.cancel();
            None
        }
    }
}
