//! Registered subscribers, and how their handlers are run.

use std::any::TypeId;

use dtq_core::types::{ErrorKind, Failure, SubscriberDef};

use super::definition::Subscriber;
use super::message::MessageCall;
use crate::context::shared_state::StateType;
use crate::handler::HandlerFuture;
use crate::task::outcome::AttemptOutcome;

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
        Self { def: S::DEF, state: S::STATE, handler: run::<S>, identity: TypeId::of::<S> }
    }
}

/// Runs a handler. A plain function gets a thread of its own.
fn run<S: Subscriber>(MessageCall { message, thread }: MessageCall) -> HandlerFuture {
    let handler = Box::pin(async move {
        message.begin();
        S::handler(message).await
    });
    if S::DEF.blocking { thread.run(handler) } else { handler }
}

/// Returns the end of an attempt whose payload cannot be read.
pub fn unreadable(error: &str) -> AttemptOutcome {
    let message = format!("the message does not match the function's payload type: {error}");
    AttemptOutcome::Failed(Failure::new(ErrorKind::Undecodable, message))
}
