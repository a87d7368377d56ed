//! Registered subscribers, and how their handlers are run.

use std::any::TypeId;

use dtq_core::types::{ErrorKind, Failure, SubscriberDef};
use futures_util::FutureExt;

use super::definition::Subscriber;
use super::message::MessageCall;
use crate::context::shared_state::StateType;
use crate::handler::HandlerFuture;
use crate::task::outcome::{AttemptOutcome, not_ready};

/// A subscriber that is linked into the program or registered explicitly.
#[derive(Debug, Clone, Copy)]
pub struct SubscriberRegistration {
    /// Its options.
    pub(crate) def: SubscriberDef,
    /// The types of its `#[state]` parameters.
    pub(crate) state: &'static [StateType],
    /// The generated function that handles a message.
    pub(crate) handler: fn(MessageCall) -> HandlerFuture,
    /// The type that implements [`Subscriber`].
    pub(crate) identity: fn() -> TypeId,
}

impl SubscriberRegistration {
    /// Creates the registration of a subscriber.
    pub const fn of<S: Subscriber>() -> Self {
        // The function that is not selected is not compiled.
        let handler = if S::DEF.blocking { run_blocking::<S> } else { run::<S> };
        Self { def: S::DEF, state: S::STATE, handler, identity: TypeId::of::<S> }
    }
}

/// Runs an async handler.
fn run<S: Subscriber>(call: MessageCall) -> HandlerFuture {
    Box::pin(async move {
        call.message.begin();
        S::handler(call.message).await
    })
}

/// Runs a plain handler, on a thread of its own.
fn run_blocking<S: Subscriber>(call: MessageCall) -> HandlerFuture {
    let MessageCall { message, thread } = call;
    Box::pin(thread.run(move || {
        message.begin();
        S::handler(message).now_or_never().unwrap_or_else(not_ready)
    }))
}

/// Returns the end of an attempt whose payload cannot be read.
pub fn unreadable(error: &str) -> AttemptOutcome {
    let message = format!("the message does not match the function's payload type: {error}");
    AttemptOutcome::Failed(Failure::new(ErrorKind::Undecodable, message))
}
