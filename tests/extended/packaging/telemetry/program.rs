//! Runs a task that fails, first with a subscriber that only logs, and then with one that exports spans.
#![deny(warnings)]

use std::sync::Mutex;
use std::time::Duration;

use dtq::{App, Client, TaskError, Worker, WorkerConfig};
use opentelemetry::KeyValue;
use opentelemetry::trace::{SpanId, SpanKind, Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tracing::Instrument;
use tracing_subscriber::prelude::*;
use tracing_subscriber::util::SubscriberInitExt;

dtq::opentelemetry!();

/// Like a column of Diesel, which must not disturb the macro.
#[allow(dead_code, non_camel_case_types)]
struct id;

static EXPORTED: Mutex<Vec<SpanData>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Exporter;

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        EXPORTED.lock().unwrap().extend(batch);
        Ok(())
    }
}

#[dtq::task(max_attempts = 1)]
async fn charge() -> Result<(), TaskError> {
    tracing::info!("charging");
    Err("declined".into())
}

#[dtq::task(inline)]
async fn reserve() {
    tracing::info_span!("query").in_scope(|| ());
}

#[dtq::task]
async fn order(flow: &dtq::Flow) -> Result<(), TaskError> {
    Ok(flow.run(reserve::enqueue()).await?)
}

/// The runtime has one thread, so the subscriber also applies to the worker.
async fn run_with(subscriber: impl SubscriberInitExt) -> Result<(), dtq::BoxError> {
    let _guard = subscriber.set_default();
    let client = Client::connect("sqlite:tasks.db")?;
    let worker = Worker::new(client.clone(), App::new(), WorkerConfig::new())?;
    let worker = worker.start().instrument(tracing::info_span!("start")).await?;
    let task = async { charge::enqueue().on(&client).await }.instrument(tracing::info_span!("request")).await?;
    task.result(Duration::from_secs(60)).await.unwrap_err();
    order::enqueue().on(&client).await?.result(Duration::from_secs(60)).await?;
    worker.stop().await;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), dtq::BoxError> {
    run_with(tracing_subscriber::fmt().with_writer(std::fs::File::create("log")?).finish()).await?;
    let log = std::fs::read_to_string("log")?;
    assert!(log.contains("charging") && !log.contains("otel."), "{log}");

    let provider = SdkTracerProvider::builder().with_simple_exporter(Exporter).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"));
    run_with(tracing_subscriber::registry().with(layer)).await?;

    let spans = EXPORTED.lock().unwrap();
    let named = |name| spans.iter().find(|span| span.name == name).unwrap_or_else(|| panic!("no {name} in {spans:?}"));
    let (request, attempt) = (&named("request").span_context, named("process default"));
    let links = attempt.links.iter().map(|link| (link.span_context.trace_id(), link.span_context.span_id()));
    assert_eq!(links.collect::<Vec<_>>(), [(request.trace_id(), request.span_id())]);
    assert_eq!((attempt.parent_span_id, &attempt.span_kind), (SpanId::INVALID, &SpanKind::Consumer));
    assert_eq!(attempt.status, Status::error("declined"));
    assert!(attempt.attributes.contains(&KeyValue::new("dtq.task", "charge")), "{attempt:?}");
    assert!(attempt.attributes.contains(&KeyValue::new("dtq.attempt", 1)), "{attempt:?}");
    let step = spans.iter().find(|span| span.attributes.contains(&KeyValue::new("dtq.task", "reserve"))).unwrap();
    assert_eq!(named("query").span_context.trace_id(), step.span_context.trace_id());
    println!("checked");
    Ok(())
}
