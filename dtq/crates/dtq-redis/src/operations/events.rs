//! Reads the event logs.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::build;
use dtq_core::store::{EventQuery, Result};
use dtq_core::types::{Event, EventCursor, EventKind, EventPage, QueueName, Timestamp, WorkerId};
use redis::Value;

use crate::connection::router::poll;
use crate::connection::server::Connections;
use crate::{RedisStore, reply, task_format};

const OPERATION: &str = "events";
/// The number of entries read from one log at a time. Each may contain the events of a whole batch.
const PAGE: usize = 256;
/// The name of the log of worker events in a cursor.
const FLEET: &str = "@";

pub(super) async fn events(store: &RedisStore, query: &EventQuery) -> Result<EventPage> {
    let mut cursor = cursor(query)?;
    let logs = logs(store, &query.queues);
    resolve_end(store, &logs, &mut cursor).await?;
    let Some(server) = store.router.only_server() else {
        return poll(query.wait, || page(store, query, &logs, cursor.clone()), |page| page.events.is_empty()).await;
    };
    let page = page(store, query, &logs, cursor.clone()).await?;
    if !page.events.is_empty() || query.wait.is_zero() {
        return Ok(page);
    }
    block(server, &logs, &cursor, query.wait).await?;
    self::page(store, query, &logs, cursor).await
}

/// Returns true if a log no longer has the entry at the cursor, so that the reader may have missed events.
pub(super) async fn has_gap(store: &RedisStore, query: &EventQuery) -> Result<bool> {
    let cursor = cursor(query)?;
    let mut commands = redis::pipe();
    for log in logs(store, &query.queues) {
        // `0-0` is the position in an empty log.
        if let Some(id) = cursor.of(&log)
            && id != "0-0"
        {
            commands.cmd("XRANGE").arg(&log.key).arg(&id).arg(&id);
        }
    }
    if commands.is_empty() {
        return Ok(false);
    }
    let answers = store.router.run_all(OPERATION, &commands).await?;
    Ok(answers.into_iter().filter_map(reply::list_or_nil).any(|entries| entries.is_empty()))
}

fn cursor(query: &EventQuery) -> Result<Cursor> {
    Cursor::read(&query.after)
        .ok_or_else(|| dtq_core::store::StoreError::InvalidCursor(query.after.as_str().to_owned()))
}

/// An event log: of a queue, or of the workers.
struct Log {
    queue: Option<QueueName>,
    key: String,
}

impl Log {
    fn name(&self) -> &str {
        self.queue.as_ref().map_or(FLEET, QueueName::as_str)
    }
}

fn logs(store: &RedisStore, queues: &[QueueName]) -> Vec<Log> {
    let mut logs = vec![Log { queue: None, key: store.keys.fleet_events() }];
    for queue in queues {
        if !logs.iter().any(|log| log.queue.as_ref() == Some(queue)) {
            logs.push(Log { queue: Some(queue.clone()), key: store.keys.events(queue) });
        }
    }
    logs
}

/// The position in each log: `name=id;name=id`. A log that is not listed is read from its start, or from its end if the
/// cursor contains `$`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Cursor {
    positions: BTreeMap<String, EntryId>,
    from_end: bool,
}

impl Cursor {
    fn read(cursor: &EventCursor) -> Option<Self> {
        let mut read = Self::default();
        for word in cursor.as_str().split(';').filter(|word| !word.is_empty()) {
            if word == EventCursor::END {
                read.from_end = true;
            } else {
                let (name, id) = word.split_once('=')?;
                read.positions.insert(name.to_owned(), entry_id(id)?);
            }
        }
        Some(read)
    }

    fn write(&self) -> EventCursor {
        let mut words = Vec::new();
        if self.from_end {
            words.push(EventCursor::END.to_owned());
        }
        for (name, EntryId { time, sequence }) in &self.positions {
            words.push(format!("{name}={time}-{sequence}"));
        }
        EventCursor::from_text(words.join(";"))
    }

    fn of(&self, log: &Log) -> Option<String> {
        self.positions.get(log.name()).map(|EntryId { time, sequence }| format!("{time}-{sequence}"))
    }
}

/// The id of a stream entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct EntryId {
    time: u64,
    sequence: u64,
}

fn entry_id(text: &str) -> Option<EntryId> {
    let (time, sequence) = text.split_once('-')?;
    Some(EntryId { time: time.parse().ok()?, sequence: sequence.parse().ok()? })
}

/// Finds the last entry of each log that is read from its end.
async fn resolve_end(store: &RedisStore, logs: &[Log], cursor: &mut Cursor) -> Result<()> {
    if !cursor.from_end {
        return Ok(());
    }
    let unresolved: Vec<_> = logs.iter().filter(|log| cursor.of(log).is_none()).collect();
    if unresolved.is_empty() {
        return Ok(());
    }
    let mut commands = redis::pipe();
    for log in &unresolved {
        commands.cmd("XREVRANGE").arg(&log.key).arg("+").arg("-").arg("COUNT").arg(1);
    }
    let answers = store.router.run_all(OPERATION, &commands).await?;
    for (log, answer) in unresolved.into_iter().zip(answers) {
        let last = reply::list_or_nil(answer).and_then(|mut entries| reply::entry(entries.pop()?));
        let position = last.and_then(|(id, _)| entry_id(&id)).unwrap_or_default();
        cursor.positions.insert(log.name().to_owned(), position);
    }
    Ok(())
}

/// An entry of a log.
struct Entry {
    id: EntryId,
    /// The index of its log.
    log: usize,
    events: Vec<Event>,
}

async fn page(store: &RedisStore, query: &EventQuery, logs: &[Log], mut cursor: Cursor) -> Result<EventPage> {
    let limit = query.limit.max(1);
    let count = limit.min(PAGE);
    let mut commands = redis::pipe();
    for log in logs {
        let from = cursor.of(log).map_or_else(|| "-".to_owned(), |id| format!("({id}"));
        commands.cmd("XRANGE").arg(&log.key).arg(from).arg("+").arg("COUNT").arg(count);
    }

    let answers = store.router.run_all(OPERATION, &commands).await?;
    let mut entries = merge(logs, answers, count)
        .ok_or_else(|| store.router.corrupt(OPERATION, "an entry of an event log cannot be read"))?
        .into_iter();

    let mut events = Vec::new();
    while events.len() < limit
        && let Some(entry) = entries.next()
    {
        cursor.positions.insert(logs[entry.log].name().to_owned(), entry.id);
        events.extend(entry.events);
    }
    Ok(build!(EventPage { events, next: cursor.write() }))
}

/// Merges the entries of all logs by time. If a log has more entries than were read, later entries of the others are
/// left for the next page.
fn merge(logs: &[Log], answers: Vec<Value>, count: usize) -> Option<Vec<Entry>> {
    let mut all = Vec::new();
    let mut complete_until = u64::MAX;
    for (index, (log, answer)) in logs.iter().zip(answers).enumerate() {
        let entries = reply::list_or_nil(answer)?;
        let may_have_more = entries.len() == count;
        for value in entries {
            all.push(read_entry(index, log, value)?);
        }
        if may_have_more && let Some(last) = all.last() {
            complete_until = complete_until.min(last.id.time);
        }
    }
    all.retain(|entry| entry.id.time <= complete_until);
    all.sort_by_key(|entry| (entry.id.time, entry.log, entry.id.sequence));
    Some(all)
}

/// Parses an entry. Events that this version cannot read, such as those of a newer version, are left out, so that they
/// do not block the reader.
fn read_entry(index: usize, log: &Log, value: Value) -> Option<Entry> {
    let (id, fields) = reply::entry(value)?;
    let at = task_format::entry_time(&id)?;
    let events = match &log.queue {
        Some(queue) => task_events(queue, at, &fields),
        None => worker_event(at, &fields).into_iter().collect(),
    };
    Some(Entry { id: entry_id(&id)?, log: index, events })
}

/// Parses pairs of an event kind and the ids of its tasks, see `lua/queue.lua`.
fn task_events(queue: &QueueName, at: Timestamp, fields: &[(String, Bytes)]) -> Vec<Event> {
    let mut events = Vec::new();
    for (name, ids) in fields {
        let Some(kind) = EventKind::from_name(name) else { continue };
        events.extend(std::str::from_utf8(ids).unwrap_or_default().split(' ').filter_map(|word| {
            let (local_id, attempt) = word.split_once('/').unwrap_or((word, "1"));
            let task = Some(task_format::task_id(queue, local_id)?);
            Some(build!(Event { kind, at, task, attempt: attempt.parse().ok()?, worker: None }))
        }));
    }
    events
}

fn worker_event(at: Timestamp, fields: &[(String, Bytes)]) -> Option<Event> {
    let (name, worker) = fields.first()?;
    let worker = Some(WorkerId::named(String::from_utf8(worker.to_vec()).ok()?));
    Some(build!(Event { kind: EventKind::from_name(name)?, at, task: None, attempt: 0, worker }))
}

/// Waits for the first entry after the cursor. Uses its own connection, because the command blocks.
async fn block(server: &Connections, logs: &[Log], cursor: &Cursor, wait: Duration) -> Result<()> {
    let mut command = redis::cmd("XREAD");
    // Zero would block without a limit.
    command.arg("COUNT").arg(1).arg("BLOCK").arg(task_format::millis(wait).max(1)).arg("STREAMS");
    for log in logs {
        command.arg(&log.key);
    }
    for log in logs {
        command.arg(cursor.of(log).unwrap_or_else(|| "0-0".to_owned()));
    }
    server.run_on_own_connection(OPERATION, &command, wait).await.map(drop)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_cursor_survives_its_text() {
        let text = "$;@=7-0;default=1796025140123-4";
        let cursor = Cursor::read(&EventCursor::from_text(text)).unwrap();
        assert_eq!(cursor.write().as_str(), text);
        assert_eq!(Cursor::read(&EventCursor::start()), Some(Cursor::default()));
        assert_eq!(Cursor::read(&EventCursor::from_text("nonsense")), None);
    }

    #[test]
    fn an_entry_contains_the_events_of_a_call() {
        let fields = [
            ("reclaimed", "5-17-0"),
            ("started", "5-17-0/2 5-17-1"),
            ("of_a_newer_version", "5-17-0"),
            ("duplicate_absorbed", "torn 5-17-2"),
        ];
        let fields = fields.map(|(name, ids)| (name.to_owned(), Bytes::from_static(ids.as_bytes())));
        let events = task_events(&QueueName::default(), Timestamp::from_millis(17), &fields);
        let found: Vec<_> =
            events.iter().map(|event| (event.kind, event.attempt, event.task.as_ref().unwrap().number())).collect();
        let expected = [
            (EventKind::Reclaimed, 1, 0),
            (EventKind::Started, 2, 0),
            (EventKind::Started, 1, 1),
            (EventKind::DuplicateAbsorbed, 1, 2),
        ];
        assert_eq!(found, expected);
        assert_eq!(events[0].at.as_millis(), 17);
    }
}
