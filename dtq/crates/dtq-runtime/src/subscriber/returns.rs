//! Return types of subscribers.

use std::time::Duration;

use dtq_core::types::task_error::IntoTaskError;
use dtq_core::types::{ErrorKind, Failure};

use crate::task::outcome::{AttemptOutcome, NoError, classify};

/// How a subscriber settles its message. A task returns a [`TaskError`](crate::TaskError) instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The message was handled.
    Ack,
    /// Deliver it again, if it has attempts left.
    Retry,
    /// Deliver it again after this delay, if it has attempts left.
    RetryAfter(Duration),
    /// Acknowledge it although it was not handled. It leaves no dead letter.
    Drop,
}

/// Converts the return value of a subscriber into the end of the attempt.
pub fn settled<E: IntoTaskError>(returned: Result<Outcome, E>) -> AttemptOutcome {
    let retry = |after| AttemptOutcome::Retry {
        after,
        failure: Failure::new(ErrorKind::Retry, "the handler requested a retry"),
    };
    match returned {
        Ok(Outcome::Ack) => AttemptOutcome::Succeeded(None),
        Ok(Outcome::Retry) => retry(None),
        Ok(Outcome::RetryAfter(delay)) => retry(Some(delay)),
        Ok(Outcome::Drop) => AttemptOutcome::Drop("dropped by its handler".into()),
        Err(error) => error.into_task_error().into(),
    }
}

/// Converts the return value of a subscriber with `permanent_if = rule`. An error is permanent if `rule` returns true.
pub fn permanent_if<E: IntoTaskError>(returned: Result<Outcome, E>, rule: fn(&E) -> bool) -> AttemptOutcome {
    settled(returned.map_err(|error| classify(error, rule)))
}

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
    fn into_result(self) -> Result<Outcome, Self::Error>;
}

impl SubscriberOutput for () {
    type Error = NoError;
    const NEEDS_ACK: bool = false;

    fn into_result(self) -> Result<Outcome, NoError> {
        Ok(Outcome::Ack)
    }
}

impl SubscriberOutput for Outcome {
    type Error = NoError;
    const NEEDS_ACK: bool = true;

    fn into_result(self) -> Result<Outcome, NoError> {
        Ok(self)
    }
}

impl<T: SubscriberOutput<Error = NoError>, E> SubscriberOutput for Result<T, E> {
    type Error = E;
    const NEEDS_ACK: bool = T::NEEDS_ACK;

    fn into_result(self) -> Result<Outcome, E> {
        self.map(|returned| match returned.into_result() {
            Ok(outcome) => outcome,
            Err(never) => match never {},
        })
    }
}
