//! Runs a task function: decodes its arguments, gives a plain function a thread, and catches panics. The code is generic
//! over the task, so it is kept small.

pub(crate) mod batch;
pub mod panics;
pub(crate) mod threads;

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use dtq_core::types::{ErrorKind, Failure};
use futures_util::FutureExt;
use threads::Thread;

use crate::context::Context;
use crate::secret::decoding::Observer;
use crate::task::definition::Task;
use crate::task::implementation::Implementation;
use crate::task::outcome::{AttemptOutcome, not_ready};

/// One attempt to run.
#[derive(Debug)]
pub struct ExecutionCall {
    /// The context of the handler.
    pub ctx: Context,
    /// The encoded arguments.
    pub payload: Bytes,
    /// The encoded arguments of the other tasks in the batch.
    pub(crate) others: Vec<Bytes>,
    /// The thread for a plain function.
    pub(crate) thread: Thread,
}

/// A running handler.
pub type HandlerFuture = Pin<Box<dyn Future<Output = AttemptOutcome> + Send>>;

/// Runs an attempt of an async function.
pub(crate) fn run<T: Implementation>(call: ExecutionCall) -> HandlerFuture {
    call_async::<T>(call.ctx, call.payload)
}

/// Decodes the arguments and calls an async function.
pub(crate) fn call_async<T: Implementation>(ctx: Context, payload: Bytes) -> HandlerFuture {
    Box::pin(async move {
        // The arguments are moved into the handler before the first await. Otherwise this future would also require
        // them to be `Send`.
        let running = match decode(&payload) {
            Ok(args) => T::handler(ctx, args),
            Err(outcome) => return outcome,
        };
        running.await
    })
}

/// Runs an attempt of a plain function, on a thread of its own.
pub(crate) fn run_blocking<T: Implementation>(call: ExecutionCall) -> HandlerFuture {
    let ExecutionCall { ctx, payload, thread, .. } = call;
    Box::pin(thread.run(move || {
        match decode(&payload) {
            // Polls once without a runtime: a plain function may start its own runtime, which is not possible inside
            // `block_on`.
            Ok(args) => T::handler(ctx, args).now_or_never().unwrap_or_else(not_ready),
            Err(outcome) => outcome,
        }
    }))
}

/// Decodes the arguments of a task. The error is how the attempt ends.
fn decode<T: Task>(payload: &[u8]) -> Result<T, AttemptOutcome> {
    let observer = Observer::start();
    let decoded = T::from_payload(payload);
    check_secrets(observer)?;
    decoded.map_err(|error| undecodable(&error))
}

fn check_secrets(observer: Observer) -> Result<(), AttemptOutcome> {
    match observer.finish().error.map(Failure::from) {
        Some(failure) if failure.kind == ErrorKind::MissingKey => Err(AttemptOutcome::Retry { after: None, failure }),
        Some(failure) => Err(AttemptOutcome::Failed(failure)),
        None => Ok(()),
    }
}

fn undecodable(error: &str) -> AttemptOutcome {
    AttemptOutcome::Failed(Failure::new(ErrorKind::Undecodable, undecodable_message(error)))
}

/// Returns the error message for stored arguments that cannot be decoded, with a remedy where there is one. `error` is
/// the decoder's message.
pub fn undecodable_message(error: &str) -> String {
    let remedy = if error.starts_with("missing field") {
        "; mark a new argument with `#[arg(default)]`, or a renamed one with `#[arg(alias = \"old_name\")]`"
    } else {
        ""
    };
    format!("the stored arguments do not match the function's parameters: {error}{remedy}")
}
