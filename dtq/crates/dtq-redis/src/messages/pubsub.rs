//! Pub/Sub channels. Messages are only delivered to current subscribers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use dtq_core::store::messages::{AckOutcome, CleanupReport, Consumer, Disposition};
use dtq_core::store::{Result, StoreError};
use dtq_core::types::{Incoming, SubscriberDef, SubscriptionForm};
use redis::aio::{AsyncPushSender, SendError};
use redis::{PushInfo, PushKind, Value};
use tokio::sync::mpsc;

use super::commands::{self, Command, Fence};
use super::message_format;
use crate::connection::server::Connections;
use crate::connection::socket::Connection;
use crate::reply;

const READ: &str = "listen";

/// The maximum number of messages that wait for a free slot. Further messages are counted and dropped.
const BUFFER: usize = 4096;

/// How long the connection may be idle before it is checked.
const MAX_IDLE_TIME: Duration = Duration::from_secs(1);

/// The inbox of one subscription.
pub(super) struct ChannelConsumer {
    connections: Arc<Connections>,
    def: SubscriberDef,
    listening: tokio::sync::Mutex<Option<Listening>>,
}

/// A connection with an active subscription.
struct Listening {
    connection: Connection,
    messages: mpsc::Receiver<PushInfo>,
    lost: Arc<AtomicU64>,
    last_reply: Instant,
}

/// Receives the messages of the connection without blocking it.
struct Buffer {
    messages: mpsc::Sender<PushInfo>,
    lost: Arc<AtomicU64>,
}

impl AsyncPushSender for Buffer {
    fn send(&self, info: PushInfo) -> Result<(), SendError> {
        if matches!(info.kind, PushKind::Message | PushKind::PMessage | PushKind::SMessage)
            && self.messages.try_send(info).is_err()
        {
            self.lost.fetch_add(1, Ordering::AcqRel);
        }
        Ok(())
    }
}

impl ChannelConsumer {
    pub(super) fn new(connections: Arc<Connections>, def: SubscriberDef) -> Self {
        Self { connections, def, listening: Default::default() }
    }

    /// Returns `SUBSCRIBE` or `UNSUBSCRIBE` for the source, in the variant for its form.
    fn command(&self, name: &str) -> redis::Cmd {
        let prefix = match self.def.form {
            SubscriptionForm::Pattern => "P",
            SubscriptionForm::Sharded => "S",
            _ => "",
        };
        redis::cmd(&format!("{prefix}{name}")).arg(self.def.source).take()
    }

    async fn listen(&self) -> Result<Listening> {
        let (sender, messages) = mpsc::channel(BUFFER);
        let lost = Arc::new(AtomicU64::new(0));
        let buffer = Buffer { messages: sender, lost: lost.clone() };
        let mut connection = self.connections.listening(READ, Arc::new(buffer)).await?;
        let subscribe = self.command("SUBSCRIBE");
        self.connections.run_blocking(READ, &mut connection, &subscribe, Duration::ZERO).await?;
        Ok(Listening { connection, messages, lost, last_reply: Instant::now() })
    }

    fn message(&self, info: PushInfo) -> Option<Incoming> {
        let mut parts = info.data.into_iter();
        if info.kind == PushKind::PMessage {
            // Skips the pattern, which comes before the channel.
            parts.next();
        }
        let channel = parts.next().and_then(name)?;
        Some(message_format::of_value(channel, reply::bytes(parts.next()?)?))
    }

    /// Publishes a copy to a channel. Returns false if nobody receives it.
    async fn send(&self, channel: &str, value: &[u8]) -> Result<bool> {
        let mut publish = redis::cmd(if self.def.form == SubscriptionForm::Sharded { "SPUBLISH" } else { "PUBLISH" });
        publish.arg(channel).arg(value);
        Ok(reply::int(&self.connections.run("publish", &publish).await?) > Some(0))
    }

    /// Converts the messages that were taken from the buffer, and reports those that did not fit into it.
    fn received(&self, listening: &Listening, found: impl IntoIterator<Item = PushInfo>) -> Vec<Incoming> {
        let lost = listening.lost.swap(0, Ordering::AcqRel);
        if lost > 0 {
            let channel = self.def.source;
            tracing::warn!(channel, lost, buffer = BUFFER, "messages lost: the subscriber's buffer is full");
        }
        found.into_iter().filter_map(|info| self.message(info)).collect()
    }
}

/// Returns the name of a channel, which may contain invalid UTF-8.
fn name(value: Value) -> Option<String> {
    reply::bytes(value).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

impl Listening {
    /// Returns the buffered messages. If there are none, waits up to `block` for the first one.
    async fn next(&mut self, connections: &Connections, max: usize, block: Duration) -> Result<Vec<PushInfo>> {
        let mut found = Vec::new();
        // Returns immediately on a message, and when the connection ends, which closes the channel.
        match tokio::time::timeout(block, self.messages.recv_many(&mut found, max)).await {
            Ok(0) => return Err(connections.broken(READ)),
            Ok(_) => self.last_reply = Instant::now(),
            Err(_) if !self.connection.is_open() => return Err(connections.broken(READ)),
            Err(_) if self.last_reply.elapsed() >= MAX_IDLE_TIME => {
                // A broken connection looks like a channel without messages, so it is checked.
                connections.run_blocking(READ, &mut self.connection, &redis::cmd("PING"), Duration::ZERO).await?;
                self.last_reply = Instant::now();
            }
            Err(_) => {}
        }
        Ok(found)
    }
}

#[async_trait]
impl Consumer for ChannelConsumer {
    async fn prepare(&self) -> Result<()> {
        let mut listening = self.listening.lock().await;
        if listening.is_none() {
            *listening = Some(self.listen().await?);
        }
        Ok(())
    }

    async fn read(&self, max: usize, block: Duration) -> Result<Vec<Incoming>> {
        let mut slot = self.listening.lock().await;
        let mut listening = match slot.take() {
            Some(listening) => listening,
            None => self.listen().await?,
        };
        // After an error the connection is dropped, and the next read subscribes again.
        let found = listening.next(&self.connections, max, block).await?;
        Ok(self.received(slot.insert(listening), found))
    }

    async fn stop_reading(&self) -> Vec<Incoming> {
        let Some(mut listening) = self.listening.lock().await.take() else { return Vec::new() };
        // The reply follows the messages that are on their way. After it, no copy counts this worker as a receiver.
        let unsubscribe = self.command("UNSUBSCRIBE");
        let _ = self.connections.run_blocking(READ, &mut listening.connection, &unsubscribe, Duration::ZERO).await;
        let found = Vec::from_iter(std::iter::from_fn(|| listening.messages.try_recv().ok()));
        self.received(&listening, found)
    }

    async fn settle(&self, message: &Incoming, disposition: &Disposition) -> Result<AckOutcome> {
        match disposition {
            Disposition::Dead { kind, reason } => {
                let Some(to) = self.def.dead_letter_destination() else { return Ok(AckOutcome::Done) };
                let letter = message_format::value(message, &message_format::dead(message, kind.as_str(), reason));
                if self.def.dead_letter.is_none() {
                    // A channel keeps nothing, so the default is a list.
                    return commands::run(&self.connections, &Fence::None, &[Command::push(&to, letter)], &mut 0).await;
                }
                if !self.send(&to, &letter).await? {
                    tracing::warn!(
                        channel = &*to,
                        "message lost: its dead letter went to a channel without subscribers"
                    );
                }
            }
            Disposition::Retry => return self.requeue(message, true).await,
            Disposition::Later { counted, .. } => return self.requeue(message, *counted).await,
            Disposition::Ack | Disposition::Drop | Disposition::Release => {}
        }
        Ok(AckOutcome::Done)
    }

    async fn requeue(&self, message: &Incoming, counted: bool) -> Result<AckOutcome> {
        let Some(channel) = self.def.retry_channel() else {
            let reason = "retries cannot be published to a pattern: set retry_to".into();
            return Err(StoreError::rejected("publish", self.connections.address().to_owned(), reason));
        };
        let copy = message_format::value(message, &message_format::again(message, counted));
        Ok(if self.send(channel, &copy).await? { AckOutcome::Done } else { AckOutcome::Unreceived })
    }

    async fn renew(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn clean_up(&self) -> Result<CleanupReport> {
        Ok(CleanupReport::default())
    }

    async fn deregister(&self) -> Result<()> {
        *self.listening.lock().await = None;
        Ok(())
    }

    fn dedicated(&self) -> Arc<dyn Consumer> {
        Arc::new(Self::new(self.connections.clone(), self.def))
    }
}
