//! Publishes messages to streams, lists and channels.

use bytes::Bytes;
use dtq_core::store::messages::{Body, Destination, OutgoingMessage, PublishReceipt};
use dtq_core::store::{Result, StoreError};
use redis::{Cmd, Pipeline, Value};

use super::headers;
use crate::connection::server::Connections;
use crate::reply;

const OPERATION: &str = "publish";

/// Publishes all messages in one round trip.
pub(super) async fn publish(
    connections: &Connections,
    messages: &[OutgoingMessage],
    atomic: bool,
) -> Result<Vec<PublishReceipt>> {
    if messages.is_empty() {
        return Ok(Vec::new());
    }

    let mut pipeline = Pipeline::with_capacity(messages.len());
    if atomic {
        pipeline.atomic();
    }
    for message in messages {
        let command = command(message).map_err(|detail| rejected(connections, detail))?;
        pipeline.add_command(command);
    }

    let answers = connections.run_all(OPERATION, &pipeline).await?;
    let read = |(answer, message): (Value, &OutgoingMessage)| {
        published(answer, message).ok_or_else(|| connections.corrupt(OPERATION, "an unexpected reply"))
    };
    answers.into_iter().zip(messages).map(read).collect()
}

fn rejected(connections: &Connections, detail: &str) -> StoreError {
    StoreError::rejected(OPERATION, connections.address().to_owned(), detail.to_owned())
}

#[deny(clippy::wildcard_enum_match_arm)]
fn command(message: &OutgoingMessage) -> Result<Cmd, &'static str> {
    let mut command = Cmd::new();
    match &message.to {
        Destination::Stream { key, payload, headers, max_len, .. } => {
            command.arg("XADD").arg(key);
            if let Some(entries) = max_len {
                command.arg("MAXLEN").arg("~").arg(*entries);
            }
            command.arg("*");
            match &message.body {
                Body::Payload(bytes) => {
                    command.arg(payload).arg(bytes.as_ref());
                }
                Body::Fields(fields) if fields.is_empty() && message.headers.is_empty() => {
                    return Err("a stream entry needs at least one field");
                }
                Body::Fields(fields) => {
                    for (name, value) in fields {
                        command.arg(name.as_ref()).arg(value.as_ref());
                    }
                }
            }
            for (name, value) in &message.headers {
                command.arg(format!("{headers}{name}")).arg(value.as_ref());
            }
        }
        Destination::List { key, .. } => {
            command.arg("LPUSH").arg(key).arg(value(message)?.as_ref());
        }
        Destination::Channel { name, sharded, .. } => {
            command.arg(if *sharded { "SPUBLISH" } else { "PUBLISH" }).arg(name).arg(value(message)?.as_ref());
        }
        _ => return Err("Redis has no such destination"),
    }
    Ok(command)
}

/// Returns the message as one value, for a list or channel.
fn value(message: &OutgoingMessage) -> Result<Bytes, &'static str> {
    match &message.body {
        Body::Payload(payload) => Ok(headers::encode(&message.headers, payload)),
        Body::Fields(_) => Err("only a stream entry has fields: send one payload to a list or a channel"),
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn published(answer: Value, message: &OutgoingMessage) -> Option<PublishReceipt> {
    let number = |answer: &Value| reply::int(answer).and_then(|number| u64::try_from(number).ok());
    match &message.to {
        Destination::Stream { .. } => reply::text(answer).map(PublishReceipt::Entry),
        Destination::List { .. } => number(&answer).map(PublishReceipt::Length),
        Destination::Channel { .. } => number(&answer).map(PublishReceipt::Receivers),
        _ => None,
    }
}
