//! Copies the `tracing` events of an attempt to the log of its task.
//!
//! The worker attaches the logs to the span of the attempt, and the layer finds them among the parents of an event.
//! From there, a line takes the same path as one from [`Context::log`].

use std::fmt::{Debug, Write};
use std::slice;
use std::sync::{Arc, Weak};

use dtq_core::types::{LogLine, cut};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Dispatch, Event, Level, Metadata, Span, Subscriber};
use tracing_subscriber::layer::{self, Filter, Layer};
use tracing_subscriber::registry::{LookupSpan, Registry};

use super::{Context, current};

/// dtq and the crates through which it reaches a store. They log inside an attempt when its function calls the store.
const IGNORED_CRATES: &[&str] = &[
    "deadpool",
    "dtq",
    "dtq_core",
    "dtq_ops",
    "dtq_postgres",
    "dtq_redis",
    "dtq_runtime",
    "dtq_sqlite",
    "mio",
    "redis",
    "rusqlite",
    "rustls",
    "tokio",
    "tokio_postgres",
    "tokio_util",
];

/// Returns a `tracing` layer that copies each task's events at `level` or above to [the task's own log](Context::log).
///
/// Add it to your own subscriber. A program that leaves its logging to `#[dtq::main]` sets `--task-log-level` instead.
///
/// A line has the level, the message and the fields of the event, as in `WARN the card was declined order=7`. Lines
/// cost writes to the store, and anyone who can read the task can read them.
/// [`App::redact_errors`](crate::App::redact_errors) does not apply to them.
///
/// - A spawned future is included if it is `.in_current_span()`, until the attempt ends.
/// - Each task of a batch gets all lines of the batch.
/// - The replay of a workflow adds no lines.
/// - The events of dtq and of its drivers, such as `redis` and `tokio_postgres`, are left out.
///
/// # Examples
/// A filter on the whole subscriber would also hide events from this layer, so filter each of the other layers:
///
/// ```
/// use tracing_subscriber::EnvFilter;
/// use tracing_subscriber::prelude::*;
///
/// tracing_subscriber::registry()
///     .with(tracing_subscriber::fmt::layer().with_filter(EnvFilter::from_default_env()))
///     .with(dtq::task_log_layer(tracing::Level::WARN))
///     .init();
/// ```
pub fn task_log_layer<S>(level: Level) -> impl Layer<S> + Send + Sync
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    TaskLogLayer.with_filter(TaskLogFilter(level))
}

/// Returns true if the subscriber includes a [`task_log_layer`].
pub fn has_task_log_layer(subscriber: &Dispatch) -> bool {
    subscriber.is::<TaskLogLayer>()
}

/// The logs that receive the events in the span of an attempt: one for each task, so several for a batch.
pub(crate) struct AttemptLogs(Arc<[Context]>);

/// The span's reference to its [`AttemptLogs`]. It is weak, because a spawned future can keep the span open after the
/// attempt, when the store would reject its lines.
struct SpanLogs(Weak<[Context]>);

impl AttemptLogs {
    /// Sends the events in `span` to the logs of `tasks`. Without the layer, returns `None` and does not iterate.
    pub(crate) fn attach(span: &Span, tasks: impl Iterator<Item = Context>) -> Option<Self> {
        span.with_subscriber(|(id, subscriber)| {
            if !has_task_log_layer(subscriber) {
                return None;
            }
            let span = subscriber.downcast_ref::<Registry>()?.span(id)?;
            let tasks: Arc<[Context]> = tasks.collect();
            span.extensions_mut().insert(SpanLogs(Arc::downgrade(&tasks)));
            Some(Self(tasks))
        })?
    }

    /// Waits until all lines so far are sent or rejected.
    pub(crate) async fn written(&self) {
        for task in &*self.0 {
            task.reports_written().await;
        }
    }
}

struct TaskLogLayer;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for TaskLogLayer {
    fn on_event(&self, event: &Event<'_>, subscriber: layer::Context<'_, S>) {
        let mut parents = subscriber.event_scope(event).into_iter().flatten();
        if let Some(tasks) = parents.find_map(|span| span.extensions().get::<SpanLogs>()?.0.upgrade()) {
            add_line(event, &tasks);
        } else if let Some(task) = current::get() {
            // A cached workflow can resume inside a span of its own, whose parent is an earlier attempt.
            add_line(event, slice::from_ref(&task));
        }
    }
}

fn add_line(event: &Event<'_>, tasks: &[Context]) {
    let mut line = event.metadata().level().to_string();
    event.record(&mut |field: &Field, value: &dyn Debug| {
        // If the `Debug` of a value fails, the line still gets the other fields.
        let _ = match field.name() {
            "message" => write!(line, " {value:?}"),
            // `tracing-log` adds these to each record of the `log` crate.
            "log.target" | "log.module_path" | "log.file" | "log.line" => Ok(()),
            name => write!(line, " {name}={value:?}"),
        };
    });
    let line = cut(line, LogLine::MAX_TEXT);
    for task in tasks {
        task.log(line.as_str());
    }
}

/// Selects what the layer sees, independently of the other layers.
struct TaskLogFilter(Level);

impl TaskLogFilter {
    fn needs(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() {
            // The worker creates these spans in `attempt/run.rs`.
            return metadata.target() == "dtq::attempt";
        }
        let crate_name = metadata.target().split("::").next().unwrap_or_default();
        *metadata.level() <= self.0 && !IGNORED_CRATES.contains(&crate_name)
    }
}

impl<S> Filter<S> for TaskLogFilter {
    fn enabled(&self, metadata: &Metadata<'_>, _: &layer::Context<'_, S>) -> bool {
        // Any span that another layer has asked for may be the only link from a spawned future to its attempt.
        metadata.is_span() || self.needs(metadata)
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        // With `always`, `tracing-subscriber` would skip the filters, and apply their answer to a preceding
        // `log_enabled!` to this event.
        if self.needs(metadata) { Interest::sometimes() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.0.into())
    }
}
