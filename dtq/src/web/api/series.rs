//! Routes for the load of a queue. A queue that never had a task has zeros, because autoscalers ask before that.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::types::{AttemptCounts, Histogram, SeriesPoint, SeriesSpan};
use crate::web::extract::{OneQueue, Params, Part, Reply, Shared, parsed};
use crate::web::scale::slots_wanted;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Which {
    span: Option<String>,
    task: Option<String>,
}

pub(super) async fn points(State(site): Shared, Part(it): Part<OneQueue>, Params(which): Params<Which>) -> Reply {
    let queue = site.client.queue(it.name()?);
    let span: SeriesSpan = parsed("span", which.span.as_ref(), str::parse)?.unwrap_or_default();
    let (step, points) = match &which.task {
        Some(task) => (span.of_tasks().step(), queue.task_series(task, span).await?),
        None => (span.step(), queue.series(span).await?),
    };
    let points: Vec<_> = points.iter().map(point).collect();
    Ok(Json(json!({ "span": span.as_str(), "step_ms": millis(step), "points": points })).into_response())
}

fn point(SeriesPoint { at, counts, sample }: &SeriesPoint) -> Value {
    let AttemptCounts { succeeded, retried, failed, other, waits, durations } = counts;
    let quantile = |times: &Histogram, share| times.quantile(share).map(millis);
    json!({
        "at": at,
        "succeeded": succeeded,
        "retried": retried,
        "failed": failed,
        "other": other,
        "wait_p50_ms": quantile(waits, 0.5),
        "wait_p95_ms": quantile(waits, 0.95),
        "duration_p50_ms": quantile(durations, 0.5),
        "duration_p95_ms": quantile(durations, 0.95),
        "queued": sample.map(|it| it.queued),
        "running": sample.map(|it| it.running),
        "oldest_ready_ms": sample.map(|it| millis(it.oldest)),
    })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(super) async fn scale(State(site): Shared, Part(it): Part<OneQueue>) -> Reply {
    let name = it.name()?;
    let queue = site.client.queue(&name);
    let (stats, limits, minutes) = tokio::try_join!(queue.stats(), queue.limits(), queue.series(SeriesSpan::Hour))?;
    let wanted = slots_wanted(&site.client, &name, &stats, &limits, &minutes).await?;
    Ok(Json(json!({ "slots_wanted": wanted, "queued": stats.queued, "running": stats.running })).into_response())
}
