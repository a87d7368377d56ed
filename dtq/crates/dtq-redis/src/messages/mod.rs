//! Messages that dtq did not write, on Redis and Valkey. Each kind of source has one file and implements [`Consumer`].
//!
//! Each subscriber reads on its own connection (`reader.rs`). All other commands use the shared connection of the
//! store.

mod commands;
mod headers;
mod list;
mod message_format;
mod message_keys;
mod publish;
mod pubsub;
mod reader;
mod scripts;
mod stream;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use dtq_core::store::messages::{Broker, Consumer, OutgoingMessage, PublishReceipt};
use dtq_core::store::{BATCH, Result};
use dtq_core::types::{SubscriberDef, SubscriptionForm, WorkerId, millis};
use redis::{Pipeline, Value};

use super::connection::server::Connections;
use super::reply;

const MOVE: &str = "move due messages";

/// A Redis or Valkey server that stores messages.
#[derive(Debug)]
pub(crate) struct RedisBroker {
    connections: Arc<Connections>,
}

impl RedisBroker {
    pub(super) fn on(connections: Arc<Connections>) -> Self {
        Self { connections }
    }
}

#[async_trait]
impl Broker for RedisBroker {
    fn address(&self) -> &str {
        self.connections.address()
    }

    async fn probe(&self) -> Result<()> {
        self.connections.run("connect to the message server", &redis::cmd("PING")).await.map(drop)
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn open(&self, def: &SubscriberDef, worker: &WorkerId) -> Arc<dyn Consumer> {
        let connections = self.connections.clone();
        match def.form {
            SubscriptionForm::Stream | SubscriptionForm::Claiming => {
                Arc::new(stream::StreamConsumer::new(connections, *def, worker))
            }
            SubscriptionForm::ReliableList | SubscriptionForm::List => {
                Arc::new(list::ListConsumer::new(connections, *def, worker))
            }
            SubscriptionForm::Channel | SubscriptionForm::Pattern | SubscriptionForm::Sharded => {
                Arc::new(pubsub::ChannelConsumer::new(connections, *def))
            }
            _ => unreachable!("clippy checks that every variant is named"),
        }
    }

    async fn publish(&self, messages: Vec<OutgoingMessage>, atomic: bool) -> Result<Vec<PublishReceipt>> {
        publish::publish(&self.connections, &messages, atomic).await
    }
}

/// Moves at most one batch of due copies from the sorted set of delayed copies back to their source. `command` is
/// `XADD` or `LPUSH`.
async fn move_due(connections: &Connections, set: &str, to: &str, command: &str) -> Result<()> {
    let script = &scripts::DUE;
    let mut call = script.call_on(&[set, to]);
    call.arg(command).arg(BATCH);
    let too_long = reply::list(connections.eval(MOVE, script, &call).await?).unwrap_or_default();
    for member in too_long.into_iter().filter_map(reply::bytes) {
        move_long(connections, set, to, &member).await?;
    }
    Ok(())
}

/// Moves a copy with too many fields for a script. Two workers may do so at the same time, which causes a duplicate.
async fn move_long(connections: &Connections, set: &str, to: &str, member: &Bytes) -> Result<()> {
    let parts = message_format::parts(member).ok_or_else(|| connections.corrupt(MOVE, "an invalid delayed copy"))?;
    // Only a stream entry can have that many fields. The first part is the random id of the copy.
    let mut append = redis::cmd("XADD");
    append.arg(to).arg("*");
    for part in parts.iter().skip(1) {
        append.arg(part.as_ref());
    }
    let mut remove = redis::cmd("ZREM");
    remove.arg(set).arg(member.as_ref());
    let mut both = Pipeline::with_capacity(2);
    both.atomic().add_command(append).add_command(remove);
    connections.run_all(MOVE, &both).await.map(drop)
}

/// Returns a count in a reply.
fn count(value: Option<&Value>) -> usize {
    value.and_then(reply::int).and_then(|number| usize::try_from(number).ok()).unwrap_or(0)
}
