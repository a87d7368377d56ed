//! Streams with consumer groups. Retries are copies (`stream`), or entries that stay pending (`claiming`).

mod fetch;
mod group;
mod postponed;
mod unfinished;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use dtq_core::internal::lock;
use dtq_core::store::messages::{AckOutcome, CleanupReport, Consumer, Disposition};
use dtq_core::store::{BATCH, Result};
use dtq_core::types::{Incoming, SubscriberDef, SubscriptionForm, WorkerId, header};
use tokio::runtime::Handle;

use self::postponed::Postponed;
use super::commands::{Command, Fence};
use super::message_format::{Headers, again, released};
use super::reader::Reader;
use super::{commands, message_format, message_keys, millis, scripts};
use crate::connection::server::Connections;
use crate::reply;

/// The longest delay of a retry of a pending entry. A much longer one could overflow an `Instant`.
const MAX_DELAY: Duration = Duration::from_secs(366 * 24 * 3600);

/// A consumer that was idle for this long and owns nothing is removed. This is longer than a running consumer waits
/// between two reads. If it still reads again, the server creates it again.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(60);

/// The inbox of one consumer in a group.
pub(super) struct StreamConsumer {
    connections: Arc<Connections>,
    shared: Arc<StreamState>,
}

/// The state that reads and renewals share.
struct StreamState {
    def: SubscriberDef,
    consumer: String,
    /// The key of the delayed copies.
    delayed: String,
    /// The ids of the entries that were read by this subscriber and are not settled.
    unsettled: Mutex<HashSet<String>>,
    postponed: Postponed,
    /// Settlements that the server has applied in part, with the number of applied commands, by entry id.
    partly_applied: Mutex<HashMap<String, (Disposition, usize)>>,
    reader: tokio::sync::Mutex<Reader>,
    /// The position from which a deleted group is created again.
    origin: Mutex<Option<String>>,
    /// True once this consumer has created or found the group.
    has_existed: AtomicBool,
    /// True after a failed read. Its reply may have been lost, so entries may be pending that this consumer never
    /// received.
    reply_lost: AtomicBool,
    /// True once the server has rejected `XREADGROUP .. CLAIM`, which needs Redis 8.4.
    claims_by_script: AtomicBool,
    /// Where the scan for idle entries continues.
    cursor: Mutex<String>,
    /// When this consumer last looked for the entries of consumers that are gone.
    last_check: Mutex<Option<Instant>>,
}

impl StreamConsumer {
    pub(super) fn new(connections: Arc<Connections>, def: SubscriberDef, worker: &WorkerId) -> Self {
        let shared = StreamState {
            def,
            consumer: message_keys::consumer(worker),
            delayed: message_keys::delayed_of_group(def.source, def.group),
            unsettled: Mutex::default(),
            postponed: Postponed::default(),
            partly_applied: Mutex::default(),
            reader: Default::default(),
            origin: Mutex::default(),
            has_existed: AtomicBool::new(false),
            reply_lost: AtomicBool::new(false),
            claims_by_script: AtomicBool::new(false),
            cursor: Mutex::new(fetch::FIRST.to_owned()),
            last_check: Mutex::default(),
        };
        Self { connections, shared: Arc::new(shared) }
    }

    fn acknowledge(&self, id: &str) -> Command {
        let arguments = [self.shared.def.group, id].map(|word| Bytes::from(word.to_owned()));
        Command::new("XACK", self.shared.def.source, arguments)
    }

    /// Returns a copy for another attempt. It is marked for this group, because other groups have received the
    /// original.
    fn copy(&self, message: &Incoming, mut headers: Headers) -> Vec<Bytes> {
        message_format::put(&mut headers, header::GROUP, self.shared.def.group.to_owned());
        message_format::entry(&self.shared.def, message, &headers)
    }

    /// Returns the command that takes back a delivery of a claiming subscription. `time` is the option of XCLAIM that
    /// sets the entry's delivery time.
    fn uncount(&self, message: &Incoming, id: &str, time: [&str; 2]) -> Command {
        let StreamState { def, consumer, .. } = &*self.shared;
        let count = message.deliveries.saturating_sub(1).to_string();
        let words = [def.group, consumer, "0", id, time[0], time[1], "RETRYCOUNT", &count, "JUSTID"];
        Command::new("XCLAIM", def.source, words.map(|word| Bytes::from(word.to_owned())))
    }

    /// Returns the commands that settle a message, in order.
    fn commands(&self, message: &Incoming, id: &str, disposition: &Disposition) -> Vec<Command> {
        let StreamState { def, delayed, .. } = &*self.shared;
        let claiming = def.form == SubscriptionForm::Claiming;
        let first = match disposition {
            Disposition::Later { counted: false, .. } if claiming => {
                return vec![self.uncount(message, id, ["IDLE", "0"])];
            }
            Disposition::Retry | Disposition::Later { .. } if claiming => return Vec::new(),
            // A time in 1970 makes the entry available at once, and tells a late `lua/renew.lua` to leave it alone.
            Disposition::Release if claiming => return vec![self.uncount(message, id, ["TIME", "1"])],
            Disposition::Ack | Disposition::Drop => None,
            Disposition::Retry => Some(Command::append(def.source, self.copy(message, again(message, true)))),
            Disposition::Release => Some(Command::append(def.source, self.copy(message, released(message)))),
            Disposition::Later { delay, counted } => {
                let copy = self.copy(message, again(message, *counted));
                Some(Command::delay(delayed, message_format::delayed(&copy), *delay))
            }
            Disposition::Dead { kind, reason } => def.dead_letter_destination().map(|stream| {
                Command::append(
                    &stream,
                    message_format::entry(def, message, &message_format::dead(message, kind.as_str(), reason)),
                )
            }),
        };
        first.into_iter().chain([self.acknowledge(id)]).collect()
    }

    fn fence(&self, id: &str) -> Fence {
        let StreamState { def, consumer, .. } = &*self.shared;
        Fence::Pending {
            stream: def.source.to_owned(),
            group: def.group.to_owned(),
            id: id.to_owned(),
            consumer: consumer.clone(),
        }
    }

    /// Runs the commands that the server has not applied yet. A retried settlement therefore does not write its copy
    /// twice.
    async fn send(&self, id: &str, disposition: &Disposition, commands: &[Command]) -> Result<AckOutcome> {
        let partly_applied = || lock(&self.shared.partly_applied);
        let mut applied = match partly_applied().remove(id) {
            Some((earlier, count)) if earlier == *disposition => count,
            _ => 0,
        };
        let sent = commands::run(&self.connections, &self.fence(id), commands, &mut applied).await;
        if sent.is_err() && applied > 0 {
            partly_applied().insert(id.to_owned(), (disposition.clone(), applied));
        }
        sent
    }

    /// Removes the consumers whose name starts with `prefix`, that own no entry, and that were idle for `gone`.
    async fn remove_consumers(&self, except: &str, prefix: &str, gone: Duration, trim: bool) -> Result<CleanupReport> {
        let def = &self.shared.def;
        let script = &scripts::CLEAN_UP;
        let mut call = script.call_on(&[def.source]);
        call.arg(def.group).arg(except).arg(prefix).arg(millis(gone)).arg(if trim { "trim" } else { "" });
        let answer = reply::list(self.connections.eval("clean up messages", script, &call).await?).unwrap_or_default();
        let removed_consumers = super::count(answer.first());
        let trimmed = super::count(answer.get(1));
        Ok(CleanupReport { removed_consumers, trimmed, ..CleanupReport::default() })
    }
}

#[async_trait]
impl Consumer for StreamConsumer {
    async fn prepare(&self) -> Result<()> {
        self.make_group().await
    }

    async fn read(&self, max: usize, block: Duration) -> Result<Vec<Incoming>> {
        self.fetch(max, block).await
    }

    async fn settle(&self, message: &Incoming, disposition: &Disposition) -> Result<AckOutcome> {
        let id = message.id.as_deref().unwrap_or_default();
        let mut commands = self.commands(message, id, disposition);
        commands.extend(self.unmark(message, id, disposition));
        let outcome = match commands.as_slice() {
            [] => AckOutcome::Done,
            commands => self.send(id, disposition, commands).await?,
        };
        if self.shared.def.form == SubscriptionForm::Claiming
            && let Disposition::Later { delay, .. } = disposition
            && let Some(idle) = self.shared.def.min_idle
            && *delay > idle
        {
            // The entry would be claimed after `idle`, which is too early. So it is renewed until only `idle` is left
            // of the delay.
            self.shared.postponed.insert(id, Instant::now() + (*delay - idle).min(MAX_DELAY));
        } else {
            lock(&self.shared.unsettled).remove(id);
        }
        Ok(outcome)
    }

    async fn requeue(&self, message: &Incoming, counted: bool) -> Result<AckOutcome> {
        let command = Command::append(self.shared.def.source, self.copy(message, again(message, counted)));
        commands::run(&self.connections, &Fence::None, &[command], &mut 0).await
    }

    async fn renew(&self) -> Result<Vec<String>> {
        let StreamState { def, consumer, unsettled, postponed, .. } = &*self.shared;
        // Entries whose time is over are renewed once more, so that they are not claimed before their delay ends.
        let due_entries = postponed.due(Instant::now());
        let ids = Vec::from_iter(lock(unsettled).clone());
        let mut lost = Vec::new();
        let script = &scripts::RENEW;
        for ids in ids.chunks(BATCH) {
            let mut call = script.call_on(&[def.source]);
            call.arg(def.group).arg(consumer).arg(ids);
            let answer = self.connections.eval("renew messages", script, &call).await?;
            lost.extend(reply::list(answer).unwrap_or_default().into_iter().filter_map(reply::text));
        }

        // After an error above, these stay postponed, so that the next renewal releases them.
        for id in &due_entries {
            postponed.remove(id);
            lock(unsettled).remove(id);
        }
        // Entries that were settled in the meantime are not pending either, and are not reported as lost.
        lost.retain(|id| lock(unsettled).contains(id));
        Ok(lost)
    }

    async fn clean_up(&self) -> Result<CleanupReport> {
        let def = &self.shared.def;
        let gone = def.min_idle.unwrap_or_default().max(CONSUMER_TIMEOUT);
        self.remove_consumers(&self.shared.consumer, message_keys::CONSUMER, gone, def.trim).await
    }

    async fn deregister(&self) -> Result<()> {
        // Selects this consumer by using its whole name as the prefix, with no exception and no minimum idle time.
        self.remove_consumers("", &self.shared.consumer, Duration::ZERO, self.shared.def.trim).await.map(drop)
    }

    fn dedicated(&self) -> Arc<dyn Consumer> {
        Arc::new(Self {
            connections: Arc::new(self.connections.driven_by(Handle::current())),
            shared: self.shared.clone(),
        })
    }
}
