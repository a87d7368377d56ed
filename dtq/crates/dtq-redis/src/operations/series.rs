//! Writes and reads time series. `lua/series.lua` describes their keys.

use dtq_core::store::point_text::{self, Addition};
use dtq_core::store::{BATCH, Measurement, Result, SeriesQuery, SeriesSelector, StoredPoints};
use dtq_core::types::{QueueName, SeriesSpan, Timestamp};
use redis::{Cmd, Value};

use crate::library::LIBRARY;
use crate::{RedisStore, reply, task_format};

pub(super) async fn add(store: &RedisStore, queue: &QueueName, measurement: &Measurement) -> Result<()> {
    for additions in point_text::additions(measurement).chunks(BATCH) {
        let mut call = LIBRARY.add_to_series.call(&store.keys.root(queue));
        call.arg(point_text::MAXIMA);
        for Addition { task, span, numbers } in additions {
            with_span(&mut call, *span).arg(task).arg(task_format::json(numbers));
        }
        store.router.call("add_to_series", &LIBRARY.add_to_series, &call).await?;
    }
    Ok(())
}

fn with_span(call: &mut Cmd, span: SeriesSpan) -> &mut Cmd {
    call.arg(span.as_str()).arg(task_format::millis(span.step())).arg(span.points())
}

pub(super) async fn read(store: &RedisStore, query: &SeriesQuery) -> Result<StoredPoints> {
    const OPERATION: &str = "series";
    let task = match &query.of {
        SeriesSelector::Queue => Some(""),
        SeriesSelector::Task(name) => Some(name.as_str()),
        SeriesSelector::EachTask => None,
    };
    let mut call = LIBRARY.series.call(&store.keys.root(&query.queue));
    with_span(&mut call, query.span).arg(query.steps).arg(task);
    points(query, store.router.call(OPERATION, &LIBRARY.series, &call).await?)
        .ok_or_else(|| store.router.corrupt(OPERATION, format!("the series of {:?} cannot be read", query.queue)))
}

fn points(query: &SeriesQuery, answer: Value) -> Option<StoredPoints> {
    let mut values = reply::list(answer)?.into_iter();
    let now = Timestamp::from_millis(reply::int(&values.next()?)?);
    let mut points = Vec::new();
    while let (Some(task), Some(series)) = (values.next(), values.next()) {
        let task = reply::text(task)?;
        // A damaged point counts as missing.
        let point = |text: String| {
            let (at, numbers) = text.split_once(' ')?;
            let at =
                Some(Timestamp::from_millis(at.parse().ok()?)).filter(|at| (query.start(now)..=now).contains(at))?;
            Some((task.clone(), point_text::read(at, numbers)?))
        };
        points.extend(reply::list(series)?.into_iter().filter_map(reply::text).filter_map(point));
    }
    Some(StoredPoints { points, now })
}

pub(super) async fn try_lock_sampling(store: &RedisStore) -> Result<Option<Timestamp>> {
    let call = LIBRARY.try_lock_sampling.call(&store.keys.fleet());
    let answer = store.router.call("try_lock_sampling", &LIBRARY.try_lock_sampling, &call).await?;
    Ok(reply::int(&answer).map(Timestamp::from_millis))
}
