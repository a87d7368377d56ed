//! The text format of Prometheus.

use std::fmt::{Arguments, Display, Write};

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use dtq_core::types::Histogram;

/// Metrics as text. Each value belongs to the metric that was begun last.
#[derive(Default)]
pub(super) struct Metrics {
    text: String,
    name: &'static str,
}

impl Metrics {
    /// Begins a counter.
    pub(super) fn counter(&mut self, name: &'static str, help: &str) -> &mut Self {
        self.begin(name, "counter", help)
    }

    /// Begins a gauge.
    pub(super) fn gauge(&mut self, name: &'static str, help: &str) -> &mut Self {
        self.begin(name, "gauge", help)
    }

    /// Begins a histogram.
    pub(super) fn histogram(&mut self, name: &'static str, help: &str) -> &mut Self {
        self.begin(name, "histogram", help)
    }

    fn begin(&mut self, name: &'static str, kind: &str, help: &str) -> &mut Self {
        self.name = name;
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
        self
    }

    /// Adds a value of a counter or gauge.
    pub(super) fn value(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.sample("", labels, value);
    }

    /// Adds a value of a histogram.
    pub(super) fn observations(&mut self, labels: &[(&str, &str)], observations: &Histogram) {
        let mut count = 0;
        let limits = Histogram::BOUNDS.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (limit, bucket) in limits.zip(observations.buckets()) {
            count += bucket;
            self.sample("_bucket", &[labels, &[("le", &limit)]].concat(), count);
        }
        self.sample("_sum", labels, observations.sum.as_secs_f64());
        self.sample("_count", labels, count);
    }

    fn sample(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        let escaped = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let labels: Vec<_> = labels.iter().map(|(label, text)| format!("{label}=\"{}\"", escaped(text))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let name = self.name;
        self.line(format_args!("{name}{suffix}{labels} {value}"));
    }

    fn line(&mut self, line: Arguments<'_>) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.text, "{line}");
    }
}

impl IntoResponse for Metrics {
    fn into_response(self) -> Response {
        ([(CONTENT_TYPE, "text/plain; version=0.0.4")], self.text).into_response()
    }
}
