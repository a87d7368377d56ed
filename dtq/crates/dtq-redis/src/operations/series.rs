//! Writes and reads time series. `lua/series.lua` describes their keys.

use dtq_core::store::{BATCH, Measurement, Result, SeriesQuery, SeriesSelector, StoredPoints, point_text};
use dtq_core::types::{QueueName, SeriesSpan, Timestamp};
use serde_json::{Value, json};

use crate::RedisStore;
use crate::library::LIBRARY;
use crate::protocol::Fields;
use crate::task_format::millis;

pub(super) async fn add(store: &RedisStore, queue: &QueueName, measurement: &Measurement) -> Result<()> {
    for additions in point_text::additions(measurement).chunks(BATCH) {
        let additions =
            additions.iter().map(|one| json!({ "span": span(one.span), "task": one.task, "numbers": one.numbers }));
        let fields = json!({ "maxima": point_text::MAXIMA, "additions": Value::from_iter(additions) });
        store.request(&LIBRARY.add_to_series, queue).with(fields).send(&store.router).await?;
    }
    Ok(())
}

fn span(span: SeriesSpan) -> Value {
    json!({ "name": span.as_str(), "interval": millis(span.interval()), "points": span.points() })
}

pub(super) async fn read(store: &RedisStore, query: &SeriesQuery) -> Result<StoredPoints> {
    let task = match &query.of {
        SeriesSelector::Queue => Some(""),
        SeriesSelector::Task(name) => Some(name.as_str()),
        SeriesSelector::EachTask => None,
    };
    let fields = json!({ "span": span(query.span), "intervals": query.intervals, "task": task });
    let reply = store.request(&LIBRARY.series, &query.queue).with(fields).send(&store.router).await?;
    reply.read(format_args!("the series of {:?}", query.queue), |reply| points(query, reply))
}

fn points(query: &SeriesQuery, reply: Fields<'_>) -> Option<StoredPoints> {
    let now = reply.time("now")?;
    let mut points = Vec::new();
    for series in reply.objects("series") {
        let task: String = series.get("task")?;
        // A damaged point counts as missing.
        let point = |text: &str| {
            let (at, numbers) = text.split_once(' ')?;
            let at = Timestamp::from_millis(at.parse().ok()?);
            if !(query.start(now)..=now).contains(&at) {
                return None;
            }
            Some((task.clone(), point_text::read(at, numbers)?))
        };
        points.extend(series.texts("values").filter_map(point));
    }
    Some(StoredPoints { points, now })
}

pub(super) async fn try_lock_sampling(store: &RedisStore) -> Result<Option<Timestamp>> {
    Ok(store.fleet_request(&LIBRARY.try_lock_sampling).send(&store.router).await?.fields().time("now"))
}
