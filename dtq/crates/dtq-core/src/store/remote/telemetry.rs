//! Counts and time series.

use async_trait::async_trait;
use serde_json::{Value, json};

use super::{Fields, Request, Transport, millis};
use crate::store::point_text::{self, Addition};
use crate::store::{
    BATCH, Measurement, QueueStatus, Result, SeriesQuery, SeriesSelector, StoredPoints, TelemetryStore,
};
use crate::types::{QueueName, QueueStats, Resolution, Timestamp};

#[async_trait]
impl<T: Transport> TelemetryStore for T {
    async fn queue_status(&self, queue: &QueueName) -> Result<QueueStatus> {
        Ok(read_status(self.send(Request::in_queue("queue_status", queue)).await?.fields()))
    }

    async fn add_to_series(&self, queue: &QueueName, measurement: Measurement) -> Result<()> {
        for batch in point_text::additions(&measurement).chunks(BATCH) {
            let additions = Value::from_iter(batch.iter().map(write_addition));
            let fields = json!({ "maxima": point_text::MAXIMA, "additions": additions });
            self.send(Request::in_queue("add_to_series", queue).with(fields)).await?;
        }
        Ok(())
    }

    async fn series(&self, query: SeriesQuery) -> Result<StoredPoints> {
        // The series of the whole queue is stored under the empty name.
        let (task, prefix) = match &query.of {
            SeriesSelector::Queue => (Some(""), None),
            SeriesSelector::Task(name) => (Some(name.as_str()), None),
            SeriesSelector::Prefix(prefix) => (None, Some(prefix)),
        };
        let intervals = query.intervals.clamp(1, query.span.points);
        let fields = json!({ "span": write_span(query.span), "intervals": intervals, "task": task, "prefix": prefix });
        let reply = self.send(Request::in_queue("series", &query.queue).with(fields)).await?;
        reply.read(format_args!("the series of {:?}", query.queue), |reply| read_points(&query, reply))
    }

    async fn try_lock_sampling(&self) -> Result<Option<Timestamp>> {
        Ok(self.send(Request::new("try_lock_sampling")).await?.fields().parse().map(Timestamp::from_millis))
    }
}

fn read_status(reply: Fields<'_>) -> QueueStatus {
    // A counter that was set to a negative value by hand is read as zero.
    let count = |name| reply.field("counts").get(name).unwrap_or(0);
    QueueStatus {
        stats: QueueStats {
            queued: count("queued"),
            running: count("running"),
            delayed: count("delayed"),
            retrying: count("retrying"),
            waiting: count("waiting"),
            dead_letters: count("dead_letters"),
            succeeded: count("succeeded"),
            failed: count("failed"),
            dead_lettered: count("dead_lettered"),
            cancelled: count("cancelled"),
            expired: count("expired"),
            retries: count("retries"),
        },
        oldest_ready: reply.time("oldest_ready"),
        failing_since: reply.time("failing_since"),
        next_due: reply.duration("next_due_ms"),
    }
}

fn write_addition(Addition { task, span, numbers }: &Addition) -> Value {
    json!({ "span": write_span(*span), "task": task, "numbers": numbers })
}

fn write_span(span: Resolution) -> Value {
    json!({ "name": span.name, "interval_ms": millis(span.interval), "points": span.points })
}

/// Each value is the time of a point, a space and its numbers. The reply may have points outside of the query's range.
fn read_points(query: &SeriesQuery, reply: Fields<'_>) -> Option<StoredPoints> {
    let now = reply.time("now")?;
    let mut points = Vec::new();
    for series in reply.list("series") {
        let task = series.text("task")?;
        // A damaged point counts as missing.
        let point = |text: &str| {
            let (at, numbers) = text.split_once(' ')?;
            let at = Timestamp::from_millis(at.parse().ok()?);
            if !(query.start(now)..=now).contains(&at) {
                return None;
            }
            Some((task.to_owned(), at, point_text::parse(numbers)?))
        };
        points.extend(series.texts("values").filter_map(point));
    }
    Some(StoredPoints { points, now })
}
