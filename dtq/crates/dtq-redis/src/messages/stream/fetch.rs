//! Reads the entries of a consumer group: due copies, entries of consumers that are gone, and new entries.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dtq_core::internal::lock;
use dtq_core::store::{Result, StoreError};
use dtq_core::types::{Incoming, SubscriptionForm, header};
use redis::{Cmd, Value};

use super::group::is_missing;
use super::{StreamConsumer, StreamState, millis};
use crate::messages::{message_format, move_due, scripts};
use crate::reply;
use crate::reply::Entry;

const OPERATION: &str = "read messages";

/// The cursor at which a scan starts.
pub(super) const FIRST: &str = "0-0";

/// How often to check for entries of consumers that are gone.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The entries that `lua/claim.lua` delivers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Entries {
    Idle,
    IdleAndNew,
}

impl StreamConsumer {
    pub(super) async fn fetch(&self, max: usize, block: Duration) -> Result<Vec<Incoming>> {
        let found = self.read_available(max, block).await;
        if let Err(error) = &found {
            self.shared.reply_lost.store(true, Ordering::Release);
            if is_missing(error) {
                self.make_group().await?;
            }
        }
        found
    }

    async fn read_available(&self, max: usize, block: Duration) -> Result<Vec<Incoming>> {
        let StreamState { def, delayed, .. } = &*self.shared;
        let moved = if def.form == SubscriptionForm::Claiming || def.retries_in_process() {
            Ok(())
        } else {
            move_due(&self.connections, delayed, def.source, "XADD").await
        };
        let idle = def.min_idle.unwrap_or_default();
        let found = if def.form == SubscriptionForm::Claiming {
            self.find_suspects(self.claim(max, idle, block).await?).await
        } else {
            let mut found = self.undelivered(max).await?;
            if found.is_empty() {
                found = self.reclaim(max, idle).await?;
            }
            if found.is_empty() { self.new_entries(max, block).await? } else { found }
        };
        // A problem with the delayed copies must not block new messages, so it is reported only if there are none.
        if found.is_empty() {
            moved?;
        }
        Ok(found)
    }

    /// Reads entries that were not delivered before.
    async fn new_entries(&self, max: usize, block: Duration) -> Result<Vec<Incoming>> {
        let read = self.read_command(max, block, None);
        self.accept(self.answer(&read, block).await?).await
    }

    /// Reads idle and new entries. Uses XREADGROUP if the server supports it, and a script otherwise.
    async fn claim(&self, max: usize, idle: Duration, block: Duration) -> Result<Vec<Incoming>> {
        if !self.shared.claims_by_script.load(Ordering::Acquire) {
            let read = self.read_command(max, block, Some(idle));
            match self.answer(&read, block).await {
                Err(StoreError::Rejected { detail, .. }) if detail.contains("syntax error") => {
                    self.shared.claims_by_script.store(true, Ordering::Release);
                }
                answer => {
                    let entries = answer?;
                    return self.accept(entries).await;
                }
            }
        }
        let found = self.by_script(max, idle, Entries::IdleAndNew).await?;
        // A script cannot block, so a separate read waits for new entries.
        if found.is_empty() { self.new_entries(max, block).await } else { Ok(found) }
    }

    /// Claims entries of consumers that were idle for longer than `min_idle`.
    async fn reclaim(&self, max: usize, idle: Duration) -> Result<Vec<Incoming>> {
        if !self.is_check_due() {
            return Ok(Vec::new());
        }
        let found = self.by_script(max, idle, Entries::Idle).await?;
        if let Some(first) = found.first() {
            let stream = self.shared.def.source;
            let group = self.shared.def.group;
            let id = &first.id;
            let more = found.len() - 1;
            tracing::warn!(
                stream,
                group,
                ?id,
                more,
                "stream entries reclaimed from a consumer that was idle for min_idle"
            );
        }
        Ok(found)
    }

    fn is_check_due(&self) -> bool {
        let mut last_check = lock(&self.shared.last_check);
        let due = last_check.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL);
        if due {
            *last_check = Some(Instant::now());
        }
        due
    }

    /// Claims up to `max` entries with `lua/claim.lua`.
    async fn by_script(&self, max: usize, idle: Duration, wanted: Entries) -> Result<Vec<Incoming>> {
        let StreamState { def, consumer, cursor, .. } = &*self.shared;
        let from = lock(cursor).clone();
        let script = &scripts::CLAIM;
        let mut call = script.call_on(&[def.source]);
        call.arg(def.group).arg(consumer).arg(millis(idle)).arg(max).arg(from);
        call.arg(if wanted == Entries::IdleAndNew { "new" } else { "" });
        let mut answer =
            reply::list(self.connections.eval(OPERATION, script, &call).await?).unwrap_or_default().into_iter();
        let next = answer.next().and_then(reply::text).unwrap_or_else(|| FIRST.to_owned());
        *lock(cursor) = next;
        let entries = answer.next().and_then(reply::list).unwrap_or_default();
        let entries = entries.into_iter().map(|entry| self.entry(entry, |extras| extras.first().and_then(reply::int)));
        self.accept(entries.collect::<Result<_>>()?).await
    }

    /// Returns pending entries that this consumer never received, because a reply was lost.
    async fn undelivered(&self, max: usize) -> Result<Vec<Incoming>> {
        if !self.shared.reply_lost.load(Ordering::Acquire) {
            return Ok(Vec::new());
        }
        let StreamState { def, consumer, unsettled, .. } = &*self.shared;
        let unexpected = || self.connections.corrupt(OPERATION, "an unexpected reply to XPENDING");
        // XREADGROUP would count another delivery of every pending entry.
        let received = lock(unsettled).clone();
        let mut list = redis::cmd("XPENDING");
        list.arg(def.source).arg(def.group).arg("-").arg("+").arg(received.len() + max).arg(consumer);
        let pending: Vec<(String, String, i64, i64)> =
            redis::from_redis_value(self.connections.run(OPERATION, &list).await?).map_err(|_| unexpected())?;

        let mut found = Vec::new();
        for (id, _consumer, _idle, deliveries) in
            pending.into_iter().filter(|(id, ..)| !received.contains(id)).take(max)
        {
            let entries =
                self.connections.run(OPERATION, redis::cmd("XRANGE").arg(def.source).arg(&id).arg(&id)).await?;
            found.push(match reply::list(entries).and_then(|mut entries| entries.pop()) {
                Some(entry) => self.entry(entry, |_| Some(deliveries))?,
                None => deleted(id),
            });
        }
        // After a full page, the next read looks for more.
        self.shared.reply_lost.store(found.len() == max, Ordering::Release);
        self.accept(found).await
    }

    fn read_command(&self, max: usize, block: Duration, claim: Option<Duration>) -> Cmd {
        let StreamState { def, consumer, .. } = &*self.shared;
        let mut read = redis::cmd("XREADGROUP");
        read.arg("GROUP").arg(def.group).arg(consumer).arg("COUNT").arg(max);
        // Zero would block without a limit.
        read.arg("BLOCK").arg(millis(block).max(1));
        if let Some(idle) = claim {
            read.arg("CLAIM").arg(millis(idle));
        }
        read.arg("STREAMS").arg(def.source).arg(">");
        read
    }

    /// Sends a read on the reader's connection.
    async fn answer(&self, read: &Cmd, block: Duration) -> Result<Vec<Incoming>> {
        let mut reader = self.shared.reader.lock().await;
        let answer = reader.run(&self.connections, OPERATION, read, block).await?;
        drop(reader);
        let streams = reply::list_or_nil(answer).and_then(|streams| match streams.into_iter().next() {
            None => Some(Vec::new()),
            Some(stream) => reply::list(reply::list(stream)?.into_iter().nth(1)?),
        });
        let entries =
            streams.ok_or_else(|| self.connections.corrupt(OPERATION, "an unexpected reply to XREADGROUP"))?;
        // A claimed entry has two more values after its fields: its idle time and its earlier deliveries.
        let delivery_count = |extras: &[Value]| extras.get(1).and_then(reply::int).map(|count| count.saturating_add(1));
        entries.into_iter().map(|entry| self.entry(entry, delivery_count)).collect()
    }

    /// Converts an entry to a message. `delivery_count` gets the values that follow the entry's fields in the reply.
    fn entry(&self, entry: Value, delivery_count: impl Fn(&[Value]) -> Option<i64>) -> Result<Incoming> {
        match reply::any_entry(entry) {
            Some(Entry::Present { id, fields, extras }) => {
                let deliveries = delivery_count(&extras).and_then(|count| u32::try_from(count).ok()).unwrap_or(1);
                Ok(message_format::of_entry(&self.shared.def, id, fields, deliveries))
            }
            Some(Entry::Deleted { id }) => Ok(deleted(id)),
            None => Err(self.connections.corrupt(OPERATION, "an invalid stream entry")),
        }
    }

    /// Acknowledges entries that are deleted or belong to another group, and registers the others as unsettled.
    async fn accept(&self, entries: Vec<Incoming>) -> Result<Vec<Incoming>> {
        let mut accepted = Vec::with_capacity(entries.len());
        let mut done = Vec::new();
        for message in entries {
            let Some(id) = message.id.clone() else { continue };
            let is_for_other_group =
                message.header_text(header::GROUP).is_some_and(|group| group != self.shared.def.group);
            let is_deleted = message.deliveries == 0;
            if is_deleted || is_for_other_group {
                done.push(id);
            } else if lock(&self.shared.unsettled).insert(id) {
                accepted.push(message);
            }
        }
        if !done.is_empty() {
            let mut acknowledge = redis::cmd("XACK");
            acknowledge.arg(self.shared.def.source).arg(self.shared.def.group).arg(done);
            // If this fails, the accepted messages are still returned. The others are skipped again when they are
            // delivered again.
            if let Err(error) = self.connections.run(OPERATION, &acknowledge).await {
                tracing::debug!(%error, "retry entries for other groups could not be acknowledged");
            }
        }
        Ok(accepted)
    }
}

/// Returns the message that stands for a pending entry which was deleted from its stream. `accept` recognizes it by its
/// zero deliveries.
fn deleted(id: String) -> Incoming {
    Incoming { id: Some(id), deliveries: 0, ..Incoming::default() }
}
