//! Runs a task function: decodes its arguments, gives a plain function a thread, and catches panics. The code is
//! generic over the task, so it is kept small.

pub(crate) mod batch;
pub(crate) mod inline;
pub mod panics;
pub(crate) mod threads;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use dtq_core::internal::decode_errors::without_values;
use dtq_core::types::{ErrorKind, Failure};
use inline::InlineHost;
use threads::Thread;

use crate::context::Context;
use crate::secret::decoding::Observer;
use crate::task::definition::Task;
use crate::task::erased;
use crate::task::implementation::Implementation;
use crate::task::outcome::AttemptOutcome;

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
    /// Set for a workflow.
    pub(crate) host: Option<Arc<dyn InlineHost>>,
}

/// A running handler.
pub type HandlerFuture = Pin<Box<dyn Future<Output = AttemptOutcome> + Send>>;

/// Runs an attempt of an async function.
pub(crate) fn run<T: Implementation>(call: ExecutionCall) -> HandlerFuture {
    decode_and_call::<T>(call.ctx, call.payload)
}

/// Returns a future that decodes the arguments and calls the function.
pub(crate) fn decode_and_call<T: Implementation>(ctx: Context, payload: Bytes) -> HandlerFuture {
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
    call.thread.run(decode_and_call::<T>(call.ctx, call.payload))
}

/// Decodes the arguments of a task. The error is how the attempt ends.
fn decode<T: Task>(payload: &[u8]) -> Result<T, AttemptOutcome> {
    let observer = Observer::start();
    let decoded = erased::decode(payload);
    if let Some(outcome) = secret_failure(observer) {
        return Err(outcome);
    }
    decoded.map_err(|error| undecodable(&error))
}

/// Returns how the attempt ends if the arguments do not fit the function.
pub(crate) fn mismatch<T: Task>(payload: &[u8]) -> Option<AttemptOutcome> {
    decode::<T>(payload).err().filter(is_mismatch)
}

fn is_mismatch(outcome: &AttemptOutcome) -> bool {
    outcome.failure().is_some_and(|failure| failure.kind == ErrorKind::Undecodable)
}

/// Returns how the attempt ends if a secret could not be decrypted.
fn secret_failure(observer: Observer) -> Option<AttemptOutcome> {
    let failure = Failure::from(observer.finish().error?);
    Some(match failure.kind {
        ErrorKind::MissingKey => AttemptOutcome::Retry { after: None, failure },
        _ => AttemptOutcome::Failed(failure),
    })
}

fn undecodable(error: &serde_json::Error) -> AttemptOutcome {
    let message = undecodable_message(&without_values(&error.to_string()));
    let failure = Failure::new(ErrorKind::Undecodable, message);
    // Another version may accept these arguments, unless they are not even JSON.
    if error.is_data() { AttemptOutcome::Retry { after: None, failure } } else { AttemptOutcome::Failed(failure) }
}

/// Returns the error message for stored arguments that cannot be decoded, with a remedy where there is one. `error` is
/// the decoder's message.
pub fn undecodable_message(error: &str) -> String {
    let remedy = if error.starts_with("missing field") {
        "; mark a new argument with `#[arg(default)]`, or a renamed one with `#[arg(alias = \"old_name\")]`"
    } else if error.starts_with("unknown argument") || error.contains("has an unknown field") {
        "; if it is new, deploy the version that knows it; if it was removed, list it in the `removed` option"
    } else {
        ""
    };
    format!("the stored arguments do not match the function's parameters: {error}{remedy}")
}
