//! Return types of subscribers.

use crate::task::outcome::{NoError, Outcome};

/// A return type of subscribers: `()`, [`Outcome`], or a `Result` of one of them. The error can be any error that a
/// task can return. After an error, the message is retried with the backoff.
#[diagnostic::on_unimplemented(
    message = "a subscriber cannot return `{Self}`",
    label = "not a valid return type for a subscriber",
    note = "return `()`, `dtq::Outcome`, or a `Result` of one of them, such as `Result<(), TaskError>`",
    note = "a subscriber's result is not stored"
)]
pub trait SubscriberOutput {
    /// The error type.
    type Error;

    /// True if the type can request an action that needs an acknowledgement.
    const NEEDS_ACK: bool;

    /// Returns the outcome, or the handler's error.
    ///
    /// # Errors
    /// Returns the error of the handler.
    fn into_outcome(self) -> Result<Outcome, Self::Error>;
}

impl SubscriberOutput for () {
    type Error = NoError;
    const NEEDS_ACK: bool = false;

    fn into_outcome(self) -> Result<Outcome, NoError> {
        Ok(Outcome::Ack(()))
    }
}

impl SubscriberOutput for Outcome {
    type Error = NoError;
    const NEEDS_ACK: bool = true;

    fn into_outcome(self) -> Result<Outcome, NoError> {
        Ok(self)
    }
}

impl<T: SubscriberOutput<Error = NoError>, E> SubscriberOutput for Result<T, E> {
    type Error = E;
    const NEEDS_ACK: bool = T::NEEDS_ACK;

    fn into_outcome(self) -> Result<Outcome, E> {
        self.map(|returned| match returned.into_outcome() {
            Ok(outcome) => outcome,
            Err(never) => match never {},
        })
    }
}
