//! The `Subscriber` trait and its registration.

use std::any::TypeId;

use super::handler;
use super::message::{Message, MessageCall};
use crate::context::shared_state::StateType;
use crate::task::handler::HandlerFuture;
use crate::task::outcome::AttemptOutcome;
use crate::types::SubscriberDef;

/// A handler of messages. `#[dtq::subscriber]` implements this trait for a type with the function's name.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a subscriber",
    label = "not a subscriber",
    note = "write `#[dtq::subscriber(..)]` above the function"
)]
pub trait Subscriber: 'static {
    /// The message source and the options.
    const DEF: SubscriberDef;

    /// The types of the handler's `#[state]` parameters.
    const STATE: &'static [StateType] = &[];

    /// Handles one message. The future of a plain function ([`SubscriberDef::blocking`]) must be ready at the first
    /// poll.
    fn handler(message: Message) -> impl Future<Output = AttemptOutcome> + Send;
}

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
        let handler = if S::DEF.blocking { handler::run_blocking::<S> } else { handler::run::<S> };
        Self { def: S::DEF, state: S::STATE, handler, identity: TypeId::of::<S> }
    }
}
