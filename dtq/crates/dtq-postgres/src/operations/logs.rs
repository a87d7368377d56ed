//! Reads the event log and the audit log.

use std::collections::VecDeque;
use std::time::Duration;

use async_trait::async_trait;
use dtq_core::build;
use dtq_core::store::positions::Positions;
use dtq_core::store::{AuditQuery, EventQuery, LogStore, Result, StoreError};
use dtq_core::types::{Actor, AuditAction, AuditEntry, Event, EventCursor, EventKind, EventPage, WorkerId};
use serde::Deserialize;
use tokio::time::Instant;

use crate::PostgresStore;
use crate::json::{Time, bigint, object};

/// Nearly every transaction has events, so they are not announced. A reader polls with pauses that grow between these
/// two.
const MIN_EVENT_PAUSE: Duration = Duration::from_millis(10);
const MAX_EVENT_PAUSE: Duration = Duration::from_millis(250);

/// The events of a queue, or those of workers, after `position`.
#[derive(Deserialize)]
struct Log {
    id: i64,
    position: i64,
    oldest: Option<i64>,
    events: VecDeque<StoredEvent>,
}

#[derive(Deserialize)]
struct StoredEvent {
    position: i64,
    /// Orders the events of different logs.
    number: i64,
    at: Time,
    kind: String,
    subject: String,
    attempt: u32,
}

impl StoredEvent {
    fn into_event(self) -> Option<Event> {
        let kind = EventKind::from_name(&self.kind)?;
        let (task, worker) = match kind {
            EventKind::WorkerStarted | EventKind::WorkerStopped => (None, Some(WorkerId::named(self.subject))),
            _ => (Some(self.subject.parse().ok()?), None),
        };
        Some(build!(Event { kind, at: self.at.into(), task, attempt: self.attempt, worker }))
    }
}

#[derive(Deserialize)]
struct StoredAuditEntry {
    number: i64,
    at: Time,
    tasks: u64,
    action: String,
    target: String,
    actor: String,
    reason: String,
}

/// Returns `None` for the end of all logs.
fn positions_of(cursor: &EventCursor) -> Result<Option<Positions>> {
    if cursor.as_str() == EventCursor::END {
        return Ok(None);
    }
    Positions::read(cursor.as_str()).map(Some)
}

impl PostgresStore {
    async fn read_logs(&self, query: &EventQuery, limit: usize) -> Result<Vec<Log>> {
        self.call(
            "events",
            object! { "queues": query.queues, "after": positions_of(&query.after)?, "limit": bigint(limit) },
        )
        .send()
        .await
    }

    async fn event_page(&self, query: &EventQuery) -> Result<EventPage> {
        let limit = query.limit.max(1);
        let mut logs = self.read_logs(query, limit).await?;
        let mut events = Vec::new();
        // Merge the logs by always taking the event with the lowest number.
        while events.len() < limit
            && let Some(log) =
                logs.iter_mut().min_by_key(|log| log.events.front().map_or(i64::MAX, |event| event.number))
            && let Some(event) = log.events.pop_front()
        {
            log.position = event.position;
            events.push(event.into_event().ok_or_else(|| self.corrupt("events", "an event cannot be read"))?);
        }
        let mut positions = positions_of(&query.after)?.unwrap_or_default();
        for log in &logs {
            positions.set(log.id, log.position);
        }
        Ok(build!(EventPage { events, next: EventCursor::from_text(positions.to_string()) }))
    }
}

#[async_trait]
impl LogStore for PostgresStore {
    async fn events(&self, mut query: EventQuery) -> Result<EventPage> {
        let began = Instant::now();
        loop {
            let page = self.event_page(&query).await?;
            let waited = began.elapsed();
            if !page.events.is_empty() || waited >= query.wait {
                return Ok(page);
            }
            query.after = page.next;
            tokio::time::sleep((waited / 2).clamp(MIN_EVENT_PAUSE, MAX_EVENT_PAUSE).min(query.wait - waited)).await;
        }
    }

    async fn has_event_gap(&self, query: &EventQuery) -> Result<bool> {
        let Some(positions) = positions_of(&query.after)? else { return Ok(false) };
        let has_gap = |log: &Log| {
            // The store moves a position back if a failover has lost the end of the log.
            let has_lost_events = log.position < positions.get(log.id);
            let was_trimmed = log.position > 0 && log.oldest > Some(log.position + 1);
            has_lost_events || was_trimmed
        };
        Ok(self.read_logs(query, 0).await?.iter().any(has_gap))
    }

    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>> {
        let before: i64 = match query.before {
            Some(text) => text.parse().map_err(|_| StoreError::InvalidCursor(text))?,
            None => i64::MAX,
        };
        let call =
            self.call("audit", object! { "before": before, "limit": bigint(query.limit) }).in_queue(&query.queue);
        let read = |entry: StoredAuditEntry| {
            build!(AuditEntry {
                position: entry.number.to_string(),
                at: entry.at.into(),
                queue: query.queue.clone(),
                action: AuditAction::from_name(&entry.action),
                target: entry.target,
                tasks: entry.tasks,
                actor: Actor::new(entry.actor, entry.reason),
            })
        };
        Ok(call.send::<Vec<_>>().await?.into_iter().map(read).collect())
    }
}
