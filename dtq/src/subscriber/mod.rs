//! Subscribers: handlers for messages that other programs send. See `#[dtq::subscriber]`.

mod definition;
mod from_message;
mod handler;
pub(crate) mod linked;
pub(crate) mod loops;
mod message;
mod order_key;
pub mod publisher;
mod returns;
mod subscribers;

pub use definition::{Subscriber, SubscriberRegistration};
pub use from_message::{Fields, FromJson, FromMessage, Json};
pub use handler::unreadable;
pub(crate) use message::MessageCall;
pub(crate) use message::Settle;
pub use message::{AckError, Message};
pub(crate) use order_key::OrderKey;
pub use returns::SubscriberOutput;
pub use subscribers::SubscriberError;
pub(crate) use subscribers::Subscribers;
