//! Publishing to Redis streams, lists and channels.
//!
//! A [`Publisher`] sends plain messages, not tasks. Any Redis client can read them, and so can a
//! [`#[dtq::subscriber]`](https://docs.rs/dtq/latest/dtq/attr.subscriber.html).
//!
//! ```no_run
//! use dtq::publish::{Destination, OutgoingMessage, Publisher};
//!
//! #[derive(serde::Serialize)]
//! struct Order { id: u64, cents: u64 }
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let publisher = Publisher::connect("redis://127.0.0.1:6379")?;
//! let order = Order { id: 17, cents: 500 };
//! let order = OutgoingMessage::json(Destination::stream("orders"), &order)?.header("trace", "7f3a");
//! publisher.publish(order.clone()).await?;
//! // A transaction: both messages are sent, or neither.
//! publisher.transaction([order, OutgoingMessage::text(Destination::list("jobs"), "print 17")]).await?;
//! # Ok(()) }
//! ```

use std::sync::Arc;

use dtq_core::store::messages::Broker;
pub use dtq_core::store::messages::{Body, Destination, OutgoingMessage, PublishReceipt};
use dtq_core::store::{BATCH, StoreError};

use crate::client::Client;
use crate::environment::connect;

/// A connection to a Redis or Valkey server, for publishing messages. Clones share the connection.
#[derive(Debug, Clone)]
pub struct Publisher {
    broker: Arc<dyn Broker>,
}

impl Publisher {
    /// Creates a publisher for the server at `redis://HOST:PORT/DB` or `unix:PATH`. It connects on the first
    /// call.
    ///
    /// # Errors
    /// Returns [`StoreError::Unusable`] if the URL is invalid, or names SQLite, Postgres or a Redis Cluster.
    pub fn connect(url: &str) -> Result<Self, StoreError> {
        connect::broker(url).map(|broker| Self { broker })
    }

    /// Creates a publisher for the server of a client's store. Returns `None` for SQLite, Postgres and a Redis Cluster.
    pub fn from_client(client: &Client) -> Option<Self> {
        client.store().broker().map(|broker| Self { broker })
    }

    /// Publishes one message.
    ///
    /// If a channel has no subscriber, the message is lost. The result is [`PublishReceipt::Receivers`] of 0, and
    /// a warning is logged.
    ///
    /// # Errors
    /// Returns an error if the server fails or rejects the message. After a connection error, the message may
    /// still have been sent.
    pub async fn publish(&self, message: OutgoingMessage) -> Result<PublishReceipt, StoreError> {
        let atomic = false;
        let mut answers = self.send(vec![message], atomic).await?;
        answers.pop().ok_or_else(|| self.unanswered())
    }

    /// Publishes messages in order, with one round trip for each 128. The results are in the same order.
    ///
    /// # Errors
    /// Returns the first error. All messages before the failed one were sent, and some after it may have been
    /// sent.
    pub fn publish_all(
        &self,
        messages: impl IntoIterator<Item = OutgoingMessage>,
    ) -> impl Future<Output = Result<Vec<PublishReceipt>, StoreError>> + Send {
        // Collected first, because a future that contains the iterator may not be `Send`.
        let mut unsent = Vec::from_iter(messages).into_iter();
        async move {
            let mut answers = Vec::new();
            while unsent.len() > 0 {
                let batch = unsent.by_ref().take(BATCH).collect();
                let atomic = false;
                answers.extend(self.send(batch, atomic).await?);
            }
            Ok(answers)
        }
    }

    /// Publishes messages in one transaction (`MULTI`, `EXEC`). Other clients see all of them or none.
    ///
    /// # Errors
    /// Returns an error if the server fails or rejects the transaction. None of the messages was sent, unless
    /// the reply was lost.
    pub fn transaction(
        &self,
        messages: impl IntoIterator<Item = OutgoingMessage>,
    ) -> impl Future<Output = Result<Vec<PublishReceipt>, StoreError>> + Send {
        let atomic = true;
        self.send(messages.into_iter().collect(), atomic)
    }

    async fn send(&self, messages: Vec<OutgoingMessage>, atomic: bool) -> Result<Vec<PublishReceipt>, StoreError> {
        let channels: Vec<_> = messages.iter().map(|message| channel(&message.to)).collect();
        let answers = self.broker.publish(messages, atomic).await?;
        for (channel, answer) in channels.into_iter().zip(&answers) {
            if let (Some(channel), PublishReceipt::Receivers(0)) = (channel, answer) {
                tracing::warn!(channel, "published message lost: the channel has no subscriber");
            }
        }
        Ok(answers)
    }

    fn unanswered(&self) -> StoreError {
        let operation = "publish";
        let store = self.broker.address().to_owned();
        StoreError::corrupt(operation, store, "the server sent no reply for a message".into())
    }
}

fn channel(to: &Destination) -> Option<String> {
    match to {
        Destination::Channel { name, .. } => Some(name.clone()),
        _ => None,
    }
}
