//! The spans that a program with `opentelemetry!` exports, and the events that reach the logs of tasks.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod task_log;

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use dtq::{App, Client, Context, Flow, TaskError, Worker, WorkerConfig};
use dtq_tests::{World, eventually};
use opentelemetry::KeyValue;
use opentelemetry::trace::{SpanId, SpanKind, Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tracing::{Instrument, Level};
use tracing_subscriber::prelude::*;

dtq::opentelemetry!();

#[derive(Debug, Clone, Default)]
struct Exported(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Exported {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().unwrap().extend(batch);
        Ok(())
    }
}

impl Exported {
    /// Waits for this many matching spans, and returns them in the order of their start.
    async fn spans<const N: usize>(&self, matches: impl Fn(&SpanData) -> bool) -> [SpanData; N] {
        eventually("the spans have ended", || async {
            let mut found: Vec<_> = self.0.lock().unwrap().iter().filter(|span| matches(span)).cloned().collect();
            found.sort_by_key(|span| span.start_time);
            found.try_into().ok()
        })
        .await
    }
}

/// Installs the subscriber that all tests share, and returns the spans that it exports.
fn install_subscriber() -> &'static Exported {
    static EXPORTED: OnceLock<Exported> = OnceLock::new();
    EXPORTED.get_or_init(|| {
        let exported = Exported::default();
        let provider = SdkTracerProvider::builder().with_simple_exporter(exported.clone()).build();
        tracing_subscriber::registry()
            .with(tracing_opentelemetry::layer().with_tracer(provider.tracer("shop")))
            .with(dtq::task_log_layer(Level::DEBUG))
            .init();
        exported
    })
}

fn linked_to(caller: &SpanData) -> impl Fn(&SpanData) -> bool {
    let ids = (caller.span_context.trace_id(), caller.span_context.span_id());
    move |span| span.links.iter().any(|link| (link.span_context.trace_id(), link.span_context.span_id()) == ids)
}

fn at_once(_attempt: u32) -> Duration {
    Duration::ZERO
}

#[dtq::task(queue = "gateway", backoff = at_once)]
async fn charge(ctx: &Context) -> Result<(), TaskError> {
    if ctx.attempt() == 1 { Err("declined".into()) } else { Ok(()) }
}

#[dtq::task]
async fn order(flow: &Flow) -> Result<(), TaskError> {
    tracing::info!("before the step");
    flow.run(charge::enqueue()).await?;
    tracing::info!("after the step");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_attempt_is_linked_to_the_span_that_enqueued_its_task() {
    let exported = install_subscriber();
    for w in [World::sqlite().await, World::redis().await] {
        exported.0.lock().unwrap().clear();
        let client = Client::with_store(w.store());
        let enqueue = async { order::enqueue().on(&client).await.unwrap() };
        let handle = enqueue.instrument(tracing::info_span!("request")).await;
        let worker =
            Worker::new(client, App::new(), WorkerConfig::new().workflow_cache(0)).unwrap().start().await.unwrap();
        handle.result(Duration::from_secs(20)).await.unwrap();
        worker.stop().await;

        let [request] = exported.spans(|span| span.name == "request").await;
        let [begun, resumed] = exported.spans(linked_to(&request)).await;
        // The second attempt replays the first, without its events.
        for (span, event) in [(&begun, "before the step"), (&resumed, "after the step")] {
            assert_eq!(span.events.iter().map(|event| &*event.name).collect::<Vec<_>>(), [event]);
        }
        assert!(begun.attributes.contains(&KeyValue::new("messaging.message.id", handle.id().to_string())));
        let [first, second] = exported.spans(linked_to(&begun)).await;
        assert!(first.attributes.contains(&KeyValue::new("error.type", "error")), "{first:?}");
        for (attempt, span, status) in [(1, first, Status::error("declined")), (2, second, Status::Unset)] {
            assert_eq!((&*span.name, span.span_kind, span.status), ("process gateway", SpanKind::Consumer, status));
            assert_eq!(span.parent_span_id, SpanId::INVALID);
            for attribute in [KeyValue::new("dtq.task", "charge"), KeyValue::new("dtq.attempt", attempt)] {
                assert!(span.attributes.contains(&attribute), "{:?}", span.attributes);
            }
        }
    }
}
