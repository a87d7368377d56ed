//! Runs the handler of a message.

use futures_util::FutureExt;

use super::definition::Subscriber;
use super::message::MessageCall;
use crate::task::handler::{HandlerFuture, not_ready};
use crate::task::outcome::AttemptOutcome;
use crate::types::{ErrorKind, Failure};

/// Runs an async handler.
pub(crate) fn run<S: Subscriber>(call: MessageCall) -> HandlerFuture {
    Box::pin(async move {
        call.message.begin();
        S::handler(call.message).await
    })
}

/// Runs a plain handler, on a thread of its own.
pub(crate) fn run_blocking<S: Subscriber>(call: MessageCall) -> HandlerFuture {
    let MessageCall { message, thread } = call;
    Box::pin(thread.run(move || {
        message.begin();
        S::handler(message).now_or_never().unwrap_or_else(not_ready)
    }))
}

/// Returns the end of an attempt whose payload cannot be read.
pub fn unreadable(error: &str) -> AttemptOutcome {
    let message = format!("the message does not fit the function: {error}");
    AttemptOutcome::Failed(Failure::new(ErrorKind::Undecodable, message))
}
