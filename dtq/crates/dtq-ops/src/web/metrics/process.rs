//! `/metrics`: what this process has done. It does not call the store.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use dtq_core::internal::labels::Labels;
use dtq_core::internal::lock;
use dtq_core::store::call_counts;
use dtq_core::types::{AttemptCounts, Histogram};
use dtq_runtime::client::enqueue_counts;
use dtq_runtime::registry::Registry;
use dtq_runtime::worker::health::counts::ByTask;
use dtq_runtime::worker::lifecycle::Observed;

use super::text::Metrics;
use crate::web::extract::SiteState;

pub(in crate::web) async fn get(State(site): SiteState) -> Response {
    let mut metrics = Metrics::default();
    metrics.gauge("dtq_build_info", "The version of dtq.").value(&[("version", env!("CARGO_PKG_VERSION"))], 1);
    calls(&mut metrics);
    if let Some(worker) = site.worker() {
        metrics
            .gauge("dtq_worker_ready", "Whether the worker is ready.")
            .value(&[], u8::from(worker.readiness.is_ready()));
        let (slots, busy) = worker.slots();
        metrics.gauge("dtq_worker_slots", "How many tasks the worker can run at once.").value(&[], slots);
        metrics.gauge("dtq_worker_busy_slots", "How many slots are in use.").value(&[], busy);
        attempts(&mut metrics, &worker.counts.all(), &worker.registry, &mut lock(&site.labels));
        messages(&mut metrics, worker);
    }
    metrics.into_response()
}

fn calls(metrics: &mut Metrics) {
    metrics.counter("dtq_enqueued_total", "Tasks enqueued by this process.");
    for (queue, task, count) in enqueue_counts::all() {
        metrics.value(&[("queue", &queue), ("task", &task)], count);
    }
    let operations = call_counts::all();
    metrics.histogram("dtq_store_call_duration_seconds", "How long store calls took.");
    for (operation, calls) in &operations {
        metrics.observations(&[("operation", operation)], &calls.durations);
    }
    metrics.counter("dtq_store_errors_total", "Store calls that failed.");
    for (operation, calls) in &operations {
        calls.errors.iter().for_each(|(kind, count)| metrics.value(&[("operation", operation), ("kind", kind)], count));
    }
}

fn attempts(metrics: &mut Metrics, counts: &ByTask, registry: &Registry, labels: &mut Labels) {
    let mut by_task = BTreeMap::<_, AttemptCounts>::new();
    let mut waits = BTreeMap::<_, Histogram>::new();
    for (queue, tasks) in counts {
        labels.queues.reserve(queue.as_str());
        let queue = labels.queues.value(queue.as_str());
        for (task, counts) in tasks {
            if registry.get(task).is_some() {
                labels.tasks.reserve(task);
            }
            by_task.entry((queue, labels.tasks.value(task))).or_default().add(counts);
            waits.entry(queue).or_default().add(&counts.waits);
        }
    }
    metrics.counter("dtq_attempts_total", "Attempts that ended.");
    for ((queue, task), counts) in &by_task {
        let outcomes = [
            ("succeeded", counts.succeeded),
            ("retried", counts.retried),
            ("failed", counts.failed),
            ("other", counts.other),
        ];
        for (outcome, count) in outcomes {
            metrics.value(&[("queue", queue), ("task", task), ("outcome", outcome)], count);
        }
    }
    metrics.histogram("dtq_attempt_duration_seconds", "How long task functions ran.");
    for ((queue, task), counts) in &by_task {
        metrics.observations(&[("queue", queue), ("task", task)], &counts.durations);
    }
    metrics.histogram("dtq_wait_duration_seconds", "How long ready tasks waited for a worker.");
    for (queue, observations) in &waits {
        metrics.observations(&[("queue", queue)], observations);
    }
}

fn messages(metrics: &mut Metrics, worker: &Observed) {
    metrics.counter("dtq_messages_total", "Subscriber attempts that ended.");
    for stats in worker.subscribers.iter().map(|counters| *lock(counters)) {
        let failed = stats.dead_lettered + stats.dropped;
        let outcomes =
            [("succeeded", stats.acked), ("retried", stats.retried), ("failed", failed), ("other", stats.lost)];
        for (outcome, count) in outcomes {
            metrics.value(&[("subscriber", stats.subscriber), ("outcome", outcome)], count);
        }
    }
}
