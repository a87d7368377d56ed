//! `events`: reads the event log.

use bytes::Bytes;
use dtq_core::build;
use dtq_core::store::{EventQuery, Result};
use dtq_core::types::{EventCursor, EventPage, Timestamp};
use rusqlite::params;

use super::positions::{queue_ids, read_positions};
use super::wait::Deadline;
use crate::SqliteStore;
use crate::errors::JobResult;
use crate::event_log;
use crate::task_format::sql_int;
use crate::transaction::View;

impl SqliteStore {
    /// Returns the events after the cursor. Waits for the first one if there are none.
    pub(super) async fn read_events(&self, mut query: EventQuery) -> Result<EventPage> {
        let waiters = &self.shared.waiters;
        let _watcher = self.shared.waiters.watch();
        let deadline = Deadline::after(query.wait);
        loop {
            let mut notified = std::pin::pin!(waiters.logged.notified());
            // Enabled before the query, so that a later commit wakes this call.
            notified.as_mut().enable();
            self.database.watch_other_processes();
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

/// A row of the table `events`.
struct Batch {
    seq: i64,
    log: i64,
    upto: i64,
    at: Timestamp,
    bytes: Bytes,
}

fn page(view: &View<'_>, query: &EventQuery) -> JobResult<EventPage> {
    let queues = queue_ids(view.conn, &query.queues)?;
    let is_end = query.after.as_str() == EventCursor::END;
    let mut positions = read_positions(if is_end { "" } else { query.after.as_str() })?;

    let limit = query.limit.clamp(1, u32::MAX as usize);
    let mut batches = Vec::new();
    for log in queues.keys().copied().chain([event_log::WORKERS]) {
        let newest = event_log::newest(view.conn, log)?;
        // A position is beyond the end if the file was restored from a backup.
        if is_end || positions.get(log) >= newest {
            positions.set(log, newest);
        } else {
            batches.extend(batches_after(view, log, positions.get(log), limit)?);
        }
    }
    batches.sort_by_key(|batch| batch.seq);

    let mut events = Vec::new();
    for Batch { log, upto, at, bytes, .. } in batches {
        match queues.get(&log) {
            Some(queue) => event_log::decode(&bytes, at, queue, &mut events)?,
            None => events.push(event_log::decode_worker(&bytes, at)?),
        }
        positions.set(log, upto);
        if events.len() >= limit {
            break;
        }
    }
    Ok(build!(EventPage { events, next: EventCursor::from_text(positions.to_string()) }))
}

/// Returns enough rows of a log for `count` events after a position.
fn batches_after(view: &View<'_>, log: i64, position: i64, count: usize) -> JobResult<Vec<Batch>> {
    // The innermost query finds the first row. The range ends at the row `count` events later, or at the end of the
    // log.
    let sql = "SELECT seq, upto, at, batch FROM events WHERE queue = ?1 AND upto > ?2 AND upto <= coalesce(
                   (SELECT upto FROM events WHERE queue = ?1
                    AND upto >= ?3 + (SELECT upto FROM events WHERE queue = ?1 AND upto > ?2 ORDER BY upto LIMIT 1)
                    ORDER BY upto LIMIT 1), ?4)";
    view.conn.query_all(sql, params![log, position, sql_int(count), i64::MAX], |row| {
        Ok(Batch {
            seq: row.get(0)?,
            log,
            upto: row.get(1)?,
            at: Timestamp::from_millis(row.get(2)?),
            bytes: row.get(3)?,
        })
    })
}

/// Returns true if a row at which the cursor points is gone, so that events may have been missed.
pub(super) fn has_gap(view: &View<'_>, query: &EventQuery) -> JobResult<bool> {
    if query.after.as_str() == EventCursor::END {
        return Ok(false);
    }
    let positions = read_positions(query.after.as_str())?;
    let logs = queue_ids(view.conn, &query.queues)?.into_keys().chain([event_log::WORKERS]);
    let sql = "SELECT 1 FROM events WHERE queue = ?1 AND upto = ?2";
    for log in logs {
        let position = positions.get(log);
        if position > 0 && !view.conn.exists(sql, [log, position])? {
            return Ok(true);
        }
    }
    Ok(false)
}
