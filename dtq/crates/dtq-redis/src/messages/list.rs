//! Lists, with a processing list for unsettled values (`reliable_list`) or without one (`list`).
//!
//! A consumer of a reliable list moves each value to its own processing list, and removes it there when it is settled.
//! If the consumer's heartbeat is older than `min_idle`, another consumer moves those values back.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dtq_core::internal::lock;
use dtq_core::store::messages::{AckOutcome, CleanupReport, Consumer, Disposition};
use dtq_core::store::{BATCH, Result};
use dtq_core::types::{Incoming, SubscriberDef, SubscriptionForm, WorkerId};
use redis::Value;
use tokio::runtime::Handle;

use super::commands::{Command, Fence};
use super::reader::Reader;
use super::{commands, message_format, message_keys, millis, move_due, scripts};
use crate::connection::server::Connections;
use crate::connection::timeout_seconds;
use crate::reply;

const READ: &str = "read messages";
const CLEAN_UP: &str = "clean up messages";

/// The inbox of one consumer of a list.
pub(super) struct ListConsumer {
    connections: Arc<Connections>,
    shared: Arc<ListState>,
}

struct ListState {
    def: SubscriberDef,
    consumer: String,
    /// The processing list of this consumer; `None` unless the list is reliable.
    processing: Option<String>,
    /// The hash of this consumer's unsettled deliveries, see `lua/take.lua`.
    deliveries: String,
    consumers: String,
    /// The key of the delayed copies.
    delayed: String,
    reader: tokio::sync::Mutex<Reader>,
    received: Mutex<Received>,
}

/// The deliveries of a reliable list that a consumer has received.
#[derive(Default)]
struct Received {
    /// The highest id. New ids are higher, even if a failover has reset the server's counter.
    last: u64,
    /// The server repeats every unsettled delivery that is not among these.
    unsettled: HashSet<u64>,
}

impl ListConsumer {
    pub(super) fn new(connections: Arc<Connections>, def: SubscriberDef, worker: &WorkerId) -> Self {
        let list = def.source;
        let consumer = message_keys::consumer(worker);
        let shared = ListState {
            def,
            processing: if def.form == SubscriptionForm::ReliableList {
                Some(message_keys::processing_of(list) + &consumer)
            } else {
                None
            },
            deliveries: message_keys::deliveries_of(list) + &consumer,
            consumer,
            consumers: message_keys::consumers(list),
            delayed: message_keys::delayed(list),
            reader: Default::default(),
            received: Mutex::default(),
        };
        Self { connections, shared: Arc::new(shared) }
    }

    /// Returns the commands that settle a message, in order.
    fn commands(&self, message: &Incoming, disposition: &Disposition) -> Vec<Command> {
        let ListState { def, processing, deliveries, delayed, .. } = &*self.shared;
        let copy = |counted| message_format::value(message, &message_format::again(message, counted));
        let first = match disposition {
            Disposition::Ack | Disposition::Drop => None,
            Disposition::Retry => Some(Command::push(def.source, copy(true))),
            Disposition::Release => {
                Some(Command::push(def.source, message_format::value(message, &message_format::released(message))))
            }
            Disposition::Later { delay, counted } => {
                Some(Command::delay(delayed, message_format::delayed(&[copy(*counted)]), *delay))
            }
            Disposition::Dead { kind, reason } => def.dead_letter_destination().map(|list| {
                Command::push(
                    &list,
                    message_format::value(message, &message_format::dead(message, kind.as_str(), reason)),
                )
            }),
        };
        let mut commands = Vec::from_iter(first);
        if let Some(processing) = processing {
            // Removes the oldest of equal values, because the newest may not be delivered yet.
            commands.push(Command::new("LREM", processing, [Bytes::from_static(b"-1"), message.raw.clone()]));
            commands.push(Command::new("HDEL", deliveries, [message.delivery_id.to_string().into()]));
        }
        commands
    }

    fn fence(&self, message: &Incoming) -> Fence {
        let Some(processing) = &self.shared.processing else { return Fence::None };
        Fence::Delivered {
            deliveries: self.shared.deliveries.clone(),
            processing: processing.clone(),
            id: message.delivery_id,
            value: message.raw.clone(),
        }
    }

    fn message(&self, value: Bytes) -> Incoming {
        message_format::of_value(self.shared.def.source.to_owned(), value)
    }

    /// Renews this consumer's heartbeat, and moves up to `max` available values to the processing list.
    async fn take(&self, operation: &'static str, processing: &str, max: usize) -> Result<Vec<Incoming>> {
        let ListState { def, consumer, consumers, deliveries, received, .. } = &*self.shared;
        let script = &scripts::TAKE;
        let mut call = script.call_on(&[def.source, processing, consumers, deliveries]);
        {
            let Received { last, unsettled } = &*lock(received);
            let ids = unsettled.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
            call.arg(consumer).arg(max).arg(last).arg(unsettled.len()).arg(ids);
        }
        let answer = self.connections.eval(operation, script, &call).await?;
        let found: Vec<(u64, Value)> =
            redis::from_redis_value(answer).map_err(|_| self.connections.corrupt(operation, "an unexpected reply"))?;

        let mut received = lock(received);
        let mut messages = Vec::with_capacity(found.len());
        for (delivery_id, value) in found {
            received.last = received.last.max(delivery_id);
            received.unsettled.insert(delivery_id);
            messages.push(Incoming { delivery_id, ..self.message(reply::bytes(value).unwrap_or_default()) });
        }
        Ok(messages)
    }

    /// Takes available values of a reliable list. If there are none, waits for the first one.
    async fn take_or_wait(&self, processing: &str, max: usize, block: Duration) -> Result<Vec<Incoming>> {
        let found = self.take(READ, processing, max).await?;
        if !found.is_empty() {
            return Ok(found);
        }

        let mut wait = redis::cmd("BLMOVE");
        wait.arg(self.shared.def.source).arg(processing).arg("RIGHT").arg("LEFT").arg(timeout_seconds(block));
        let moved = self.shared.reader.lock().await.run(&self.connections, READ, &wait, block).await?;
        if reply::bytes(moved).is_none() {
            return Ok(Vec::new());
        }
        // A script cannot block, so the value gets its delivery id in a second call.
        self.take(READ, processing, max).await
    }

    /// Removes values from the list. Waits for the first one.
    async fn pop(&self, max: usize, block: Duration) -> Result<Vec<Bytes>> {
        let key = self.shared.def.source;
        let mut reader = self.shared.reader.lock().await;
        let mut wait = redis::cmd("BRPOP");
        wait.arg(key).arg(timeout_seconds(block));
        let first = reply::list_or_nil(reader.run(&self.connections, READ, &wait, block).await?).unwrap_or_default();
        // BRPOP replies with the key and the value.
        let Some(first) = first.into_iter().nth(1).and_then(reply::bytes) else { return Ok(Vec::new()) };
        let mut found = vec![first];
        if max > 1 {
            let mut more = redis::cmd("RPOP");
            more.arg(key).arg(max - 1);
            match reader.run(&self.connections, READ, &more, Duration::ZERO).await {
                Ok(more) => found.extend(values(more)),
                // The first value was already received, so the error is not returned.
                Err(error) => tracing::debug!(%error, "more list values could not be read"),
            }
        }
        Ok(found)
    }

    /// Recovers the values of one consumer that is gone. Returns true if there may be more.
    async fn recover(&self, idle: Duration, report: &mut CleanupReport) -> Result<bool> {
        let ListState { def, consumer, consumers, .. } = &*self.shared;
        let processing = message_keys::processing_of(def.source);
        let deliveries = message_keys::deliveries_of(def.source);
        let script = &scripts::FIND_TIMED_OUT;
        let mut call = script.call_on(&[consumers]);
        call.arg(consumer).arg(millis(idle)).arg(&processing).arg(BATCH).arg(&deliveries);

        let answer = reply::list(self.connections.eval(CLEAN_UP, script, &call).await?).unwrap_or_default();
        report.removed_consumers += super::count(answer.first());
        let mut answer = answer.into_iter().skip(1);
        let (Some(timed_out), Some(abandoned)) = (answer.next().and_then(reply::text), answer.next().map(values))
        else {
            return Ok(false);
        };

        // The processing list starts with the newest value. The value that is pushed last is read first.
        let script = &scripts::RECOVER;
        let mut call = script.call_on(&[def.source, &(processing + &timed_out), consumers, &(deliveries + &timed_out)]);
        call.arg(&timed_out).arg(millis(idle));
        for value in abandoned.iter().rev() {
            let message = self.message(value.clone());
            let copy = message_format::value(&message, &message_format::recovered(def, &message));
            call.arg(value.as_ref()).arg(copy.as_ref());
        }

        let recovered = super::count(Some(&self.connections.eval(CLEAN_UP, script, &call).await?));
        report.recovered += recovered;
        if recovered > 0 {
            tracing::warn!(
                list = def.source,
                values = recovered,
                "list values reclaimed from a worker that was idle for min_idle"
            );
        }
        Ok(recovered > 0)
    }
}

#[async_trait]
impl Consumer for ListConsumer {
    async fn prepare(&self) -> Result<()> {
        let mut kind = redis::cmd("TYPE");
        kind.arg(self.shared.def.source);
        match reply::text(self.connections.run(READ, &kind).await?).as_deref() {
            Some("list" | "none") => Ok(()),
            other => {
                let key = self.shared.def.source;
                let other = other.unwrap_or("something else");
                Err(self.connections.unusable(format!("the key {key:?} holds a {other}, not a list")))
            }
        }
    }

    async fn read(&self, max: usize, block: Duration) -> Result<Vec<Incoming>> {
        let ListState { def, processing, delayed, .. } = &*self.shared;
        let moved = if def.retries_in_process() {
            Ok(())
        } else {
            move_due(&self.connections, delayed, def.source, "LPUSH").await
        };
        let found = match processing {
            None => self.pop(max, block).await?.into_iter().map(|value| self.message(value)).collect(),
            Some(processing) => self.take_or_wait(processing, max, block).await?,
        };
        // A problem with the delayed copies must not block new messages, so it is reported only if there are none.
        if found.is_empty() {
            moved?;
        }
        Ok(found)
    }

    async fn settle(&self, message: &Incoming, disposition: &Disposition) -> Result<AckOutcome> {
        let outcome = match self.commands(message, disposition).as_slice() {
            [] => AckOutcome::Done,
            commands => commands::run(&self.connections, &self.fence(message), commands, &mut 0).await?,
        };
        lock(&self.shared.received).unsettled.remove(&message.delivery_id);
        Ok(outcome)
    }

    async fn requeue(&self, message: &Incoming, counted: bool) -> Result<AckOutcome> {
        let command = Command::push(
            self.shared.def.source,
            message_format::value(message, &message_format::again(message, counted)),
        );
        commands::run(&self.connections, &Fence::None, &[command], &mut 0).await
    }

    async fn renew(&self) -> Result<Vec<String>> {
        if let Some(processing) = &self.shared.processing {
            // Taking zero values only renews the heartbeat. No message is reported as lost, because values have no ids.
            self.take("renew messages", processing, 0).await?;
        }
        Ok(Vec::new())
    }

    async fn clean_up(&self) -> Result<CleanupReport> {
        let mut report = CleanupReport::default();
        if self.shared.processing.is_some()
            && let Some(idle) = self.shared.def.min_idle
        {
            // If more is left after these rounds, the next cleanup continues.
            for _ in 0..BATCH {
                if !self.recover(idle, &mut report).await? {
                    break;
                }
            }
        }
        Ok(report)
    }

    async fn deregister(&self) -> Result<()> {
        let ListState { consumer, consumers, processing, deliveries, .. } = &*self.shared;
        let Some(processing) = processing else { return Ok(()) };
        let mut length = redis::cmd("LLEN");
        length.arg(processing);
        if super::count(Some(&self.connections.run(CLEAN_UP, &length).await?)) == 0 {
            self.connections.run(CLEAN_UP, redis::cmd("DEL").arg(deliveries)).await?;
            self.connections.run(CLEAN_UP, redis::cmd("ZREM").arg(consumers).arg(consumer)).await?;
        }
        Ok(())
    }

    fn dedicated(&self) -> Arc<dyn Consumer> {
        Arc::new(Self {
            connections: Arc::new(self.connections.driven_by(Handle::current())),
            shared: self.shared.clone(),
        })
    }
}

fn values(answer: Value) -> Vec<Bytes> {
    reply::list_or_nil(answer).unwrap_or_default().into_iter().filter_map(reply::bytes).collect()
}
