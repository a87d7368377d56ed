//! The items that the code of `#[dtq::subscriber]` refers to, through `dtq::__private`.

pub use dtq_core::types::subscriber::{DelayedRetry, StartPosition, SubscriberDef, SubscriptionForm, subscriber_def};
use dtq_core::types::subscriber_problem;

#[cfg(feature = "linkme")]
pub use super::linked::SUBSCRIBERS;
pub use super::{FromMessage, Message, Subscriber, SubscriberOutput, SubscriberRegistration, unreadable};

/// Checks the options of a subscriber at compile time. The error is reported at the caller.
///
/// # Panics
/// Panics when an option is invalid.
#[track_caller]
#[allow(clippy::panic, reason = "a panic in a constant is a compiler error")]
pub const fn check_subscriber(def: &SubscriberDef) {
    if let Some(problem) = subscriber_problem(def) {
        panic!("{}", problem);
    }
}

/// The counterparts of the functions that convert what a task returns.
pub mod subscriber {
    pub use crate::subscriber::returns::{permanent_if, settled};
}
