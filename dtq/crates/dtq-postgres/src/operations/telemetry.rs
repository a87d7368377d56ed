//! Counts, events and time series.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use async_trait::async_trait;
use dtq_core::build;
use dtq_core::store::point_text::{self, Addition};
use dtq_core::store::positions::Positions;
use dtq_core::store::{
    EventQuery, Measurement, QueueStatus, Result, SeriesQuery, SeriesSelector, StoredPoints, TelemetryStore,
};
use dtq_core::types::{Event, EventCursor, EventKind, EventPage, QueueName, QueueStats, Timestamp, WorkerId};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use crate::PostgresStore;
use crate::json::{Time, bigint, millis, object};

/// Nearly every transaction has events, so they are not announced. A reader polls with pauses that grow between these two.
const MIN_EVENT_PAUSE: Duration = Duration::from_millis(10);
const MAX_EVENT_PAUSE: Duration = Duration::from_millis(250);

/// The result of `counts_of`.
#[derive(Deserialize)]
pub(super) struct Counts(BTreeMap<String, i64>);

impl Counts {
    pub(super) fn get(&self, name: &str) -> u64 {
        self.0.get(name).and_then(|&count| count.try_into().ok()).unwrap_or(0)
    }
}

impl From<Counts> for QueueStats {
    fn from(counts: Counts) -> Self {
        build!(Self {
            delayed: counts.get("delayed"),
            queued: counts.get("queued"),
            running: counts.get("running"),
            retrying: counts.get("retrying"),
            waiting: counts.get("waiting"),
            dead_letters: counts.get("dead_letters"),
            succeeded: counts.get("succeeded"),
            failed: counts.get("failed"),
            dead_lettered: counts.get("dead_lettered"),
            cancelled: counts.get("cancelled"),
            expired: counts.get("expired"),
            retries: counts.get("retries"),
        })
    }
}

#[derive(Deserialize)]
struct StoredStatus {
    counts: Counts,
    next_due_ms: Option<u64>,
    failing_since: Option<Time>,
    oldest_ready: Option<Time>,
}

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
        let kind = EventKind::ALL
            .iter()
            .copied()
            .find(|kind| kind.as_str().trim_start_matches("TASK_").eq_ignore_ascii_case(&self.kind))?;
        let (task, worker) = match kind {
            EventKind::WorkerStarted | EventKind::WorkerStopped => (None, Some(WorkerId::named(self.subject))),
            _ => (Some(self.subject.parse().ok()?), None),
        };
        Some(build!(Event { kind, at: self.at.into(), task, attempt: self.attempt, worker }))
    }
}

#[derive(Deserialize)]
struct Series {
    now: Time,
    points: Vec<Point>,
}

#[derive(Deserialize)]
struct Point {
    task: String,
    at: Time,
    numbers: String,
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
impl TelemetryStore for PostgresStore {
    async fn queue_status(&self, queue: &QueueName) -> Result<QueueStatus> {
        let status: StoredStatus = self.call("queue_status", ()).in_queue(queue).send().await?;
        Ok(QueueStatus {
            stats: status.counts.into(),
            oldest_ready: status.oldest_ready.map(Timestamp::from),
            failing_since: status.failing_since.map(Timestamp::from),
            next_due: status.next_due_ms.map(Duration::from_millis),
        })
    }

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

    async fn add_to_series(&self, queue: &QueueName, measurement: Measurement) -> Result<()> {
        let point = |Addition { task, span, numbers }| {
            object! { "span": span.as_str(), "task": task, "interval_ms": millis(span.interval()), "length_ms": millis(span.length()), "numbers": numbers }
        };
        let points: Value = point_text::additions(&measurement).into_iter().map(point).collect();
        self.call("add_to_series", object! { "points": points, "maxima": point_text::MAXIMA })
            .in_queue(queue)
            .send()
            .await
    }

    async fn series(&self, query: SeriesQuery) -> Result<StoredPoints> {
        // The series of the whole queue is stored under the empty name.
        let task = match &query.of {
            SeriesSelector::Queue => Some(""),
            SeriesSelector::Task(name) => Some(name.as_str()),
            SeriesSelector::EachTask => None,
        };
        let request = object! {
            "span": query.span.as_str(),
            "task": task,
            "interval_ms": millis(query.span.interval()),
            "earlier_intervals": u16::try_from(query.intervals.saturating_sub(1)).unwrap_or(u16::MAX),
        };
        let Series { now, points } = self.call("series", request).in_queue(&query.queue).send().await?;
        let read = |point: Point| Some((point.task, point_text::read(point.at.into(), &point.numbers)?));
        Ok(StoredPoints { points: points.into_iter().filter_map(read).collect(), now: now.into() })
    }

    async fn try_lock_sampling(&self) -> Result<Option<Timestamp>> {
        Ok(self.call("try_lock_sampling", ()).send::<Option<Time>>().await?.map(Timestamp::from))
    }
}
