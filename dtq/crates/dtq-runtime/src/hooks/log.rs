//! Collects what an attempt logs through `tracing` and `Context::log`.
//!
//! sqlx logs the end of each statement on a database server in the task that awaits it, however quick the reply is.
//! That event is a place at which the attempt can stop.

use std::fmt::Debug;

use tracing::field::Field;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, dispatcher, span};

use super::awaits::{Site, reach_end_of};

const STATEMENT_TARGET: &str = "sqlx::query";

/// A subscriber that passes each line from the `INFO` level on to a function.
pub(crate) struct Collector(pub(crate) Box<dyn Fn(&str) + Send + Sync>);

/// Adds a line, if the current subscriber is a [`Collector`].
pub(crate) fn add(line: &str) {
    dispatcher::get_default(|current| {
        if let Some(Collector(collect)) = current.downcast_ref() {
            collect(line);
        }
    });
}

/// Lets a function keep the current [`Collector`] on another thread.
pub(crate) fn propagate<R>(function: impl FnOnce() -> R) -> impl FnOnce() -> R {
    let current = dispatcher::get_default(Dispatch::clone);
    move || if current.is::<Collector>() { dispatcher::with_default(&current, function) } else { function() }
}

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == STATEMENT_TARGET || (metadata.is_event() && *metadata.level() <= Level::INFO)
    }

    fn event(&self, event: &Event<'_>) {
        if event.metadata().target() == STATEMENT_TARGET {
            return event.record(&mut |field: &Field, value: &dyn Debug| {
                if field.name() == "summary" {
                    // The text is leaked, so that a place is `Copy`. Only tests get here.
                    reach_end_of(Site::Statement(format!("{value:?}").leak().trim_matches('"')));
                }
            });
        }
        let mut parts = Vec::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => parts.push(format!("{value:?}")),
            name => parts.push(format!("{name}={value:?}")),
        });
        self.0(&parts.join(" "));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
