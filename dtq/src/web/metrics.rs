//! `/metrics`: counts of this process in the text format of Prometheus.

use std::fmt::{Display, Write};

use crate::types::{Counts, Histogram};
use crate::worker::lifecycle::Observed;

/// The content type of the format.
pub(super) const FORMAT: &str = "text/plain; version=0.0.4";

/// Metrics as text. Names of queues and tasks need no escapes.
#[derive(Default)]
struct Metrics(String);

impl Metrics {
    /// Begins a metric.
    fn metric(&mut self, name: &str, kind: &str, help: &str) {
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    fn line(&mut self, line: impl Display) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "{line}");
    }

    /// Writes a metric with one value.
    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, "gauge", help);
        self.line(format_args!("{name} {value}"));
    }

    fn histogram(&mut self, name: &str, labels: &str, times: &Histogram) {
        let mut count = 0;
        let limits = Histogram::LIMITS.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (limit, bucket) in limits.zip(times.buckets) {
            count += bucket;
            self.line(format_args!("{name}_bucket{{{labels},le=\"{limit}\"}} {count}"));
        }
        self.line(format_args!("{name}_sum{{{labels}}} {}", times.sum.as_secs_f64()));
        self.line(format_args!("{name}_count{{{labels}}} {count}"));
    }
}

/// Returns the metrics. `worker`: the worker of this process, if it has started.
pub(super) fn text(worker: Option<&Observed>) -> String {
    let mut all = Metrics::default();
    all.metric("dtq_build_info", "gauge", "The version of dtq.");
    all.line(format_args!("dtq_build_info{{version=\"{}\"}} 1", env!("CARGO_PKG_VERSION")));
    let Some(worker) = worker else { return all.0 };
    all.gauge("dtq_worker_ready", "Whether the worker is ready.", u8::from(worker.readiness.is_ready()));
    all.gauge("dtq_worker_slots", "How many tasks the worker runs at once.", worker.concurrency);
    all.gauge("dtq_worker_busy_slots", "How many slots are in use.", worker.slots.taken());

    let queues = worker.counts.all();
    let by_task = || queues.iter().flat_map(|(queue, counts)| counts.iter().map(move |(task, it)| (queue, task, it)));
    all.metric("dtq_attempts_total", "counter", "Attempts that ended.");
    for (queue, task, counts) in by_task() {
        for (outcome, count) in [
            ("succeeded", counts.succeeded),
            ("retried", counts.retried),
            ("failed", counts.failed),
            ("other", counts.other),
        ] {
            let labels = format!("queue=\"{queue}\",task=\"{task}\",outcome=\"{outcome}\"");
            all.line(format_args!("dtq_attempts_total{{{labels}}} {count}"));
        }
    }
    all.metric("dtq_attempt_duration_seconds", "histogram", "How long task functions ran.");
    for (queue, task, counts) in by_task() {
        let labels = format!("queue=\"{queue}\",task=\"{task}\"");
        all.histogram("dtq_attempt_duration_seconds", &labels, &counts.durations);
    }
    all.metric("dtq_wait_duration_seconds", "histogram", "How long ready tasks waited for a worker.");
    for (queue, counts) in &queues {
        all.histogram(
            "dtq_wait_duration_seconds",
            &format!("queue=\"{queue}\""),
            &counts.values().sum::<Counts>().waits,
        );
    }
    all.0
}
