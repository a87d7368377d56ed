//! A program with a middleware. With `E2E_EXPORTER` it also has its own `tracing` subscriber, which prints each span
//! when it ends.

#![allow(clippy::print_stdout, reason = "a test reads its output")]

use std::fmt::{Debug, Write};

use dtq::prelude::*;
use dtq::{AttemptOutcome, Next};
use tracing::field::Field;
use tracing::span::{Attributes, Id};
use tracing_subscriber::layer::{Context as LayerContext, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

struct Exporter;

struct Fields(String);

impl<S: tracing::Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Exporter {
    fn on_new_span(&self, span: &Attributes<'_>, id: &Id, ctx: LayerContext<'_, S>) {
        let mut fields = String::new();
        span.record(&mut |field: &Field, value: &dyn Debug| _ = write!(fields, " {field}={value:?}"));
        if let Some(span) = ctx.span(id) {
            span.extensions_mut().insert(Fields(fields));
        }
    }

    fn on_close(&self, id: Id, ctx: LayerContext<'_, S>) {
        if let Some(span) = ctx.span(&id) {
            let fields = span.extensions().get::<Fields>().map(|fields| fields.0.clone()).unwrap_or_default();
            println!("exported {}{fields}", span.name());
        }
    }
}

/// Prints a line when it is dropped.
struct Flush;

impl Drop for Flush {
    fn drop(&mut self) {
        // A real exporter needs the runtime.
        let runtime = tokio::runtime::Handle::try_current().is_ok();
        println!("flushed, runtime: {runtime}");
    }
}

async fn measure(ctx: Context, next: Next) -> AttemptOutcome {
    let ended = next.run().await;
    println!(
        "measured {} attempt {}: {:?}",
        ctx.task(),
        ctx.attempt(),
        ended.failure().map(|failure| &failure.message)
    );
    ended
}

#[dtq::task(max_attempts = 1)]
async fn works() {
    tracing::info!("working");
    log::error!("through the log crate");
    log::debug!("below the level");
}

#[dtq::task(max_attempts = 1)]
fn computes() -> Result<(), TaskError> {
    tracing::info!("computing");
    Err("no result".into())
}

#[dtq::task(max_attempts = 1)]
async fn repeats(text: String) {
    tracing::info!(shown = %text, "repeating {text}");
    assert!(text.is_empty(), "{text}");
}

#[dtq::main]
async fn main(app: &mut App) -> Result<Flush, TaskError> {
    tracing::info!("set-up begins");
    if std::env::var_os("E2E_EXPORTER").is_some() {
        tracing_subscriber::registry().with(Exporter).init();
    }
    app.middleware(measure);
    works::enqueue().await?;
    computes::enqueue().await?;
    Ok(Flush)
}
