//! `events`: reads the event log.

use dtq_core::store::{EventQuery, Result};
use dtq_core::types::{EventCursor, EventPage, NonExhaustive, QueueName, Timestamp};
use rusqlite::{OptionalExtension, Row, params};

use super::wait::Deadline;
use crate::SqliteStore;
use crate::engine::event_log;
use crate::engine::reader::View;
use crate::errors::{JobError, JobResult};

const READ: &str = "SELECT upto, at, queue, batch FROM events WHERE upto > ?1 ORDER BY upto";

impl SqliteStore {
    /// Returns the events after the cursor. Waits for the first one if there are none.
    pub(super) async fn read_events(&self, mut query: EventQuery) -> Result<EventPage> {
        let waiters = &self.inner.waiters;
        let _watcher = self.watch();
        let deadline = Deadline::after(query.wait);
        loop {
            let mut notified = std::pin::pin!(waiters.logged.notified());
            // Enabled before the query, so that a later commit wakes this call.
            notified.as_mut().enable();
            let asked = query.clone();
            let page = self.read("events", move |view| page(view, &asked)).await?;
            if !page.events.is_empty() || deadline.passed() {
                return Ok(page);
            }
            query.after = page.next;
            deadline.wait_for(notified, None).await;
        }
    }
}

fn page(view: &View<'_>, query: &EventQuery) -> JobResult<EventPage> {
    let after = position(view, &query.after)?;
    let wanted = queue_ids(view, &query.queues)?;
    let mut page =
        EventPage { events: Vec::new(), next: EventCursor(after.to_string()), _non_exhaustive: NonExhaustive };
    let mut read = view.conn.prepare_cached(READ)?;
    let mut rows = read.query([after])?;

    let mut last = None;
    while let Some(row) = rows.next()? {
        last = Some(row.get::<_, i64>(0)?);
        let at = Timestamp::from_millis(row.get(1)?);
        match row.get::<_, Option<i64>>(2)? {
            None => page.events.push(event_log::decode_worker(blob(row)?, at)?),
            Some(id) => {
                if let Some((_, name)) = wanted.iter().find(|(wanted, _)| *wanted == id) {
                    event_log::decode(blob(row)?, at, name, &mut page.events)?;
                }
            }
        }
        if page.events.len() >= query.limit.max(1) {
            break;
        }
    }

    if let Some(last) = last {
        page.next = EventCursor(last.to_string());
    }
    Ok(page)
}

pub(super) fn has_gap(view: &View<'_>, cursor: &EventCursor) -> JobResult<bool> {
    let after = position(view, cursor)?;
    Ok(after > 0 && !view.conn.prepare_cached("SELECT 1 FROM events WHERE upto = ?1")?.exists([after])?)
}

fn blob<'r>(row: &'r Row<'_>) -> JobResult<&'r [u8]> {
    row.get_ref(3)?.as_blob().map_err(|error| JobError::Data(format!("an event batch: {error}")))
}

/// Parses a cursor: the number of the last event read. An empty cursor starts before the first event.
fn position(view: &View<'_>, cursor: &EventCursor) -> JobResult<i64> {
    match cursor.as_str() {
        "" => Ok(0),
        EventCursor::END => Ok(view.conn.query_row("SELECT ifnull(max(upto), 0) FROM events", [], |row| row.get(0))?),
        text => text.parse().map_err(|_| JobError::InvalidCursor(text.to_owned())),
    }
}

fn queue_ids(view: &View<'_>, names: &[QueueName]) -> JobResult<Vec<(i64, QueueName)>> {
    let mut find = view.conn.prepare_cached("SELECT id FROM queues WHERE name = ?1")?;
    let mut ids = Vec::new();
    for name in names {
        let id: Option<i64> = find.query_row(params![name.as_str()], |row| row.get(0)).optional()?;
        ids.extend(id.map(|id| (id, name.clone())));
    }
    Ok(ids)
}
