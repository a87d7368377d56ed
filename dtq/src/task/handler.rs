//! Runs a task function with encoded arguments, and converts what it returns. The code is generic over the task, so it
//! is kept small.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use futures_util::FutureExt;

use super::definition::Task;
use super::errors::{Directive, IntoTaskError, TaskError};
use super::outcome::{AttemptOutcome, Outcome, Storable};
use super::threads::Thread;
use crate::context::Context;
use crate::types::{ErrorKind, Failure};
use crate::workflow;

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
pub(crate) fn run<T: Task>(call: ExecutionCall) -> HandlerFuture {
    call_async::<T>(call.ctx, call.payload)
}

/// Runs an attempt of a workflow.
pub(crate) fn run_workflow<T: Task>(call: ExecutionCall) -> HandlerFuture {
    workflow::attempt::run(call, call_async::<T>)
}

fn call_async<T: Task>(ctx: Context, payload: Bytes) -> HandlerFuture {
    Box::pin(async move {
        // The arguments are moved into the handler before the first await. Otherwise this future would also require
        // them to be `Send`.
        let running = match T::from_payload(&payload) {
            Ok(args) => T::handler(ctx, args),
            Err(error) => return undecodable(&error),
        };
        running.await
    })
}

/// Runs an attempt of a plain function, on a thread of its own.
pub(crate) fn run_blocking<T: Task>(call: ExecutionCall) -> HandlerFuture {
    let ExecutionCall { ctx, payload, thread, .. } = call;
    Box::pin(thread.run(move || {
        match T::from_payload(&payload) {
            // Polls once without a runtime: a plain function may start its own runtime, which is not possible inside
            // `block_on`.
            Ok(args) => T::handler(ctx, args).now_or_never().unwrap_or_else(not_ready),
            Err(error) => undecodable(&error),
        }
    }))
}

/// The error for a handler written by hand that awaits although it is a plain function.
pub(crate) fn not_ready() -> AttemptOutcome {
    AttemptOutcome::Failed(Failure::new(ErrorKind::Error, "a handler whose definition is `blocking` must not await"))
}

/// Converts the return value of a handler into the end of the attempt.
pub fn settled<T: Storable, E: IntoTaskError<M>, M>(outcome: Result<Outcome<T>, E>) -> AttemptOutcome {
    ended(outcome.map_err(IntoTaskError::into_task_error))
}

/// Converts the return value of a handler for a task with `permanent_if = rule`. When `rule` returns true, the error is
/// permanent, whatever directive the handler gave it.
pub fn permanent_if<T, E, M>(outcome: Result<Outcome<T>, E>, rule: fn(&E) -> bool) -> AttemptOutcome
where
    T: Storable,
    E: IntoTaskError<M>,
{
    ended(outcome.map_err(|error| {
        let permanent = rule(&error);
        let error = error.into_task_error();
        if permanent { error.made_permanent() } else { error }
    }))
}

fn ended<T: Storable>(returned: Result<Outcome<T>, TaskError>) -> AttemptOutcome {
    match returned {
        Ok(outcome) => acknowledged(outcome),
        Err(error) => error.into(),
    }
}

fn acknowledged<T: Storable>(outcome: Outcome<T>) -> AttemptOutcome {
    match outcome {
        Outcome::Ack(value) => match value.stored() {
            Ok(bytes) => AttemptOutcome::Succeeded(bytes),
            Err(error) => AttemptOutcome::Failed(Failure::new(ErrorKind::Unencodable, format!("result: {error}"))),
        },
        Outcome::Retry => AttemptOutcome::Retry { after: None, failure: requested() },
        Outcome::RetryAfter(delay) => AttemptOutcome::Retry { after: Some(delay), failure: requested() },
        Outcome::Drop => AttemptOutcome::Drop("dropped by its handler".into()),
        Outcome::Snooze(delay) => AttemptOutcome::Snooze(delay),
    }
}

fn requested() -> Failure {
    Failure::new(ErrorKind::Retry, "the handler requested a retry")
}

/// Ends an attempt with an error.
impl From<TaskError> for AttemptOutcome {
    fn from(error: TaskError) -> Self {
        let failure = |kind| Failure::new(kind, error.to_string());
        match error.directive() {
            Directive::Permanent => Self::Failed(failure(ErrorKind::Permanent)),
            Directive::Retry => Self::Retry { after: None, failure: failure(ErrorKind::Error) },
            Directive::RetryAfter(delay) => Self::Retry { after: Some(delay), failure: failure(ErrorKind::Error) },
            Directive::Snooze(delay) => Self::Snooze(delay),
            Directive::RateLimited(delay) => Self::RateLimited { delay, failure: failure(ErrorKind::RateLimited) },
        }
    }
}

pub(super) fn undecodable(error: &str) -> AttemptOutcome {
    AttemptOutcome::Failed(Failure::new(ErrorKind::Undecodable, misfit(error)))
}

/// Returns the error message for stored arguments that cannot be decoded, with a remedy where there is one. `error` is
/// the decoder's message.
pub(crate) fn misfit(error: &str) -> String {
    let remedy = match error.starts_with("missing field") {
        true => "; mark a new argument `#[arg(default)]`, or a renamed one `#[arg(alias = \"its old name\")]`",
        false => "",
    };
    format!("the stored arguments do not fit the function: {error}{remedy}")
}
