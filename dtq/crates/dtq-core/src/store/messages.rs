//! The contract of servers that store messages which dtq did not write (streams, lists and channels).
//!
//! Rules for every kind of source:
//!
//! - Reads that block use their own connection, and no other command is sent on it.
//! - A message is acknowledged last, after its copy or dead letter was written.
//! - Every call may be sent twice. A repeated call may cause duplicates, but never loses a message.
//! - A consumer that lost a message to another consumer can no longer change it.
//! - Instants come from the server's clock. Callers pass durations.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::Serialize;

use super::Result;
use crate::internal::codec;
use crate::types::{ErrorKind, Incoming, SubscriberDef, WorkerId};

/// A server that stores messages.
#[async_trait]
pub trait Broker: fmt::Debug + Send + Sync + 'static {
    /// Returns the server's address without the password.
    fn address(&self) -> &str;

    /// Connects to the server. The worker calls it once at startup.
    ///
    /// # Errors
    /// When the server cannot be reached, or rejects the credentials.
    async fn probe(&self) -> Result<()>;

    /// Returns access to the messages of one subscriber. Each subscriber of a worker has its own id. Sends no command.
    fn open(&self, def: &SubscriberDef, worker: &WorkerId) -> Arc<dyn Consumer>;

    /// Publishes messages in one round trip. Replies are in the order of `messages`.
    ///
    /// If `atomic` is true, the server applies all of them in one transaction. Otherwise it still publishes the others
    /// if it rejects one.
    ///
    /// # Errors
    /// The first error. Without `atomic`, some of the messages may have been published.
    async fn publish(&self, messages: Vec<OutgoingMessage>, atomic: bool) -> Result<Vec<PublishReceipt>>;
}

/// Reads and settles the messages of one subscriber.
#[async_trait]
pub trait Consumer: Send + Sync + 'static {
    /// Creates the source, such as a consumer group, if it is missing.
    ///
    /// # Errors
    /// When the server cannot be reached, or the key has another type.
    async fn prepare(&self) -> Result<()>;

    /// Returns at most `max` messages, oldest first. If there are none, waits up to `block`. First returns due delayed
    /// copies to the source, at most [`BATCH`](super::BATCH).
    ///
    /// Do not drop the future: messages in a lost reply stay with this consumer until they are recovered.
    ///
    /// # Errors
    /// When the server fails. The next call creates a missing source again.
    async fn read(&self, max: usize, block: Duration) -> Result<Vec<Incoming>>;

    /// Ends the reading. Returns the messages that a channel has delivered, and that no read has returned.
    async fn stop_reading(&self) -> Vec<Incoming> {
        Vec::new()
    }

    /// Settles one message.
    ///
    /// # Errors
    /// When the server fails. The call may then be repeated.
    async fn settle(&self, message: &Incoming, disposition: &Disposition) -> Result<AckOutcome>;

    /// Sends a copy of the message back to its source. `counted` states whether the attempt counts.
    ///
    /// # Errors
    /// When the server fails. The call may then be repeated.
    async fn requeue(&self, message: &Incoming, counted: bool) -> Result<AckOutcome>;

    /// Renews the ownership of all messages that this subscriber has read and not settled. Returns the ids of messages
    /// that another consumer has claimed.
    ///
    /// # Errors
    /// When the server fails.
    async fn renew(&self) -> Result<Vec<String>>;

    /// Recovers messages of consumers that are gone, removes such consumers once they own nothing, and deletes entries
    /// that every group has acknowledged. Each kind of source does what applies to it. The work of one call is bounded.
    ///
    /// # Errors
    /// When the server fails.
    async fn clean_up(&self) -> Result<CleanupReport>;

    /// Removes this consumer if it owns no messages.
    ///
    /// # Errors
    /// When the server fails. Other consumers then remove this one after a while.
    async fn deregister(&self) -> Result<()>;

    /// Returns a consumer of the same messages whose connections run on the calling runtime.
    fn dedicated(&self) -> Arc<dyn Consumer>;
}

/// How a message is settled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disposition {
    /// The message was processed and is acknowledged.
    Ack,
    /// The message is retried immediately.
    Retry,
    /// The message is retried after a delay that the server stores.
    Later {
        /// The delay.
        delay: Duration,
        /// True if this attempt counts.
        counted: bool,
    },
    /// The message is deleted without a dead letter.
    Drop,
    /// The message failed permanently. A dead letter is written if the subscription has a destination for it.
    Dead {
        /// The kind of the failure.
        kind: ErrorKind,
        /// The reason of the failure.
        reason: String,
    },
    /// The worker stops before the message is processed. This attempt does not count.
    Release,
}

/// The reply to a settlement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckOutcome {
    /// The settlement was applied.
    Done,
    /// Another consumer owns the message; nothing changed.
    Lost,
    /// A copy was published to a channel without subscribers.
    Unreceived,
}

/// The result of [`Consumer::clean_up`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CleanupReport {
    /// Messages recovered from workers that are gone.
    pub recovered: usize,
    /// Consumers removed.
    pub removed_consumers: usize,
    /// Entries deleted.
    pub trimmed: usize,
}

/// A message to publish.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutgoingMessage {
    /// The destination.
    pub to: Destination,
    /// Headers, with names without a prefix.
    pub headers: Vec<(String, Bytes)>,
    /// The content.
    pub body: Body,
}

/// The content of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// One payload.
    Payload(Bytes),
    /// The fields of a stream entry.
    Fields(Vec<(Bytes, Bytes)>),
}

/// The destination of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Destination {
    /// A stream; the message is appended as an entry.
    #[non_exhaustive]
    Stream {
        /// The stream.
        key: String,
        /// The name of the field that contains the payload.
        payload: String,
        /// The prefix of the fields that contain headers.
        headers: String,
        /// The approximate maximum length of the stream; `None` means no limit. Trimming may delete unread entries.
        max_len: Option<u64>,
    },
    /// A list; the value is pushed to its left end.
    #[non_exhaustive]
    List {
        /// The list.
        key: String,
    },
    /// A Pub/Sub channel.
    #[non_exhaustive]
    Channel {
        /// The channel.
        name: String,
        /// True for a sharded channel (`SPUBLISH`).
        sharded: bool,
    },
}

/// The server's reply to one message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum PublishReceipt {
    /// The id of the stream entry.
    Entry(String),
    /// The length of the list after the push.
    Length(u64),
    /// The number of subscribers that received the message. If it is zero, the message is lost.
    Receivers(u64),
}

impl OutgoingMessage {
    /// Creates a message with this payload.
    pub fn bytes(to: Destination, payload: impl Into<Bytes>) -> Self {
        Self { to, headers: Vec::new(), body: Body::Payload(payload.into()) }
    }

    /// Creates a message with a text payload.
    pub fn text(to: Destination, payload: impl Into<String>) -> Self {
        Self::bytes(to, payload.into())
    }

    /// Creates a message with a JSON payload.
    ///
    /// # Errors
    /// Returns an error if the value cannot be encoded as JSON, or would be decoded as another value, such as NaN.
    pub fn json<T: Serialize + ?Sized>(to: Destination, payload: &T) -> serde_json::Result<Self> {
        codec::to_json(payload).map(|bytes| Self::bytes(to, bytes))
    }

    /// Creates a stream entry with these fields.
    pub fn fields<N: Into<Bytes>, V: Into<Bytes>>(to: Destination, fields: impl IntoIterator<Item = (N, V)>) -> Self {
        let fields = fields.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Self { to, headers: Vec::new(), body: Body::Fields(fields) }
    }

    /// Adds a header.
    ///
    /// In a stream, the header becomes a field whose name has the header prefix, `h:` by default. Lists and channels
    /// have no headers, so dtq puts them in front of the payload as text: the line `dtq/1`, a `name: value` line for
    /// each header, and an empty line.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }
}

impl Destination {
    /// Returns a stream destination, with the payload in the `payload` field and the header prefix `h:`.
    pub fn stream(key: impl Into<String>) -> Self {
        Self::Stream { key: key.into(), payload: "payload".into(), headers: "h:".into(), max_len: None }
    }

    /// Returns a stream destination with its own payload field and header prefix. `max_len` trims the stream to
    /// about that many entries.
    pub fn stream_with(key: impl Into<String>, payload: &str, headers: &str, max_len: Option<u64>) -> Self {
        Self::Stream { key: key.into(), payload: payload.into(), headers: headers.into(), max_len }
    }

    /// Returns a list destination. Messages are pushed with `LPUSH`.
    pub fn list(key: impl Into<String>) -> Self {
        Self::List { key: key.into() }
    }

    /// Returns a Pub/Sub channel destination.
    pub fn channel(name: impl Into<String>) -> Self {
        Self::Channel { name: name.into(), sharded: false }
    }

    /// Returns a sharded Pub/Sub channel destination, which needs Redis 7.0 or later.
    pub fn sharded(name: impl Into<String>) -> Self {
        Self::Channel { name: name.into(), sharded: true }
    }
}
