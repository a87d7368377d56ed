//! `/metrics`: what this process has done. It does not call the store.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::text::Metrics;
use crate::client::enqueue_counts;
use crate::internal::labels::Labels;
use crate::internal::lock;
use crate::store::call_counts;
use crate::types::{AttemptCounts, Histogram};
use crate::web::Ready;
use crate::web::extract::Shared;
use crate::worker::health::counts::ByTask;
use crate::worker::lifecycle::Observed;

pub(in crate::web) async fn get(State(site): Shared) -> Response {
    let mut all = Metrics::default();
    all.gauge("dtq_build_info", "The version of dtq.").value(&[("version", env!("CARGO_PKG_VERSION"))], 1);
    calls(&mut all);
    if let Ready::Worker(worker) = &site.ready
        && let Some(worker) = worker.get()
    {
        all.gauge("dtq_worker_ready", "Whether the worker is ready.").value(&[], u8::from(worker.readiness.is_ready()));
        all.gauge("dtq_worker_slots", "How many tasks the worker runs at once.").value(&[], worker.concurrency);
        all.gauge("dtq_worker_busy_slots", "How many slots are in use.").value(&[], worker.slots.taken());
        attempts(&mut all, &worker.counts.all(), &mut lock(&site.labels));
        messages(&mut all, worker);
    }
    all.into_response()
}

fn calls(all: &mut Metrics) {
    all.counter("dtq_enqueued_total", "Tasks that clients of this process have created.");
    for (queue, task, count) in enqueue_counts::all() {
        all.value(&[("queue", &queue), ("task", &task)], count);
    }
    let operations = call_counts::all();
    all.histogram("dtq_store_call_duration_seconds", "How long store calls took.");
    for (operation, calls) in &operations {
        all.times(&[("operation", operation)], &calls.durations);
    }
    all.counter("dtq_store_errors_total", "Store calls that failed.");
    for (operation, calls) in &operations {
        calls.errors.iter().for_each(|(kind, count)| all.value(&[("operation", operation), ("kind", kind)], count));
    }
}

fn attempts(all: &mut Metrics, counts: &ByTask, labels: &mut Labels) {
    let (mut by_task, mut waits) = (BTreeMap::<_, AttemptCounts>::new(), BTreeMap::<_, Histogram>::new());
    for (queue, tasks) in counts {
        let queue = labels.queue(queue.as_str());
        for (task, counts) in tasks {
            by_task.entry((queue, labels.task(task))).or_default().add(counts);
            waits.entry(queue).or_default().add(&counts.waits);
        }
    }
    all.counter("dtq_attempts_total", "Attempts that ended.");
    for ((queue, task), it) in &by_task {
        let outcomes =
            [("succeeded", it.succeeded), ("retried", it.retried), ("failed", it.failed), ("other", it.other)];
        for (outcome, count) in outcomes {
            all.value(&[("queue", queue), ("task", task), ("outcome", outcome)], count);
        }
    }
    all.histogram("dtq_attempt_duration_seconds", "How long task functions ran.");
    for ((queue, task), counts) in &by_task {
        all.times(&[("queue", queue), ("task", task)], &counts.durations);
    }
    all.histogram("dtq_wait_duration_seconds", "How long ready tasks waited for a worker.");
    for (queue, times) in &waits {
        all.times(&[("queue", queue)], times);
    }
}

fn messages(all: &mut Metrics, worker: &Observed) {
    all.counter("dtq_messages_total", "Attempts of subscribers that ended.");
    for it in worker.subscribers.iter().map(|counters| *lock(counters)) {
        let failed = it.dead_lettered + it.dropped;
        let outcomes = [("succeeded", it.acked), ("retried", it.retried), ("failed", failed), ("other", it.lost)];
        for (outcome, count) in outcomes {
            all.value(&[("subscriber", it.subscriber), ("outcome", outcome)], count);
        }
    }
}
