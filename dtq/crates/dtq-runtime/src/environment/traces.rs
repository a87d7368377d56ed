//! OpenTelemetry: links the span of an attempt to the span that enqueued its task.

use dtq_core::types::{Delivery, Failure, Metadata};
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TraceState};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// Sets the trace context in the metadata to the current span, if there is one.
pub(crate) fn add_current_span(metadata: &mut Metadata) {
    // A program may use the API of OpenTelemetry without `tracing`.
    if let Some(caller) = traceparent(&Span::current().context()).or_else(|| Context::map_current(traceparent)) {
        metadata.insert(Metadata::TRACEPARENT, caller);
    }
}

/// Makes the new span of an attempt the root of a trace, with the attributes of the messaging conventions. Does nothing
/// if the program exports no spans.
pub(crate) fn attempt_begins(span: &Span, task: &'static str, delivery: &Delivery) {
    if span.set_parent(Context::new()).is_err() {
        return;
    }

    let id = &delivery.lease.task_id;
    span.record("otel.name", format!("process {}", id.queue()));
    span.record("otel.kind", "consumer");
    span.set_attribute("messaging.system", "dtq");
    span.set_attribute("messaging.operation.name", "process");
    span.set_attribute("messaging.operation.type", "process");
    span.set_attribute("messaging.destination.name", id.queue().to_string());
    span.set_attribute("messaging.message.id", id.to_string());
    span.set_attribute("dtq.task", task);
    span.set_attribute("dtq.attempt", i64::from(delivery.lease.attempt));

    if let Some(caller) = delivery.metadata.get(Metadata::TRACEPARENT).and_then(parse) {
        span.add_link(caller);
    }
}

/// Ends the span of an attempt.
pub(crate) fn attempt_ended(span: Span, failure: Option<&Failure>) {
    if let Some(failure) = failure {
        span.set_attribute("error.type", failure.kind.as_str());
        span.set_status(Status::error(failure.message.clone()));
    }
}

/// Formats the span of a context as in W3C Trace Context.
fn traceparent(context: &Context) -> Option<String> {
    let span = context.span();
    let span_context = span.span_context();
    if !span_context.is_valid() {
        return None;
    }
    Some(format!(
        "00-{}-{}-{:02x}",
        span_context.trace_id(),
        span_context.span_id(),
        span_context.trace_flags().to_u8()
    ))
}

fn parse(traceparent: &str) -> Option<SpanContext> {
    // The format is `VERSION-TRACE-SPAN-FLAGS`.
    let mut parts = traceparent.split('-').skip(1);
    let trace = TraceId::from_hex(parts.next()?).ok()?;
    let span = SpanId::from_hex(parts.next()?).ok()?;
    let flags = TraceFlags::new(u8::from_str_radix(parts.next()?, 16).ok()?);
    let is_remote = true;
    Some(SpanContext::new(trace, span, flags, is_remote, TraceState::NONE))
}
