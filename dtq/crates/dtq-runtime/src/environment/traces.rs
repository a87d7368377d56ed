//! OpenTelemetry: links the span of an attempt to the span that enqueued its task.

use std::borrow::Cow;
use std::sync::Arc;

use dtq_core::types::{Delivery, Failure, Metadata};
use tracing::Span;

use super::linked::collect;

/// The trace id, the span id and the trace flags of a span.
type SpanIds = ([u8; 16], [u8; 8], u8);

/// The calls into the application's version of OpenTelemetry. [`opentelemetry!`](crate::opentelemetry) generates them.
#[derive(Debug)]
pub struct Telemetry {
    /// Returns the ids of a span, or those in OpenTelemetry's own current context. They are zero if there are none.
    pub ids: fn(Option<&Span>) -> SpanIds,
    /// Sets the parent of a span to a context that holds nothing but this value.
    pub detach: fn(&Span, Arc<()>),
    /// Sets an attribute that is text.
    pub set_text: fn(&Span, &'static str, Cow<'static, str>),
    /// Sets an attribute that is a number.
    pub set_number: fn(&Span, &'static str, i64),
    /// Sets the status to an error with this message.
    pub set_error: fn(&Span, String),
    /// Adds a link to a remote span.
    pub add_link: fn(&Span, SpanIds),
}

collect! {
    /// The glue from each call of `opentelemetry!` in the program.
    TELEMETRIES: [Telemetry], fn telemetries
}

/// Links the span of each attempt to the span that enqueued its task, with your version of OpenTelemetry.
///
/// Write `dtq::opentelemetry!();` once in each program that enqueues or runs tasks, outside of any function, and add
/// the layer of `tracing-opentelemetry` to your subscriber. Your crate must depend on `opentelemetry` 0.29 to 0.33 and
/// on the matching `tracing-opentelemetry`, 0.30 to 0.34, and must not rename them. All calls in a
/// program must use the same version.
///
/// An enqueue stores the context of the current span in the task's metadata, under the key `traceparent`. Each attempt
/// is a consumer span named `process <queue>`, which starts a new trace and links to that context. A step links to the
/// attempt of the workflow that called it. The worker's sampler decides whether to record an attempt, whether or not
/// the caller was sampled.
#[macro_export]
macro_rules! opentelemetry {
    // The module hides the caller's names. A column of Diesel called `id` would turn that binding into a pattern.
    () => {
        const _: () = {
            mod glue {
                use ::opentelemetry::Context;
                use ::opentelemetry::trace::{
                    SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
                };
                use ::tracing_opentelemetry::OpenTelemetrySpanExt;

                const TELEMETRY: $crate::__private::Telemetry = $crate::__private::Telemetry {
                    ids: |span| {
                        let context = span.map_or_else(Context::current, OpenTelemetrySpanExt::context);
                        let span = context.span();
                        let ids = span.span_context();
                        (ids.trace_id().to_bytes(), ids.span_id().to_bytes(), ids.trace_flags().to_u8())
                    },
                    detach: |span, value| _ = span.set_parent(Context::new().with_value(value)),
                    set_text: |span, key, text| span.set_attribute(key, text),
                    set_number: |span, key, number| span.set_attribute(key, number),
                    set_error: |span, message| span.set_status(Status::error(message)),
                    add_link: |span, (trace, id, flags)| {
                        let (trace, id) = (TraceId::from_bytes(trace), SpanId::from_bytes(id));
                        span.add_link(SpanContext::new(trace, id, TraceFlags::new(flags), true, TraceState::NONE));
                    },
                };
        $crate::__private::register!(TELEMETRIES: Telemetry = TELEMETRY);
            }
        };
    };
}

/// Sets the trace context in the metadata to the current span, if there is one.
pub(crate) fn add_current_span(metadata: &mut Metadata) {
    let Some(otel) = telemetries().next() else { return };
    // A program may use the API of OpenTelemetry without `tracing`.
    if let Some(caller) = traceparent((otel.ids)(Some(&Span::current()))).or_else(|| traceparent((otel.ids)(None))) {
        metadata.insert(Metadata::TRACEPARENT, caller);
    }
}

/// Returns the parent for the span of an attempt. Before version 0.32, `tracing-opentelemetry` gives a trace id only to
/// a span that is created without one.
pub(crate) fn parent_of_attempt() -> Option<tracing::Id> {
    Span::current().id().filter(|_| telemetries().next().is_none())
}

/// Makes the new span of an attempt the root of a trace, with the attributes of the messaging conventions. Does nothing
/// if the program exports no spans.
pub(crate) fn attempt_begins(span: &Span, task: &'static str, delivery: &Delivery) {
    let Some(otel) = telemetries().next() else { return };
    // Only a layer that exports the span keeps its parent. Before version 0.32, `set_parent` does not report that.
    let in_parent = Arc::new(());
    (otel.detach)(span, Arc::clone(&in_parent));
    if Arc::strong_count(&in_parent) == 1 {
        return;
    }

    let id = &delivery.lease.task_id;
    span.record("otel.name", format!("process {}", id.queue()));
    span.record("otel.kind", "consumer");
    (otel.set_text)(span, "messaging.system", "dtq".into());
    (otel.set_text)(span, "messaging.operation.name", "process".into());
    (otel.set_text)(span, "messaging.operation.type", "process".into());
    (otel.set_text)(span, "messaging.destination.name", id.queue().to_string().into());
    (otel.set_text)(span, "messaging.message.id", id.to_string().into());
    (otel.set_text)(span, "dtq.task", task.into());
    (otel.set_number)(span, "dtq.attempt", delivery.lease.attempt.into());

    if let Some(caller) = delivery.metadata.get(Metadata::TRACEPARENT).and_then(parse) {
        (otel.add_link)(span, caller);
    }
}

/// Ends the span of an attempt.
pub(crate) fn attempt_ended(span: Span, failure: Option<&Failure>) {
    if let Some(failure) = failure
        && let Some(otel) = telemetries().next()
    {
        (otel.set_text)(&span, "error.type", failure.kind.as_str().into());
        (otel.set_error)(&span, failure.message.clone());
    }
}

/// Formats valid ids as in W3C Trace Context.
fn traceparent((trace, span, flags): SpanIds) -> Option<String> {
    let (trace, span) = (u128::from_be_bytes(trace), u64::from_be_bytes(span));
    (trace != 0 && span != 0).then(|| format!("00-{trace:032x}-{span:016x}-{flags:02x}"))
}

fn parse(traceparent: &str) -> Option<SpanIds> {
    // The format is `VERSION-TRACE-SPAN-FLAGS`.
    let mut parts = traceparent.split('-').skip(1);
    let trace = u128::from_str_radix(parts.next()?, 16).ok()?;
    let span = u64::from_str_radix(parts.next()?, 16).ok()?;
    Some((trace.to_be_bytes(), span.to_be_bytes(), u8::from_str_radix(parts.next()?, 16).ok()?))
}
