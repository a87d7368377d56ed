//! The `Subscriber` trait.

use dtq_core::types::SubscriberDef;

use super::message::Message;
use crate::context::shared_state::StateType;
use crate::task::outcome::AttemptOutcome;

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
    #[doc(hidden)]
    const STATE: &'static [StateType] = &[];

    /// Handles one message. The future of a plain function ([`SubscriberDef::blocking`]) must be ready at the first
    /// poll.
    fn handler(message: Message) -> impl Future<Output = AttemptOutcome> + Send;
}
