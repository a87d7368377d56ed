//! Producers that enqueue single tasks at fixed times, as the requests of a service do.
//!
//! No call waits for an earlier one. A slow store would otherwise lower its own load, and hide its latency (Gil Tene's
//! "coordinated omission").

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Endpoint, Plan, WARM_UP, checkpoint, millis, report, wait_until};
use crate::figure::{Figure, percentile};
use crate::scenario::Scenario;

/// How long a task of a fleet takes.
const WORK: Duration = Duration::from_millis(20);

/// Empty in the scenarios without a timetable.
static STARTS: OnceLock<Starts> = OnceLock::new();

struct Starts {
    /// By the number of the task.
    first: Vec<OnceLock<Instant>>,
    repeats: AtomicUsize,
    has_work: bool,
}

/// An enqueue that has succeeded.
struct Call {
    number: usize,
    began: Instant,
    took: Duration,
}

pub(super) async fn handle(number: usize) {
    let Some(starts) = STARTS.get() else { return };
    if starts.first[number].set(Instant::now()).is_err() {
        starts.repeats.fetch_add(1, Ordering::Relaxed);
    }
    if starts.has_work {
        sleep(WORK).await;
    }
}

pub(super) async fn run(producers: Vec<impl Endpoint>, plan: &Plan) -> Result<()> {
    let producers: Vec<_> = producers.into_iter().map(Arc::new).collect();
    let first = plan.rate * WARM_UP.as_secs() as usize;
    let starts = STARTS.get_or_init(|| Starts {
        first: vec![OnceLock::new(); first + plan.tasks],
        repeats: AtomicUsize::new(0),
        has_work: plan.scenario != Scenario::Single && !plan.scenario.runs_workflows(),
    });
    let warm_up = enqueue(&producers, 0..first, plan.rate).await;
    starts.times_to_start(&warm_up).await?;
    checkpoint().await?;

    let began = Instant::now();
    let calls = enqueue(&producers, first..first + plan.tasks, plan.rate).await;
    let to_start = starts.times_to_start(&calls).await?;
    report(Figure::RunRate, calls.len() as f64 / began.elapsed().as_secs_f64());
    checkpoint().await?;

    let enqueues: Vec<_> = calls.iter().map(|call| millis(call.took)).collect();
    report(Figure::EnqueueMedian, percentile(&enqueues, 0.5));
    report(Figure::EnqueueTail, percentile(&enqueues, 0.99));
    // A workflow calls `handle` at its end.
    let (median, tail) = if plan.scenario.runs_workflows() {
        (Figure::EndMedian, Figure::EndTail)
    } else {
        (Figure::StartMedian, Figure::StartTail)
    };
    report(median, percentile(&to_start, 0.5));
    report(tail, percentile(&to_start, 0.99));
    report(Figure::Errors, (first + plan.tasks - warm_up.len() - calls.len()) as f64);
    report(Figure::Repeats, starts.repeats.load(Ordering::Relaxed) as f64);
    Ok(())
}

async fn enqueue(producers: &[Arc<impl Endpoint>], numbers: Range<usize>, rate: usize) -> Vec<Call> {
    let start = Instant::now();
    let mut calls = JoinSet::new();
    for (index, (number, producer)) in numbers.zip(producers.iter().cloned().cycle()).enumerate() {
        sleep_until(start + Duration::from_secs_f64(index as f64 / rate as f64)).await;
        let began = Instant::now();
        calls.spawn(async move {
            producer.enqueue(number..number + 1).await.map(|()| Call { number, began, took: began.elapsed() })
        });
    }
    let results = calls.join_all().await;
    if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
        eprintln!("the first enqueue that failed: {error:#}");
    }
    results.into_iter().flatten().collect()
}

impl Starts {
    /// Waits for the tasks of some calls, and returns the milliseconds from the beginning of each call to its start.
    async fn times_to_start(&self, calls: &[Call]) -> Result<Vec<f64>> {
        let mut times = Vec::new();
        for call in calls {
            let start = &self.first[call.number];
            wait_until(|| start.get().is_some()).await?;
            times.extend(start.get().map(|&at| millis(at - call.began)));
        }
        Ok(times)
    }
}
